"""A small shop: orders in PostgreSQL, their receipts in files, and totals that a Celery worker computes."""
