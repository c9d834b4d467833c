class CreateRecords < ActiveRecord::Migration[6.1]
  def change
    create_table(:records) { |table| table.string :name }
  end
end
