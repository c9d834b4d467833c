"""The lines of `zlayer backup ls DEPLOYMENT/SERVICE` about a continuous backup."""

import http
import time
from collections.abc import Iterator

from zlayer.cli.output import format_age
from zlayer.client.api_client import ApiClient, ApiError
from zlayer.model.storage.continuous import ContinuousRecord, TargetChanges


def read_continuous(client: ApiClient, backups_path: str) -> ContinuousRecord:
    """Return the state of a service's continuous backup. An older server has none."""
    try:
        return client.get(f"{backups_path}/continuous", ContinuousRecord)
    except ApiError as exc:
        if exc.status != http.HTTPStatus.NOT_FOUND:
            raise
        return ContinuousRecord()


def span_lines(record: ContinuousRecord) -> Iterator[str]:
    """Yield a line for each history of each target, the newest first, after one about waiting changes."""
    for known in record.targets:
        name = known.target or "continuous"
        if state := _describe_state(known):
            yield f"{name}: {state}"
        for span in reversed(known.spans):
            is_current = known.is_active and span is known.spans[-1]
            until = f"{format_age(span.until)} ago" if is_current else _format_moment(span.until)
            # Rounded up, so that the printed moment is inside the span
            yield f"{name}: any moment from {_format_moment(span.since + 0.999999)} to {until}"


def _describe_state(known: TargetChanges) -> str:
    if not known.is_active:
        return "changes are no longer uploaded"
    if known.waiting_since:
        return f"changes have waited for {format_age(known.waiting_since)}: {known.problem or 'the upload is slow'}"
    return "" if known.spans else "no moment yet: the first base is not complete"


def _format_moment(at: float) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(at))
