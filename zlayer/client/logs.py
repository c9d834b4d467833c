"""Follows the output of replicas. Reconnects when the server restarts, without losing or repeating lines."""

import math
import re
import time
from collections import Counter, deque
from collections.abc import Callable, Iterator, Mapping
from http import HTTPStatus
from types import MappingProxyType
from typing import Any

from zlayer.client.api_client import ApiClient, ApiError, deployment_path, is_restarting, service_path
from zlayer.client.restarts import MAX_RESTART_S, RETRY_PAUSE_S
from zlayer.client.target import Target
from zlayer.errors import UnreachableError

# The timestamp follows the prefix `SERVICE.REPLICA | `, if there is one
_TIMESTAMP = re.compile(rb"^((?:\S+ \| )?)(\S+Z) ")
_OVERLAP_S = 1.0  # requested again after a restart; repeated lines are recognised by time and text
_OVERLAP_LINES = 10_000


def follow_logs(
    client: ApiClient,
    path: str,
    lines: int,
    since_s: float | None,
    *,
    replica: int | None = None,
    query: Mapping[str, Any] = MappingProxyType({}),
    previous: bool = False,
    is_over: Callable[[], bool] = lambda: False,
    deadline: float = math.inf,
    now: Callable[[], float] = time.time,
    on_disconnect: Callable[[], None] = lambda: None,
) -> Iterator[bytes]:
    """Yield the last `lines` lines and then new ones, each with its timestamp, until the service is removed.

    `replica`: only this one. `query`: more parameters. `previous`: the output of the attempt before the current one.
    `is_over` is called when the stream ends, and returns whether no more output will follow. `deadline` is monotonic.
    `on_disconnect` is called when a wait for the server begins. Raises ApiError, UnreachableError.
    """
    recent: deque[bytes] = deque(maxlen=_OVERLAP_LINES)
    repeated: Counter[bytes] = Counter()
    first_at, is_known, is_reconnected = b"", False, False
    read_at = now()
    away_since: float | None = None
    while True:
        try:
            if is_reconnected:
                # A starting server delays requests, and counts `since_s` from when it begins to answer: wait first.
                client.raw("GET", "/livez")
                since_s = now() - read_at + _OVERLAP_S
            left_s = None if deadline == math.inf else max(0.01, deadline - time.monotonic())
            for line in client.lines(
                path,
                timeout_s=left_s,
                follow=True,
                timestamps=True,
                lines=lines,
                since_s=since_s,
                previous=previous,
                **{"instance": replica, **query},
            ):
                read_at, away_since, is_known = now(), None, True
                is_too_old = is_reconnected and _timestamp(line) < first_at  # the first request left it out
                if is_too_old or repeated[line] > 0:
                    repeated[line] -= 1
                    continue
                if not is_reconnected:  # the lines of several replicas are not sorted by time
                    first_at = min(first_at or _timestamp(line), _timestamp(line))
                recent.append(line)
                yield line
        except (ApiError, UnreachableError) as exc:
            if is_known and isinstance(exc, ApiError) and exc.status == HTTPStatus.NOT_FOUND:
                return
            has_waited_too_long = time.monotonic() - (away_since or math.inf) > MAX_RESTART_S
            if not is_restarting(exc) or not is_known or has_waited_too_long:
                raise
            if away_since is None:
                away_since = time.monotonic()
                on_disconnect()
        else:
            is_known = True  # the service was removed or the server stops: the next request tells which
            if is_over() or time.monotonic() >= deadline:
                return
        time.sleep(RETRY_PAUSE_S)
        repeated, is_reconnected, lines = Counter(recent), is_known, _OVERLAP_LINES


def logs_path(target: Target) -> str:
    """Return the API's path of the output of a deployment or service."""
    if target.service:
        return service_path(target.deployment, target.service, "/logs")
    return deployment_path(target.deployment, "/logs")


def without_timestamp(line: bytes) -> bytes:
    """Return the line as the replica printed it, with `SERVICE.REPLICA | ` if it has that."""
    return _TIMESTAMP.sub(rb"\1", line)


def _timestamp(line: bytes) -> bytes:
    """Return the line's timestamp, which sorts as text; empty without one."""
    match = _TIMESTAMP.match(line)
    return match[2] if match else b""
