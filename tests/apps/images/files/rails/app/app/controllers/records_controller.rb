class RecordsController < ApplicationController
  def index
    render json: { records: Record.pluck(:name), url: request.original_url, client: request.remote_ip }
  end

  def create
    Record.create!(name: params[:name])
  end
end
