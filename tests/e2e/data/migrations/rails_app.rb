# Runs a migration with the usual extensions up and down, and loads its schema into a new database, as db:prepare does.
require "active_record"

class CreateItems < ActiveRecord::Migration[6.1]
  def change
    %w[pgcrypto uuid-ossp citext cube earthdistance vector pg_stat_statements].each { |name| enable_extension name }
    create_table(:items, id: :uuid) { |table| table.citext :name }
    create_table(:orders) { |table| table.references :item, type: :uuid, foreign_key: true }
  end
end

url = ENV.fetch("DATABASE_URL")
ActiveRecord::Base.establish_connection(url)
%i[up down up].each { |direction| CreateItems.migrate(direction) }
schema = ActiveRecord::SchemaDumper.dump(ActiveRecord::Base.connection, StringIO.new).string
ActiveRecord::Base.connection.create_database("shop_queue")
ActiveRecord::Base.establish_connection("#{url}_queue")
eval(schema.gsub(/^  create_table "spatial_ref_sys".*?^  end$/m, ""))
