version: v1
deployment: shop
services:
  web:
    image: {build: .}
    release: [python, manage.py, migrate]
    env: {DATABASE_URL: "${URL:db}", DJANGO_ALLOWED_HOSTS: "${HOST:web}", DJANGO_SECRET_KEY: $R:secret-key}
    endpoints: [{name: web, protocol: https, host: previews.example.com, port: 8000, expose: public}]
  db:
    postgres: 17
    endpoints: [{name: sql, protocol: tcp, port: 5432, expose: cluster}]
  mask:
    rtype: job
    job: {on_deploy: register}
    image: {build: .}
    command: {args: [python, manage.py, shell, -c, "from shop.models import Order; Order.objects.update(receipt='masked')"]}
    env: {DATABASE_URL: "${URL:db}", DJANGO_SECRET_KEY: $R:secret-key}
environments:
  staging: {host: staging.example.com}
  preview: {host: "*.preview.example.net", data: production, prepare: mask, auth: {basic: preview-users}}
