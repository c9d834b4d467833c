# nginx serves the volumes that an unprivileged app, its worker and its migration write.
x-app: &app
  build: app
  env_file: .env
services:
  nginx:
    image: nginx:1
    restart: always
    ports: ["8080:80"]
    volumes: ["./nginx.conf:/etc/nginx/nginx.conf:ro", "media:/srv/files:ro", "static:/srv/static:ro"]
    depends_on: [web]
  migrate:
    <<: *app
    command: sh -c "python uploads.py && python -m django collectstatic --noinput"
    volumes: ["static:/static"]
    depends_on: {db: {condition: service_healthy}}
  web: &web
    <<: *app
    restart: always
    volumes: ["media:/media/files"]
    depends_on: {migrate: {condition: service_completed_successfully}}
  worker:
    <<: *web
    command: celery -A uploads worker --concurrency 1
  redis: {image: "redis:7", restart: always}
  db:
    image: postgres:17
    restart: always
    environment: {POSTGRES_PASSWORD: "${DB_PASSWORD}"}
    healthcheck: {test: pg_isready -h 127.0.0.1, interval: 2s, start_period: 5m}
    volumes: ["db:/var/lib/postgresql/data"]
volumes: {db: , media: , static: }
