version: v1
deployment: node-red
services:
  node-red:
    image: {name: nodered/node-red:4}
    like_docker: true
    restart: on-failure
    env: {TZ: Europe/Amsterdam}
    endpoints:
      # The editor runs any code: set `adminAuth` in /data/settings.js, or add `auth` here.
      - name: https
        protocol: https
        port: 1880
        expose: public
        host: node-red.example.com
        timeouts: {request: 1h}
    volumes:
      - {host: /home/ann/node-red/data, target: /data}
    health:
      timeout: 30s
      check: {type: http, url: "http://localhost:1880/"}
    backup: {}
