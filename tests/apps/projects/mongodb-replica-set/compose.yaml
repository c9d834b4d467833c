services:
  mongo:
    image: mongo:8
    command: ["--replSet", "rs0", "--bind_ip_all"]
    restart: always
    volumes:
      - data:/data/db
  client:
    image: mongo:8
    command: sleep infinity
    init: true
    environment:
      MONGODB_URL: mongodb://mongo:27017/shop?directConnection=true
volumes:
  data:
