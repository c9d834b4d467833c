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
        timeouts: {request: 1h}
    health:
      check: {type: http, url: "http://localhost:3000/"}
