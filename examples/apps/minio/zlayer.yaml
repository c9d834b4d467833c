version: v1
deployment: minio
services:
  minio:
    image: {name: quay.io/minio/minio:latest}
    like_docker: true
    restart: on-failure
    command:
      args: [server, /data, "--console-address", ":9090"]
    env: {MINIO_ROOT_USER: admin, MINIO_ROOT_PASSWORD: "$S:minio-minio-root-password"}
    endpoints:
      - name: https
        protocol: https
        port: 9000
        expose: public
        host: minio.example.com
        timeouts: {request: 1h}
      # The console; give it a host and `protocol: https`, or its login is not encrypted.
      - {name: tcp-9090, protocol: tcp, port: 9090, expose: public, listen: 9090}
    health:
      timeout: 30s
      check: {type: http, url: "http://localhost:9000/minio/health/cluster"}
    volumes:
      - {host: /home/ann/minio/data, target: /data}
    backup: {}
