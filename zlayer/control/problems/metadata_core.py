"""Finds the services that were kept from the cloud's metadata service. Pure."""

from collections.abc import Iterator

from zlayer.control.problems.cluster_core import ClusterStatus
from zlayer.control.problems.kinds_core import Finding, Problem
from zlayer.model.diagnosis.problem_kinds import METADATA


def find_refused_metadata(status: ClusterStatus, _now: float) -> Iterator[Finding]:
    """Yield a warning for each service with refused attempts, which names their nodes."""
    nodes: dict[str, list[str]] = {}
    for stats in status.stats.values():
        for refused in stats.metadata_refused:
            nodes.setdefault(refused, []).append(stats.shown)
    for name, service in status.services() if nodes else ():
        observed = status.records.get(service.deployment)
        where = ", ".join(sorted(nodes.get(f"{service.deployment.lower()}/{service.name}", ())))
        if observed is None or not where:
            continue
        is_preview = bool(observed.record.spec.branch)
        if is_preview:
            cause = "previews never reach it, even with `allow_metadata`"
            fix = "if the app needs the cloud's API, give previews credentials of their own"
        else:
            cause = f"it can return the machine's credentials, and `allow_metadata` is off on {where}"
            fix = (
                "if the app needs the machine's instance role, write `allow_metadata: true` into "
                f"/etc/zlayer/config.yaml on {where}, then type `systemctl reload zlayer` there"
            )
        yield Problem(
            kind=METADATA,
            subject=name,
            summary=f"{name} was refused access to the cloud's metadata service",
            cause=cause,
            command=f"zlayer logs {name}",
            fix=fix,
            deployment=service.deployment,
            services=(name,),
            is_silent=is_preview,
        )
