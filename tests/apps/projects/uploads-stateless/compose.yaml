# Only the database has a volume. nginx keeps its connections to the app open.
x-app: &app
  build: app
  init: true
  environment: {DATABASE_URL: "postgresql+psycopg://postgres:${DB_PASSWORD}@db/postgres"}
services:
  nginx:
    image: nginx:1
    restart: always
    ports: ["8080:80"]
    volumes: ["./nginx.conf:/etc/nginx/nginx.conf:ro"]
    depends_on: [web]
  migrate:
    <<: *app
    command: python uploads.py migrate
    depends_on: {db: {condition: service_healthy}}
  web: &web
    <<: *app
    restart: always
    depends_on: {migrate: {condition: service_completed_successfully}}
  worker:
    <<: *web
    command: python uploads.py work
  db:
    image: postgres:17
    restart: always
    environment: {POSTGRES_PASSWORD: "${DB_PASSWORD}"}
    healthcheck: {test: pg_isready -h 127.0.0.1, interval: 2s, start_period: 5m}
    volumes: ["db:/var/lib/postgresql/data"]
volumes: {db: }
