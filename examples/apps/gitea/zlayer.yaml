version: v1
deployment: gitea
services:
  server:
    image: {name: docker.gitea.com/gitea:1.25}
    env:
      USER_UID: "1000"
      USER_GID: "1000"
      GITEA__server__ROOT_URL: https://gitea.example.com/
      GITEA__server__SSH_PORT: "222"
    endpoints:
      - name: https
        protocol: https
        port: 3000
        expose: public
        host: gitea.example.com
        timeouts: {request: 1h}
      - {name: tcp-22, protocol: tcp, port: 22, expose: public, listen: 222}
    volumes:
      - {source: ./gitea, target: /data}
    health:
      timeout: 30s
      check: {type: http, url: "http://localhost:3000/api/healthz"}
    backup: {}
