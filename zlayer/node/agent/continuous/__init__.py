"""Continuous backups of PostgreSQL on the node that has the data. Only `replica_uploads` is imported by every node."""
