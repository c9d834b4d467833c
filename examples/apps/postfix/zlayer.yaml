version: v1
deployment: postfix
services:
  postfix:
    image: {name: boky/postfix:latest}
    like_docker: true
    env: {ALLOWED_SENDER_DOMAINS: example.com, RELAYHOST: "[smtp.example.net]:587"}
    endpoints:
      # Not public: this image relays mail for every client that has a private address.
      - {name: tcp-587, protocol: tcp, port: 587}
    volumes:
      - {name: queue, target: /var/spool/postfix}
    backup: {}
  client:
    image: {name: debian:bookworm}
    like_docker: true
    restart: on-failure
    command:
      args: [sleep, infinity]
    env: {SMTP_URL: smtp://postfix:587}
    init_process: true
