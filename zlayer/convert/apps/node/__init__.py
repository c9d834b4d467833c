"""Apps for Node.js. `reader.py` combines the other modules."""
