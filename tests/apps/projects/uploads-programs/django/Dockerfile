FROM example/django:5.2
RUN useradd --uid 1000 app && install -d -o app /media/files /static
WORKDIR /app
COPY . .
ENV DJANGO_SETTINGS_MODULE=settings
USER app
EXPOSE 8000
CMD ["gunicorn", "--bind", "0.0.0.0:8000", "django.core.wsgi:get_wsgi_application()"]
