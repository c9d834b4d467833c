"""Continuous backups of PostgreSQL: the leader tells nodes where changes go, and records what they report."""
