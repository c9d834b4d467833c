version: v1
deployment: django
services:
  migrate:
    rtype: job
    image: {name: django-migrate, build: .}
    like_docker: true
    command:
      args: [python, manage.py, migrate]
    env:
      DJANGO_SECRET_KEY: "$S:django-django-secret-key"
      DATABASE_URL: "postgres://postgres:${S:django-postgres-password}@db:5432/shop"
      REDIS_URL: redis://redis:6379/0
    depends:
      - {service: db, condition: ready}
  web:
    image: {name: django-web, build: .}
    like_docker: true
    restart: on-failure
    env:
      DJANGO_SECRET_KEY: "$S:django-django-secret-key"
      DATABASE_URL: "postgres://postgres:${S:django-postgres-password}@db:5432/shop"
      REDIS_URL: redis://redis:6379/0
    endpoints:
      - name: https
        protocol: https
        port: 8000
        expose: public
        host: django.example.com
        timeouts: {request: 1h}
    depends:
      - {service: migrate, condition: completed}
      - {service: redis, condition: started}
    volumes:
      - {name: media, target: /app/media}
    health:
      timeout: 30s
      check: {type: http, url: "http://localhost:8000/"}
    backup: {}
  worker:
    image: {name: django-worker, build: .}
    like_docker: true
    command:
      args: [celery, "-A", shop, worker, "--concurrency", "1", "-l", INFO]
    env:
      DJANGO_SECRET_KEY: "$S:django-django-secret-key"
      DATABASE_URL: "postgres://postgres:${S:django-postgres-password}@db:5432/shop"
      REDIS_URL: redis://redis:6379/0
    depends:
      - {service: db, condition: started}
      - {service: redis, condition: started}
  db:
    image: {name: postgres:18}
    like_docker: true
    env: {POSTGRES_DB: shop, POSTGRES_USER: postgres, POSTGRES_PASSWORD: "$S:django-postgres-password"}
    endpoints:
      - {name: tcp-5432, protocol: tcp, port: 5432}
    health:
      interval: 10s
      timeout: 5s
      retries: 5
      check: {type: command, command: [pg_isready]}
    volumes:
      - {name: db, target: /var/lib/postgresql}
    backup:
      proof: {query: "select count(*) > 0 from shop_order"}
  redis:
    image: {name: redis:7}
    like_docker: true
    endpoints:
      - {name: tcp-6379, protocol: tcp, port: 6379}
