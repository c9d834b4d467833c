"""Apps for Python. `reader.py` combines the other modules."""
