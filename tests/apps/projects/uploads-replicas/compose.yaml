# Two replicas, whose health check does not notice a broken page, in an internal network with MariaDB.
x-app: &app
  build: app
  init: true
  networks: [inner]
  environment: {DATABASE_URL: "mysql://app:${DB_PASSWORD}@db/app", REDIS_URL: "redis://redis"}
services:
  nginx:
    image: nginx:1
    restart: always
    ports: ["8080:80"]
    volumes: ["./nginx.conf:/etc/nginx/nginx.conf:ro"]
    depends_on: [web]
    networks: [default, inner]
  migrate:
    <<: *app
    command: node uploads.cjs migrate
    depends_on: {db: {condition: service_healthy}}
  web:
    <<: *app
    restart: always
    deploy: {replicas: 2}
    healthcheck: {test: "curl -f http://localhost:3000/up", interval: 3s, start_period: 1m}
    depends_on: {migrate: {condition: service_completed_successfully}}
  worker:
    <<: *app
    restart: always
    command: node uploads.cjs work
    depends_on: {migrate: {condition: service_completed_successfully}}
  redis: {image: "redis:7", restart: always, networks: [inner]}
  db:
    image: mariadb:10.11
    restart: always
    networks: [inner]
    environment:
      MYSQL_DATABASE: app
      MYSQL_USER: app
      MYSQL_PASSWORD: ${DB_PASSWORD}
      MYSQL_ROOT_PASSWORD: ${ROOT_PASSWORD}
    healthcheck: {test: mariadb-admin ping -h 127.0.0.1, interval: 2s, start_period: 5m}
    volumes: ["db:/var/lib/mysql"]
networks: {inner: {internal: true}}
volumes: {db: }
