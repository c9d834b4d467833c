FROM example/express:1
COPY . .
CMD ["node", "uploads.cjs"]
