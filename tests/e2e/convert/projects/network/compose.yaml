# Names and ports between services, and replicas that share a volume
x-idle: &idle {image: "probe:1", restart: always, command: [sh, -c, "trap \"exit 1\" TERM USR1; sleep 9999 & wait"]}
services:
  mail:
    <<: *idle
    command: [sh, -c, "trap 'exit 1' TERM USR1; httpd -p 8025; httpd -p 1025; sleep 9999 & wait"]
    container_name: post
    networks: {default: {aliases: [smtp]}}
    ports: ["8025:8025"]
  app:
    <<: *idle
    depends_on: [mail]
    deploy: {replicas: 2}
    volumes: [shared:/shared]
volumes: {shared: }
