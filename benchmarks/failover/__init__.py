"""Failover of PostgreSQL beside Patroni: `python -m benchmarks.failover`."""
