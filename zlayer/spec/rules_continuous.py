"""Checks the field `backup.continuous` against the rest of its service."""

from typing import cast

from zlayer.model.deployment import Deployment, PerNodeScale, Service
from zlayer.model.storage.written_data import find_database, runs_postgres
from zlayer.spec.mistakes import Report
from zlayer.spec.tables import Draft

MIN_EVERY_S, MAX_EVERY_S = 10.0, 3600.0


def check_continuous(deployment: Deployment, draft: Draft, report: Report) -> None:
    """Report services that cannot have a continuous backup. `draft`: the one from which the deployment was built."""
    for name, service in deployment.services.items():
        if service.backup is None or service.backup.continuous is None:
            continue
        backup = cast("dict[str, Draft]", draft.values["services"])[name].child("backup")
        own = backup.child("continuous")
        if not MIN_EVERY_S <= service.backup.continuous.every_s <= MAX_EVERY_S:
            report.error(own.index("every"), (*own.path, "every"), "it must be from 10s to 1h", "write e.g. `1m`")
        if obstacle := _find_obstacle(service):
            report.error(backup.key_index("continuous"), own.path, *obstacle)


def _find_obstacle(service: Service) -> tuple[str, str] | None:
    database = find_database(service)
    if database is None or not runs_postgres(service):
        fix = "remove it; if this is PostgreSQL, name its data folder in the variable PGDATA"
        return "it is only for PostgreSQL, and no volume of the service is at /var/lib/postgresql", fix
    if not database.volume or isinstance(service.scale, PerNodeScale):
        fix = "give the data a volume with a name, without host, per_replica and subpath"
        return "it needs one server whose data is in a named volume", fix
    return None
