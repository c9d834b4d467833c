version: v1
deployment: shop
services:
  web:
    image: {build: .}
    release: [python, manage.py, migrate]
    env: {DATABASE_URL: "${URL:db}", DJANGO_ALLOWED_HOSTS: "${HOST:web}", DJANGO_SECRET_KEY: $R:secret-key}
    endpoints: [{name: web, protocol: https, host: shop.example.com, port: 8000, expose: public}]
  db: {postgres: 17}  # in a cluster, add `standby: {}` for failover
environments:
  staging: {host: staging.example.com}
