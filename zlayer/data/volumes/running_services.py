"""Waits until a service runs again after an operation on its data, by the verdict that also judges a deploy."""

import asyncio

import msgspec

from zlayer.base.clock import Clock
from zlayer.config import Config
from zlayer.control import Deployments
from zlayer.errors import NotFoundError
from zlayer.model.api import ServiceDetails, Verdict
from zlayer.model.verdict_core import judge_service
from zlayer.store import Tables, WatchCache


class Expected(msgspec.Struct, frozen=True, kw_only=True):
    """What has to run."""

    deployment: str
    service: str
    replica: int | None = None  # None: all
    is_rollout: bool = False  # the operation has stored a revision, so the result of its rollout counts
    is_confirmed: bool = True  # False: the first answer of a replica is enough
    # Its replicas answered without a 5xx before. Nodes compare only revisions, and a restore keeps the revision
    had_no_error: bool = False


class RunningServices:
    """Judges services. A service that is stopped or removed counts as good."""

    def __init__(self, tables: Tables, cache: WatchCache, clock: Clock, config: Config) -> None:
        self._tables = tables
        self._cache = cache
        self._deployments = Deployments(tables, cache, clock, config)

    def is_serving(self, deployment: str, service: str) -> bool:
        """Return whether the service has ready replicas, and works."""
        expected = Expected(deployment=deployment, service=service, is_confirmed=False)
        details = self._describe(expected)
        return details is not None and details.replicas > 0 and _judge(details, expected).state == "good"

    def has_server_error(self, deployment: str, service: str) -> bool:
        """Return whether a replica answers its first request with a 5xx."""
        details = self._describe(Expected(deployment=deployment, service=service))
        return details is not None and any(one.server_error for one in details.instances)

    async def wait(self, expected: Expected, timeout_s: float) -> Verdict:
        """Return the verdict once it is good or has failed; after the timeout, the one that still waits."""
        tables, loop = self._tables, asyncio.get_running_loop()
        changed = self._cache.changed(
            tables.deployments, tables.scale, tables.rollouts, tables.allocations, tables.status, tables.stats
        )
        deadline = loop.time() + timeout_s
        while (details := self._describe(expected)) is not None:
            verdict = _judge(details, expected)
            if verdict.state != "waiting" or loop.time() >= deadline:
                return verdict
            await changed.wait(timeout_s=deadline - loop.time())
        return Verdict(state="good")

    def _describe(self, expected: Expected) -> ServiceDetails | None:
        try:
            details = self._deployments.service(expected.deployment, expected.service)
        except NotFoundError:
            return None
        return details if details.status != "deleting" and details.rtype == "service" else None


def _judge(details: ServiceDetails, expected: Expected) -> Verdict:
    """Return the verdict on what the operation has restarted. Other troubles of the service do not count."""
    replicas = tuple(
        msgspec.structs.replace(one, is_unconfirmed=one.is_unconfirmed and expected.is_confirmed)
        for one in details.instances
        if expected.replica in (None, one.replica) and one.desired != "stopped" and not one.is_draining
    )
    needed = min(details.desired_replicas, 1) if expected.replica else details.desired_replicas
    are_ready = sum(one.is_ready or one.desired == "frozen" for one in replicas) >= needed
    is_ready = are_ready and (details.status == "degraded" or not expected.is_rollout)
    status = "ready" if is_ready else details.status
    verdict = judge_service(msgspec.structs.replace(details, status=status, instances=replicas, scale=None))
    error = next((one.server_error for one in replicas if one.server_error and expected.had_no_error), "")
    if error and verdict.state != "failed":
        return Verdict(state="waiting", cause=error)  # the node repeats the request with each probe
    # Some programs exit once, after they have repaired restored files
    is_final = any(one.answer_error for one in replicas) or (expected.is_rollout and status == "failed")
    return verdict if verdict.state != "failed" or is_final else msgspec.structs.replace(verdict, state="waiting")
