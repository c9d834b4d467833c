"""Finds the databases whose clients hold all connections. Pure."""

from collections.abc import Iterator

from zlayer.control.problems.cluster_core import ClusterStatus
from zlayer.control.problems.kinds_core import Finding, Problem
from zlayer.model.databases.connections import advise_on_connections


def find_exhausted_databases(status: ClusterStatus, _now: float) -> Iterator[Finding]:
    """Yield those of which the checks of a standby, or their own health checks, have shown that."""
    names = {standby.service for standby in status.standbys if standby.is_database_exhausted}
    for deployment, observed in status.records.items():
        for service, views in observed.views.items():
            if any(view.status is not None and view.status.is_exhausted and not view.silent_since for view in views):
                names.add(f"{deployment}/{service}")
    for name in sorted(names):
        yield Problem(
            kind="connections",
            subject=name,
            summary=f"all connections of {name} are in use",
            cause="it works for the clients that it has, and refuses further ones",
            command=advise_on_connections(name),
            deployment=name.partition("/")[0],
            services=(name,),
        )
