version: v1
deployment: redis
services:
  redis:
    image: {name: redis:7}
    like_docker: true
    command:
      args: [sh, "-c", 'exec docker-entrypoint.sh redis-server --save 60 1 --requirepass "$ARG_PASSWORD"']
    env: {ARG_PASSWORD: "$S:redis-redis-url-password"}  # keeps the password out of this file
    endpoints:
      - {name: tcp-6379, protocol: tcp, port: 6379}
    volumes:
      - {name: data, target: /data}
    backup: {}
  client:
    image: {name: redis:7}
    like_docker: true
    restart: on-failure
    command:
      args: [sleep, infinity]
    env: {REDIS_URL: "redis://default:${S:redis-redis-url-password}@redis:6379"}
    init_process: true
