version: v1
deployment: nextjs
services:
  next-app:
    image:
      name: nextjs-next-app
      build:
        context: next-app
        file: prod.Dockerfile
        args: {NEXT_PUBLIC_SITE_NAME: Shop}
    like_docker: true
    endpoints:
      - name: https
        protocol: https
        port: 3000
        expose: public
        host: nextjs.example.com
        timeouts: {request: 1h}
    health:
      timeout: 30s
      check: {type: http, url: "http://localhost:3000/"}
