services:
  db:
    image: mysql:8.4
    restart: always
    environment:
      MYSQL_DATABASE: shop
      MYSQL_USER: shop
      MYSQL_PASSWORD: ${DB_PASSWORD}
      MYSQL_RANDOM_ROOT_PASSWORD: "1"
    volumes:
      - data:/var/lib/mysql
  client: # stands for your application
    image: mysql:8.4
    command: sleep infinity
    init: true
    environment:
      MYSQL_HOST: db
      MYSQL_PWD: ${DB_PASSWORD}
volumes:
  data:
