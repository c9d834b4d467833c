"""Decides whether a deploy starts a run of a job. Pure.

It does when a user deployed, and the job itself changed, or a service that waits for its completion. Restarts, new
versions of secrets, undo and roll-backs create revisions too, but start no runs: a migration must not run again for
them. The exception is a restart that takes a new image, and names its `releases`.
"""

from collections.abc import Mapping
from typing import Literal, TypeAlias

from zlayer.model.deployment import Deployment, Service
from zlayer.model.records import DEPLOYED, RevisionRecord
from zlayer.model.workload import fingerprint

Verdict: TypeAlias = Literal["run", "restored", "same"]


def trigger_of(job: str, last: int, current: int, revisions: Mapping[int, RevisionRecord]) -> Verdict:
    """Return what the revisions after `last` up to `current` mean for a job. `restored`: the last of them restored an
    earlier spec, and the runs that this spec needed are done."""
    verdict: Verdict = "same"
    for number in range(last + 1, current + 1):
        after, before = revisions.get(number), revisions.get(number - 1)
        if after is None:
            continue
        if after.restores is not None or after.rolled_back_from is not None:
            verdict = "restored"
        elif job in after.releases or (
            after.why == DEPLOYED and _needs_run(job, before.spec if before is not None else None, after.spec)
        ):
            verdict = "run"
    return verdict


def _needs_run(job: str, before: Deployment | None, after: Deployment) -> bool:
    if job not in after.services:
        return False
    if before is None or job not in before.services:
        return True
    previous = before.services
    if after.services[job] != previous[job]:
        return True
    return any(
        name not in previous or fingerprint(service) != fingerprint(previous[name])
        for name, service in after.services.items()
        if _waits_for(service, job)
    )


def _waits_for(service: Service, job: str) -> bool:
    return any(dependency.service == job and dependency.condition == "completed" for dependency in service.depends)
