version: v1
deployment: postgres17
services:
  db:
    image: {name: postgres:17}
    like_docker: true
    env: {POSTGRES_PASSWORD: "$S:postgres17-postgres-password"}
    endpoints:
      - {name: tcp-5432, protocol: tcp, port: 5432}
    shm_size: 128Mi
    volumes:
      - {name: data, target: /var/lib/postgresql/data}
    backup:
      proof: {query: "select count(*) > 0 from orders"}
  client:
    image: {name: postgres:17}
    like_docker: true
    restart: on-failure
    command:
      args: [sleep, infinity]
    env: {PGHOST: db, PGUSER: postgres, PGPASSWORD: "$S:postgres17-postgres-password"}
    stop: {signal: SIGTERM}
    init_process: true
