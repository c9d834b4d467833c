services:
  mongo:
    image: mongo:8
    restart: always
    environment:
      MONGO_INITDB_ROOT_USERNAME: root
      MONGO_INITDB_ROOT_PASSWORD: ${ROOT_PASSWORD}
    volumes:
      - data:/data/db
  client: # stands for your application
    image: mongo:8
    command: sleep infinity
    init: true
    environment:
      MONGODB_URL: mongodb://root:${ROOT_PASSWORD}@mongo:27017/shop?authSource=admin
volumes:
  data:
