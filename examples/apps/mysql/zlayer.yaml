version: v1
deployment: mysql
services:
  db:
    image: {name: mysql:8.4}
    like_docker: true
    env:
      MYSQL_DATABASE: shop
      MYSQL_USER: shop
      MYSQL_PASSWORD: "$S:mysql-mysql-password"
      MYSQL_RANDOM_ROOT_PASSWORD: "1"
    endpoints:
      - {name: tcp-3306, protocol: tcp, port: 3306}
    volumes:
      - {name: data, target: /var/lib/mysql}
    backup: {method: files}  # a dump needs root's password, which is random here
  client:
    image: {name: mysql:8.4}
    like_docker: true
    restart: on-failure
    command:
      args: [sleep, infinity]
    env: {MYSQL_HOST: db, MYSQL_PWD: "$S:mysql-mysql-password"}
    init_process: true
