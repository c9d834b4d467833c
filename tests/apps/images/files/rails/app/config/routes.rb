Rails.application.routes.draw { resources :records, only: %i[index create] }
