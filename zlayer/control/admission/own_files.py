"""Warns of PostgreSQL's data that a deploy leaves outside of volumes."""

from collections.abc import Iterator

from zlayer.control.changes import StoredState
from zlayer.model.deployment import Deployment
from zlayer.model.storage.own_files import POSTGRES_LOCK, describe_unmounted, is_mounted
from zlayer.store import replica_views, service_key


def unmounted_database_warnings(stored: StoredState, asked: Deployment) -> Iterator[str]:
    """Yield a warning for each data folder of a running replica that no volume of the file would contain."""
    all_views = replica_views(stored.cache, stored.tables)
    for name, service in asked.services.items():
        views = (
            view for view in all_views.get(service_key(asked.name, name), ()) if view.allocation.desired != "stopped"
        )
        paths = {path for view in views if view.status is not None for path in view.status.unmounted_databases}
        for path in sorted(path for path in paths if path.endswith(POSTGRES_LOCK) and not is_mounted(service, path)):
            yield f"services.{name}: {'; '.join(describe_unmounted(path))}"
