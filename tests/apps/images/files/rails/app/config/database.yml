# Several databases, as Rails 8 generates them.
production:
  primary:
    adapter: postgresql
    database: app_production
  cache:
    adapter: postgresql
    database: app_production_cache
    migrations_paths: db/cache_migrate
