"""Follows a deployment by the API's watch stream. Reconnects when the server restarts."""

import time
from collections.abc import Iterator
from http import HTTPStatus

from zlayer.client.api_client import ApiClient, ApiError, deployment_path, is_restarting
from zlayer.client.responses import decode_response
from zlayer.client.restarts import MAX_RESTART_S, RETRY_PAUSE_S
from zlayer.errors import TimedOutError, UnreachableError
from zlayer.model.api import DeploymentProgress

NO_TIMEOUT_S = 10 * 365 * 86400.0


def watch_deployment(
    client: ApiClient, deployment: str, *, timeout_s: float, timeout_message: str
) -> Iterator[DeploymentProgress]:
    """Yield every state of a deployment until it is removed.

    Raises TimedOutError with `timeout_message` after `timeout_s`. The first request is repeated only within
    `client.restarts.tolerate`.
    """
    deadline = time.monotonic() + timeout_s
    away_since: float | None = None
    is_known = False
    while True:
        left_s = deadline - time.monotonic()
        if left_s <= 0:
            raise TimedOutError(f"{timeout_message} after {timeout_s:g} s", fix=f"zlayer events {deployment}")
        try:
            for line in client.lines(deployment_path(deployment, "/watch"), timeout_s=left_s):
                is_known, away_since = True, None
                yield decode_response(line, DeploymentProgress, client.transport.where)
        except (ApiError, UnreachableError) as exc:
            if is_known and isinstance(exc, ApiError) and exc.status == HTTPStatus.NOT_FOUND:
                return
            now = time.monotonic()
            away_since = away_since or now
            may_retry = is_known or client.restarts.are_tolerated
            if not is_restarting(exc) or not may_retry or now - away_since > MAX_RESTART_S:
                raise
            time.sleep(RETRY_PAUSE_S)
