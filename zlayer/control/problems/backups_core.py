"""Finds data that a lost disk would take with it: failed or missing backups, lost targets, broken standbys. Pure."""

from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from functools import partial

from msgspec.structs import replace

from zlayer.control.problems.cluster_core import ClusterStatus
from zlayer.control.problems.kinds_core import Finding, Good, Problem, Undecided, problem_id
from zlayer.model.allocation import AllocationStatus
from zlayer.model.deployment import Deployment
from zlayer.model.storage.data import CLUSTER_REPOSITORY
from zlayer.model.storage.former_data import (
    MAY_BE_NEWER,
    OLD_DATABASE,
    OUTVOTED,
    REJOINED,
    STRAY_STANDBY,
    TAKEOVER_LEFT,
    rank_stray,
)
from zlayer.model.storage.own_files import POSTGRES_LOCK, describe_unkept, describe_unmounted
from zlayer.model.storage.standbys import StandbyView
from zlayer.model.storage.volumes import VolumeKey, volume_name

STATE = "cluster state"  # subject of problems with backups of the cluster's own state
TARGETS = "backups"  # subject of the problem that there is no target
ADD_TARGET = "zlayer backup target add NAME ADDRESS"
GAP_LISTED_S = 86400.0
FAILOVER_LISTED_S = 3600.0
_SUMMARIES = {
    "failed": "backups of {} fail",
    "late": "the last good backup of {} is too old",
    "unproven": "no recent backup of {} was restored as a test",
}

# By `FormerRecord.why`: what the copy is, why it is kept, and what an operator may need of it
_GIVEN_UP = {
    TAKEOVER_LEFT: (
        "which may have commits that the database lacks",
        "the standby was not synchronous when it took over",
        "those commits",
    ),
    OUTVOTED: (
        "which may have commits that the database lacks",
        "the standby took over while the servers lacked changes of this node, so it may have been behind",
        "those commits",
    ),
    OLD_DATABASE: (
        "which may have commits that the database lacks",
        "it may have served clients before its newer data returned",
        "those commits",
    ),
    REJOINED: (
        "from before it joined again",
        "the volume has continued without it; if a failover or a restore lost changes, the copy may have them",
        "that data",
    ),
}


def find_failed_backups(status: ClusterStatus, _now: float) -> Iterator[Finding]:
    """Yield the backups that fail, are late or were not tested: scheduled ones, and those that a user asked for.
    Without any target, those that need one are parts of one problem."""
    failing = {name: plan for name, plan in status.data_plans.items() if plan.failures and not status.targets}
    if failing:
        yield Problem(
            kind="no-target",
            subject=TARGETS,
            summary="there is no backup target",
            command=ADD_TARGET,
            services=tuple(sorted(name for name in failing if not name.startswith(CLUSTER_REPOSITORY))),
            since=min(plan.failed_since for plan in failing.values()) or None,
        )
    added_at = min((target.added_at for target in status.targets.values()), default=0.0)
    if any(plan.failures and plan.started_at < added_at for plan in status.data_plans.values()):
        yield Undecided("no-target", TARGETS)  # its parts cause no message while their first backups run
    for finding in _find_failed_backups(status):
        yield _without_target(finding) if isinstance(finding, Problem) and finding.subject in failing else finding


def _without_target(problem: Problem) -> Problem:
    return replace(problem, command=ADD_TARGET, part_of=problem_id("no-target", TARGETS), keeps_entry=True)


def _find_failed_backups(status: ClusterStatus) -> Iterator[Finding]:
    yield Good("backup", STATE)
    if status.backup:
        summary = "the cluster's state is not backed up"
        yield Problem(
            kind="backup", subject=STATE, summary=summary, cause=status.backup, command="zlayer backup create"
        )
    for problem in status.data_problems:
        name = f"{problem.deployment}/{problem.service}"
        yield _backup_problem(name, problem.kind, problem.message, problem.fix, problem.since, is_due=True)
    for name, plan in status.data_plans.items():
        yield from (Good("backup", name), Good("backup", f"the database {name}"))
        if plan.failures:  # it is tried again soon
            yield _backup_problem(name, "failed", plan.problem, "", plan.failed_since)
        if plan.note:
            yield _of_service(name)(
                subject=f"the database {name}",
                summary=f"{name} is backed up as files, not as a dump; `backup: {{method: files}}` ends this message",
                cause=plan.note.partition(": exit code")[0],  # the tools' output may contain rows
                command=f"zlayer backup ls {name}",
                is_due=True,
            )
    keys = {f"{service.deployment.lower()}/{service.name}" for _, service in status.services()}
    yield from (Good("backup", key) for key in keys)
    for target, record in status.targets.items():
        for name, (at, why) in record.failed_backups.items():
            if name in keys:
                yield _backup_problem(name, "failed", why, f"zlayer backup create {name} --to {target}", at)


def _backup_problem(name: str, kind: str, cause: str, fix: str, since: float, *, is_due: bool = False) -> Problem:
    is_state = name.startswith(CLUSTER_REPOSITORY)
    return (partial(Problem, kind="backup") if is_state else _of_service(name))(
        subject=name,
        summary=_SUMMARIES[kind].format("the cluster's state" if is_state else name),
        cause=cause,
        command=fix or ("zlayer backup create" if is_state else f"zlayer backup create {name}"),
        since=since,
        is_due=is_due,
        occurrence=kind,
    )


def _of_service(name: str, kind: str = "backup") -> partial[Problem]:
    return partial(Problem, kind=kind, deployment=name.partition("/")[0], services=(name,))


def find_missing_key(status: ClusterStatus, _now: float) -> Iterator[Finding]:
    """Yield a problem while the only key of the targets' backups would be lost with the servers."""
    if status.is_key_missing:
        yield Problem(
            kind="recovery-key",
            subject=TARGETS,
            summary="nobody has saved the recovery key",
            cause="without it, no other machine can open the backups",
            command="zlayer backup key",
        )


def find_unsent_changes(status: ClusterStatus, now: float) -> Iterator[Finding]:
    """Yield the continuous backups whose changes are waiting, and those that have lost some."""
    for name, record in status.continuous.items():
        for known in (one for one in record.targets if one.is_active):
            subject, place = f"{name} at {known.target or 'a target'}", known.target or "any target"
            yield Good("continuous", subject)
            if known.is_late(now):
                late = _of_service(name, kind="continuous")(
                    subject=subject,
                    summary=f"changes of {name} since {_format_time(known.waiting_since)} have not reached {place}",
                    cause=known.problem or "the upload hangs, or is slower than the changes",
                    command=f"zlayer backup ls {name}" if known.target else ADD_TARGET,
                    since=known.waiting_since,
                    is_due=True,
                )
                yield late if status.targets else _without_target(late)
            yield Good("backup", f"the changes of {subject}")
            if cause := known.find_unproven(now):
                yield _of_service(name)(
                    subject=f"the changes of {subject}",
                    summary=f"the newest moment of {subject} could not be restored as a test",
                    cause=cause,
                    command=f"zlayer backup verify {name}",
                    is_due=True,
                )
            if (gap := known.gap) is not None and now < (gap[1] or now) + GAP_LISTED_S:
                end = f"to {_format_time(gap[1])}" if gap[1] else "until a new base is complete"
                yield _of_service(name, kind="gap")(
                    subject=subject,
                    summary=f"{place} lacks the changes of {name} from {_format_time(gap[0])} {end}",
                    cause="they were given up before they could fill the database's disk",
                    command=f"zlayer backup ls {name}",
                    since=known.lost_at,
                    is_due=True,
                    occurrence=f"{gap[0]:.0f}",
                )


def _format_time(at: float) -> str:
    return f"{datetime.fromtimestamp(at, UTC):%Y-%m-%d %H:%M:%S} UTC"


def find_lost_targets(status: ClusterStatus, _now: float) -> Iterator[Finding]:
    """Yield the targets of backups that could not be read at their last check. While scheduled backups fail, their
    message has the same cause."""
    is_reported = any(plan.failures for plan in status.data_plans.values())
    for name, record in status.targets.items():
        yield Good("target", name)
        if record.problem:
            yield Problem(
                kind="target",
                subject=name,
                summary=f"the backups at the target {name} cannot be read",
                cause=record.problem,
                command="mount or repair the target; zlayer backup target ls shows its address",
                services=tuple(sorted(status.stored_at.get(name, ()))),
                is_silent=is_reported,
            )


def find_broken_copies(status: ClusterStatus, _now: float) -> Iterator[Finding]:
    """Yield the copies of volumes that fail, and the standbys that could not take over now."""
    for volume, copy in status.copies.items():
        yield Good("backup", f"copy of {volume}")
        if copy.has_problem:
            yield Problem(
                kind="backup",
                subject=f"copy of {volume}",
                summary=f"copies of volume {volume} to another node fail",
                cause=copy.problem,
                command=copy.fix or f"zlayer volume describe {volume}",
                deployment=volume.partition("/")[0],
                since=copy.failed_since,
                is_due=True,
            )
    for standby in status.standbys:
        subject = f"standby of {standby.service}"
        lacks_node = standby.state == "building" and bool(standby.problem) and not standby.node
        if standby.is_database_behind or standby.is_log_stuck:
            yield _describe_broken_database(standby)
        elif standby.is_unchecked:
            summary = f"the standby of {standby.service} cannot be checked"
            yield _of_service(standby.service)(
                subject=subject, summary=summary, cause=standby.problem, command=standby.fix, since=standby.since
            )
        elif (
            lacks_node or standby.state in ("waiting", "interrupted") or (standby.state == "streaming" and standby.fix)
        ):
            yield _of_service(standby.service)(
                subject=subject,
                summary=f"{standby.service} has no current standby",
                cause=standby.problem,
                command=standby.fix,
                since=standby.since,
            )
        elif standby.state == "streaming" and standby.why_one_copy:
            yield _of_service(standby.service)(
                subject=subject,
                summary=f"commits of {standby.service} have one copy",
                cause=standby.why_one_copy,
                command=f"zlayer events {standby.service}",
            )
        else:
            yield (Good if standby.state == "streaming" and not standby.is_still_awaited else Undecided)(
                "backup", subject
            )


def _describe_broken_database(standby: StandbyView) -> Problem:
    make = partial(_of_service(standby.service), subject=f"standby of {standby.service}", severity="error")
    if standby.is_database_behind:
        summary = f"{standby.service} has old data, and gets no clients"
        return make(summary=summary, cause=standby.problem, command=standby.fix, occurrence="behind")
    return make(
        summary=f"{standby.service} cannot write its log",
        cause="a write to the disk of its volume has not finished for 30 s, so all commits wait",
        command="on its node, read the kernel's log: dmesg",
        occurrence="stuck",
    )


def find_failovers(status: ClusterStatus, now: float) -> Iterator[Finding]:
    """Yield the recent failovers, and the former databases that may have commits which their standbys lacked."""
    for standby in status.standbys:
        if standby.failover and now < standby.failover_at + FAILOVER_LISTED_S:
            yield _of_service(standby.service, kind="failover")(
                subject=standby.service,
                summary=f"{standby.service} has failed over to its standby",
                cause=standby.failover,
                command=f"zlayer events {standby.service}",
                since=standby.failover_at,
                is_due=True,
                occurrence=f"{standby.failover_at:.0f}",
            )
    names = {node.id: node.name for node in status.nodes}
    for former in status.formers:
        is_kept = former.node in names and not (former.pending or former.is_ordered or former.is_returning)
        if former.why in _GIVEN_UP and former.is_only_copy and is_kept:
            volume, node = volume_name(former.volume), names[former.node]
            if any(former.command(node) in standby.fix for standby in status.standbys):
                continue  # the database's own error advises using it
            description, cause, content = _GIVEN_UP[former.why]
            yield Problem(
                kind="stray-data",
                subject=f"{volume} on {node}, {former.id}",
                summary=f"{node} has a former copy of volume {volume}, {description}",
                cause=cause,
                command=f"zlayer volume describe {volume}; once you need none of {content}: "
                f"zlayer volume rm {volume} --former {former.id}",
                deployment=former.volume[0],
                since=former.at,
            )


def find_stray_data(status: ClusterStatus, _now: float) -> Iterator[Finding]:
    """Yield the newest data of each volume that a restored state did not know, until an operator has used or deleted
    it."""
    names = {node.id: node.name for node in status.nodes}
    strays = [one for one in status.formers if one.why in MAY_BE_NEWER and one.node in names and not one.is_ordered]
    newest: dict[VolumeKey, tuple[int, float]] = {}
    for former in sorted(strays, key=lambda one: rank_stray(one.why, one.at)):
        rank = rank_stray(former.why, former.at)
        if newest.setdefault(former.volume, rank) == rank and not former.is_returning:
            volume, node = volume_name(former.volume), names[former.node]
            deleting = f"zlayer volume rm {volume} --former {former.id}"
            yield Problem(
                kind="stray-data",
                subject=f"{volume} on {node}",
                summary=f"{node} has other data of volume {volume}, which may be newer",
                cause="it is that of its standby"
                if former.why == STRAY_STANDBY
                else "a restored state lacks the moves and takeovers since its backup",
                command=f"check whether the service lacks data; if so, to use it: {former.command(node)}; that takes "
                f"the present data out of service. Otherwise, to delete it: {deleting}",
                deployment=former.volume[0],
                since=former.at,
            )


def find_unprotected_data(status: ClusterStatus, _now: float) -> Iterator[Finding]:
    """Yield the services with data whose file does not mention backups. The data of previews is meant to be lost."""
    lasting = {progress.deployment.name for progress in status.deployments if not progress.deployment.branch}
    for name in status.unprotected:
        if name.partition("/")[0] in lasting:
            yield _of_service(name, kind="no-backup")(
                subject=name,
                summary=f"the data of {name} is in no backup",
                command="add `backup: {}` to the service, or `backup: {schedule: never}`",
            )


def find_unmounted_databases(status: ClusterStatus, _now: float) -> Iterator[Finding]:
    """Yield the services whose containers have a database outside their volumes; with `disposable`, any data."""
    for deployment, observed in status.records.items():
        for service, views in observed.views.items():
            statuses = [view.status for view in views if view.status and view.allocation.desired != "stopped"]
            warning, fix = _describe_unmounted_data(observed.record.spec, service, statuses)
            if warning:
                name = f"{deployment}/{service}"
                yield _of_service(name, kind="no-volume")(subject=name, summary=f"{name}: {warning}", command=fix)


def _describe_unmounted_data(spec: Deployment, service: str, statuses: Sequence[AllocationStatus]) -> tuple[str, str]:
    databases = sorted(path for one in statuses for path in one.unmounted_databases)
    if lock := next((path for path in databases if path.endswith(POSTGRES_LOCK)), ""):
        return describe_unmounted(lock)
    reported = [files for one in statuses for files in one.unmounted_data if files.has_database or not spec.branch]
    if reported and service in spec.services:
        return describe_unkept(spec.name, spec.services[service], reported)
    return describe_unmounted(databases[0]) if databases else ("", "")  # from a node of an earlier release
