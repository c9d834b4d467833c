services:
  web:
    image: example/site:1
    restart: unless-stopped
    environment:
      NODE_ENV: production
    ports:
      - "3000:3000"
