services:
  redis:
    image: redis:7
    restart: always
    command: redis-server --save 60 1 --requirepass ${DB_PASSWORD}
    volumes:
      - data:/data
  client: # stands for your application
    image: redis:7
    command: sleep infinity
    init: true
    environment:
      REDIS_URL: redis://default:${DB_PASSWORD}@redis:6379
volumes:
  data:
