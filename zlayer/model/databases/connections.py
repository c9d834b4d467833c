"""Recognizes a database whose clients hold all its connections. It works, and a later attempt may succeed."""

import re

EXHAUSTED = "all connections are in use"
# PostgreSQL (SQLSTATE 53300), MySQL and MariaDB (errors 1040 and 1203), Redis and Valkey
_REFUSAL = re.compile(
    r"too many clients already|connection slots are reserved|too many connections"
    r"|more than 'max_user_connections'|max number of clients",
    re.IGNORECASE,
)


def is_exhausted(error: str) -> bool:
    """Return whether the output of a database's client means that the server had no connection for it."""
    return _REFUSAL.search(error) is not None


def advise_on_connections(service: str) -> str:
    """Return what an operator can do about the exhausted connections of DEPLOYMENT/SERVICE."""
    return f"limit the pools of the apps that use {service}, or raise its limit of connections (max_connections)"
