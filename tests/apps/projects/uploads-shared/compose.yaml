# A public app migrates at its start, and shares a volume with its worker. Redis has a password and a volume.
x-app: &app
  build: app
  init: true
  restart: always
  environment:
    DATABASE_URL: postgres://postgres:${DB_PASSWORD}@db/postgres
    REDIS_URL: redis://:${ROOT_PASSWORD}@redis
    FILES: /storage
  volumes: ["storage:/storage"]
  depends_on: {db: {condition: service_healthy}}
services:
  web:
    <<: *app
    command: sh -c "node uploads.cjs migrate && exec node uploads.cjs"
    ports: ["8080:3000"]
  worker:
    <<: *app
    command: node uploads.cjs work
  redis:
    image: redis:7
    restart: always
    command: redis-server --requirepass ${ROOT_PASSWORD}
    volumes: ["redis:/data"]
  db:
    image: postgres:17
    restart: always
    environment: {POSTGRES_PASSWORD: "${DB_PASSWORD}"}
    healthcheck: {test: pg_isready -h 127.0.0.1, interval: 2s, start_period: 5m}
    volumes: ["db:/var/lib/postgresql/data"]
volumes: {db: , redis: , storage: }
