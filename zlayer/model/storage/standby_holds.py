"""Decides whether a database gets connections. Apart from standbys.py, which `zlayer status` must load quickly."""

from zlayer.model.allocation import AllocationStatus, Hold
from zlayer.model.deployment import Service
from zlayer.model.fencing_core import has_streaming_standby
from zlayer.model.storage.standbys import StandbyRecord


def find_hold(record: StandbyRecord | None, service: Service | None, status: AllocationStatus) -> Hold:
    """Return why a replica of a database gets no connections. `service`: as it is deployed now."""
    if record is None or record.mark is None or service is None or not has_streaming_standby(service):
        return ""
    if status.phase != "running":
        return ""
    return "behind" if record.mark.is_behind else "uncompared" if status.boot != record.mark.boot else ""
