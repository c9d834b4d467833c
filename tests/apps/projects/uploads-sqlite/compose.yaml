# All data is in bind mounts, which a job and two services write, and nginx reads.
x-app: &app
  build: app
  init: true
  environment: {DATABASE_URL: "sqlite:////db/app.db", FILES: /files}
  volumes: ["./volumes/db:/db", "./volumes/files:/files"]
services:
  nginx:
    image: nginx:1
    restart: always
    ports: ["8080:80"]
    volumes: ["./nginx.conf:/etc/nginx/nginx.conf:ro", "./volumes/files:/srv/files:ro"]
    depends_on: [web]
  migrate:
    <<: *app
    command: python uploads.py migrate
  web: &web
    <<: *app
    restart: always
    depends_on: {migrate: {condition: service_completed_successfully}}
  worker:
    <<: *web
    command: python uploads.py work
