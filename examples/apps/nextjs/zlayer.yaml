version: v1
deployment: nextjs
services:
  web:
    image: {name: example/site:1}
    env: {NODE_ENV: production}
    endpoints:
      - name: https
        protocol: https
        port: 3000
        expose: public
        host: nextjs.example.com
        timeouts: {idle: 1h}  # event streams
    health:
      check: {type: http, url: "http://localhost:3000/"}
