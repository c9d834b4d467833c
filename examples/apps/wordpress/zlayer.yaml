version: v1
deployment: wordpress
services:
  wordpress:
    image: {name: wordpress:6}
    like_docker: true
    env:
      WORDPRESS_DB_HOST: db
      WORDPRESS_DB_USER: wordpress
      WORDPRESS_DB_PASSWORD: "$S:wordpress-wordpress-db-password"
      WORDPRESS_DB_NAME: wordpress
    endpoints:
      - name: https
        protocol: https
        port: 80
        expose: public
        host: wordpress.example.com
        timeouts: {request: 1h}
    depends:
      - {service: db, condition: ready}
    volumes:
      - {name: wordpress, target: /var/www/html}
    health:  # the port is open also while WordPress answers 500; this page needs the database
      timeout: 30s  # a busy PHP answers late, and three late answers would take the only replica out of service
      check: {type: http, url: "http://localhost/wp-admin/install.php"}
    backup: {}
  db:
    image: {name: mariadb:10.11}
    like_docker: true
    env:
      MYSQL_DATABASE: wordpress
      MYSQL_USER: wordpress
      MYSQL_PASSWORD: "$S:wordpress-wordpress-db-password"
      MYSQL_RANDOM_ROOT_PASSWORD: "1"
    endpoints:
      - {name: tcp-3306, protocol: tcp, port: 3306}
    health:
      interval: 10s
      timeout: 5s
      start_grace: 1m
      retries: 3
      check:
        type: command
        command: [healthcheck.sh, "--connect", "--innodb_initialized"]
    volumes:
      - {name: db, target: /var/lib/mysql}
    backup:
      proof: {query: "select count(*) > 0 from wp_posts"}
