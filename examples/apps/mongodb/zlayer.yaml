version: v1
deployment: mongodb
services:
  mongo:
    image: {name: mongo:8}
    like_docker: true
    env:
      MONGO_INITDB_ROOT_USERNAME: root
      MONGO_INITDB_ROOT_PASSWORD: "$S:mongodb-mongo-initdb-root-password"
    endpoints:
      - {name: tcp-27017, protocol: tcp, port: 27017}
    volumes:
      - {name: data, target: /data/db}
    backup: {}
  client:
    image: {name: mongo:8}
    like_docker: true
    restart: on-failure
    command:
      args: [sleep, infinity]
    env:
      MONGODB_URL: "mongodb://root:${S:mongodb-mongo-initdb-root-password}@mongo:27017/shop?authSource=admin"
    init_process: true
