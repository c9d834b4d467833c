FROM example/fastapi:1
WORKDIR /srv
COPY . .
CMD ["uvicorn", "uploads:app", "--host", "0.0.0.0"]
