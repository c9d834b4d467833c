"""Requests the public URLs of a deployment before a deploy and after its rollout; `site_check_core` decides."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping

import msgspec

from zlayer.base.clock import Clock
from zlayer.control.rollout import site_check_core as core
from zlayer.control.rollout.deployment_core import last_good
from zlayer.control.rollout.deployment_snapshot import DeploymentSnapshot, snapshot_deployments
from zlayer.model.allocation import Answer
from zlayer.model.deployment import Deployment, Service
from zlayer.model.records import SiteCheck
from zlayer.store import Tables, WatchCache

AskSite = Callable[[Service, str, float], Awaitable[Answer]]  # gets a replica's address, and a timeout

_BEFORE_S = 3.0  # a slower site is not judged, and delays a deploy by this time
_AFTER_S = 15.0
_POLL_S = 0.25  # while a rollout with a check runs
_RETRY_S = 1.0


async def ask_before(tables: Tables, cache: WatchCache, ask: AskSite, spec: Deployment) -> dict[str, int]:
    """Return the statuses of the running sites that answer well, and that a deploy of `spec` could harm."""
    if not any(service.like_docker for service in spec.services.values()):
        return {}
    if (snapshot := snapshot_deployments(cache, tables).get(spec.key)) is None:
        return {}
    running = snapshot.record.value.spec
    fronts = core.list_fronts(running, [*spec.services.values()], snapshot.views)
    asked = {one.name: ask(one, at, _BEFORE_S) for one in fronts if (at := core.find_address(one, snapshot.views))}
    answers = zip(asked, await asyncio.gather(*asked.values()), strict=True)
    return {name: answer.status for name, answer in answers if answer.status and not answer.is_failure}


class SiteChecks:
    """The leader's loop that removes or fails the entries of `RevisionRecord.sites`."""

    def __init__(self, tables: Tables, cache: WatchCache, clock: Clock, ask: AskSite) -> None:
        self._tables, self._cache, self._clock, self._ask = tables, cache, clock, ask
        self._changed = cache.changed(tables.revisions)
        self._worse: dict[tuple[str, int, str], tuple[float, float]] = {}  # times of the first and last worse answer

    async def turn(self) -> None:
        """Ask the sites that are due, then wait."""
        if self._cache.is_stale:
            await self._changed.wait(_RETRY_S)
            return
        due = {
            (snapshot.key, number): snapshot
            for snapshot in snapshot_deployments(self._cache, self._tables).values()
            if (number := snapshot.record.value.revision) in snapshot.revisions
            and snapshot.revisions[number].value.sites
        }
        self._worse = {key: times for key, times in self._worse.items() if key[:2] in due}
        await asyncio.gather(*map(self._check, due.values()))
        await self._changed.wait(_POLL_S if due else None)

    async def _check(self, snapshot: DeploymentSnapshot) -> None:
        stored, table = snapshot.revisions[snapshot.record.value.revision], self._tables.revisions
        revision, rollouts = stored.value, {name: one.value for name, one in snapshot.rollouts.items()}
        failed = {name for name, one in rollouts.items() if (one.revision, one.state) == (revision.revision, "failed")}
        sites = {}
        if failed <= revision.sites.keys():  # otherwise the deploy has failed anyway
            runs = (view.allocation for views in snapshot.runs.values() for view in views)
            jobs = {name for name, service in revision.spec.services.items() if service.rtype == "job"}
            has_job = any(
                one.service in jobs and one.revision == revision.revision and one.desired != "stopped" for one in runs
            )
            if has_job or not core.has_settled(revision, rollouts, snapshot.views):
                return
            sites = {
                name: left for name, one in revision.sites.items() if (left := await self._judge(snapshot, name, one))
            }
        if sites != revision.sites:
            put = table.op_put(stored.key, msgspec.structs.replace(revision, sites=sites))
            await self._cache.write(self._tables, [table.compare(stored)], [put])

    async def _judge(self, snapshot: DeploymentSnapshot, name: str, check: SiteCheck) -> SiteCheck | None:
        """Return the site's entry; None: it has passed, or cannot be asked. A failed site may still recover."""
        record, now = snapshot.record.value, self._clock.now()
        front, key, good = (
            record.spec.services[name],
            (snapshot.key, record.revision, name),
            last_good(record, snapshot.specs),
        )
        since, last = self._worse.get(key, (now, 0.0))
        if last <= now < last + (front.health.interval_s if check.failure else _RETRY_S):
            return check
        if good is None or not (address := core.find_address(front, snapshot.views)):
            return None
        if not core.is_worse(answer := await self._ask(front, address, _AFTER_S), check):
            return None
        self._worse[key], changed = (since, now), core.list_changed(record.spec, good.spec)
        if check.failure or now - since < core.tolerated_s(answer, front, changed):
            return check
        return core.describe_failure(check, answer, record.spec.name, name, changed, snapshot.views)


def plan_checks(
    tables: Tables, cache: WatchCache, spec: Deployment, answered: Mapping[str, int]
) -> dict[str, SiteCheck]:
    """Return `RevisionRecord.sites` for a deploy. It inherits the checks that the revision before has not passed."""
    if not any(service.like_docker for service in spec.services.values()):
        return {}
    snapshot = snapshot_deployments(cache, tables).get(spec.key)
    if snapshot is None or not (good := [number for number, one in snapshot.specs.items() if one.good]):
        return {}
    before = {name: one.before for name, one in snapshot.specs[max(snapshot.specs)].sites.items()} | dict(answered)
    fronts = core.list_fronts(spec, core.list_changed(spec, snapshot.specs[max(good)].spec), snapshot.views)
    return {front.name: SiteCheck(before=before[front.name]) for front in fronts if front.name in before}
