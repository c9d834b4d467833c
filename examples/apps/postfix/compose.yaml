services:
  postfix:
    image: boky/postfix:latest
    restart: always
    environment:
      ALLOWED_SENDER_DOMAINS: example.com
      RELAYHOST: "[smtp.example.net]:587"
    ports:
      - "1587:587"
    volumes:
      - queue:/var/spool/postfix
  client: # stands for your application
    image: debian:bookworm
    command: sleep infinity
    init: true
    environment:
      SMTP_URL: smtp://postfix:587
volumes:
  queue:
