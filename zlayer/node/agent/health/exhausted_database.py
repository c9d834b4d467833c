"""Keeps a database ready whose health check fails only because clients hold all its connections.

Such a server works for the clients that it has, and neither a restart nor a failover would help the others.
"""

import contextlib

from zlayer.errors import ZlayerError
from zlayer.model.databases.connections import EXHAUSTED, is_exhausted
from zlayer.model.deployment import Service
from zlayer.model.ids import ContainerId
from zlayer.model.storage.replication_slots import IS_EXHAUSTED, psql_command
from zlayer.model.storage.written_data import find_database
from zlayer.node.probes import Outcome
from zlayer.node.runtime import Runtime

_ASK_POSTGRES = psql_command(f"select {IS_EXHAUSTED};\n")


async def excuse_failure(outcome: Outcome, service: Service, runtime: Runtime, container: ContainerId) -> Outcome:
    """Return the outcome of a command check, or a success if the command has only lacked a connection."""
    database = find_database(service) if not (outcome.ok or outcome.has_timed_out) else None
    if database is None:
        return outcome
    has_no_connection = is_exhausted(outcome.message)
    if not has_no_connection and database.engine == "postgres":  # the check may hide its output, or translate it
        with contextlib.suppress(ZlayerError):
            answer = await runtime.exec(container, _ASK_POSTGRES, timeout_s=service.health.timeout_s)
            has_no_connection = answer.stdout.strip() == b"t"
    return Outcome(True, EXHAUSTED, is_exhausted=True) if has_no_connection else outcome
