version: v1
deployment: minio
services:
  minio:
    image: {name: minio/minio:latest}
    command:
      args: [server, /data, "--console-address", ":9001"]
    env: {MINIO_ROOT_USER: admin, MINIO_ROOT_PASSWORD: "$S:minio-minio-root-password"}
    endpoints:
      - name: https
        protocol: https
        port: 9000
        expose: public
        host: minio.example.com
        timeouts: {request: 1h}
      - {name: http-9000, protocol: http, port: 9000, timeouts: {request: 1h}}  # for other containers, without TLS
    health:
      interval: 5s
      timeout: 5s
      retries: 5
      check:
        type: command
        command: [mc, ready, local]
    volumes:
      - {name: data, target: /data}
    backup: {}
