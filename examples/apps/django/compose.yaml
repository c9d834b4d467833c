x-django: &django
  image: example/shop:1
  environment:
    DJANGO_SECRET_KEY: ${SECRET_KEY}
    DATABASE_URL: postgres://shop:${DB_PASSWORD}@db:5432/shop
    REDIS_URL: redis://redis:6379/0
services:
  migrate:
    <<: *django
    command: python manage.py migrate
    depends_on:
      db:
        condition: service_healthy
  web:
    <<: *django
    command: gunicorn shop.wsgi --bind 0.0.0.0:8000 --workers 2
    restart: unless-stopped
    ports:
      - "8000:8000"
    volumes:
      - media:/app/media
    depends_on:
      migrate:
        condition: service_completed_successfully
      redis:
        condition: service_started
  worker:
    <<: *django
    command: celery -A shop worker --concurrency 1 -l INFO
    restart: unless-stopped
    depends_on:
      - db
      - redis
  db:
    image: postgres:17
    restart: unless-stopped
    environment:
      POSTGRES_USER: shop
      POSTGRES_PASSWORD: ${DB_PASSWORD}
    healthcheck:
      test: ["CMD-SHELL", "pg_isready -U shop"]
      interval: 10s
      timeout: 5s
      retries: 5
      start_period: 30s
    volumes:
      - db:/var/lib/postgresql/data
  redis:
    image: redis:7
    restart: unless-stopped
volumes:
  media:
  db:
