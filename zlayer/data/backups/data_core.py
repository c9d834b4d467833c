"""Decides about backups of services' data. Pure."""

import hashlib
import itertools
import math
import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from datetime import UTC, datetime
from pathlib import PurePosixPath
from types import MappingProxyType
from typing import Literal

import msgspec

from zlayer.base.formats import FileFormat
from zlayer.control.replicas.deploy_order_core import writable_places
from zlayer.errors import InvalidError
from zlayer.model.cron_times import next_time
from zlayer.model.deployment import BackupKeep, BackupPolicy, Deployment, Service
from zlayer.model.jobs import RunRecord, runs_on_deploy
from zlayer.model.storage.data import (
    CLUSTER_REPOSITORY,
    FILE_METHODS,
    NO_TARGET,
    NOT_TESTED,
    PROOF_LABEL,
    QUERY_FAILED,
    QUERY_NOT_TRUE,
    STATE,
    UNPROVEN_S,
    BackupContent,
    DataBackup,
    DataPart,
    DataPlan,
    ExchangedVolume,
    Proof,
    RestoreRecord,
    StateDelay,
)
from zlayer.model.storage.data_summary import DataProblem
from zlayer.model.storage.deletion_core import DataCopy, decide_deletion
from zlayer.model.storage.host_folders import (
    data_folders,
    folder_key,
    folder_name,
    folder_path,
    is_system_folder,
    saved_folders,
    saved_volume_names,
)
from zlayer.model.storage.roles import treatment_of
from zlayer.model.storage.volumes import VolumeKey, has_replica, volume_name
from zlayer.model.workload import fingerprint

BACKUP_CONTENT = FileFormat(BackupContent)
_DIGITS = "0123456789abcdefghijklmnopqrstuvwxyz"
FUTURE_S = 300.0  # a backup that is dated later than now by more was made with a wrong clock
CLAIMED = "claimed"  # the label of a proof that has a claim; earlier releases wrote their server there
UNCLAIMED_S = 86400.0  # a restore or proof that another server began so long ago without a claim was interrupted
PROOF_EVERY_S = 7 * 86400.0
DAY_S = 86400.0
DAYS_OF_WEEK = 7
QUICK_RETRIES = 3  # within 15 minutes; then once an hour
QUICK_RETRY_S = 300.0
RETRY_S = 3600.0
_SILENT_NODE = re.compile(r"\bnode \S+ does not answer")  # asking the node again is cheap, so the retries stay quick
STATE_LATE_S = 600.0
LATE_SCHEDULES = 1.5  # a backup that is older than this many intervals is late


def id_at(at: float) -> str:
    """Return the ID of a backup that starts at this time: six characters that sort by time, until 2038."""
    number, text = int(at), ""
    while number:
        number, digit = divmod(number, len(_DIGITS))
        text = _DIGITS[digit] + text
    return text


def definition_of(spec: Service) -> str:
    """Return what identifies the parts of a service that decide whether its backup can be restored."""
    return fingerprint(spec)


def find_failed_dump(newest_first: Iterable[DataBackup], definition: str) -> DataBackup | None:
    """Return the last tested dump of the service as it is defined now, if that dump could not be restored."""
    for backup in newest_first:
        proof = backup.proof
        if backup.method not in FILE_METHODS and backup.definition == definition and proof is not None:
            is_excused = proof.problem.startswith((QUERY_FAILED, QUERY_NOT_TRUE, NOT_TESTED))
            return backup if proof.problem and not is_excused and proof.definition in ("", definition) else None
    return None


def why_files(newest_first: Sequence[DataBackup], definition: str) -> str:
    """Return why `method: auto` copies the files of a database; empty: it tries a dump. After a dump that could not be
    made or restored, it copies the files until the service's definition changes."""
    if (failed := find_failed_dump(newest_first, definition)) and failed.proof:
        return f"the dump {failed.id} could not be restored: {failed.proof.problem}"
    since = itertools.takewhile(lambda backup: backup.definition == definition, newest_first)
    return next((backup.note for backup in since if backup.note), "")


def find_missing_volumes(backup: DataBackup, spec: Service) -> Sequence[str]:
    """Return the service's named volumes that the backup lacks. A dump of zlayer 0.1.0 names none."""
    parts = backup.parts if backup.method in FILE_METHODS else backup.files
    names = {volume.name for volume in spec.volumes if volume.name is not None and not volume.read_only}
    return sorted(names - {part.name for part in parts}) if parts else ()


def folder_parts(backup: DataBackup, spec: Service) -> Sequence[DataPart]:
    """Return the parts that have the files of the service's host folders."""
    names = set(map(folder_name, data_folders(spec)))
    return [part for part in (backup.parts if backup.method in FILE_METHODS else backup.files) if part.name in names]


def has_only_own_folders(deployment: str, spec: Service, backup: DataBackup, deployed: Iterable[Deployment]) -> bool:
    """Return whether all data of a backup is in host folders of which no other deployment mounts a part."""
    parts = backup.parts if backup.method in FILE_METHODS else backup.files
    names = {part.name for part in parts} or saved_volume_names(spec)  # a dump of zlayer 0.1.0 names no volume
    own = [PurePosixPath(volume.host or "") for volume in saved_folders(spec)]
    services = (one for other in deployed if other.key != deployment.lower() for one in other.services.values())
    mounts = (volume for one in services if not one.copy_of for volume in one.volumes)
    others = [PurePosixPath(volume.host) for volume in mounts if volume.host and not is_system_folder(volume)]
    is_shared = any(one.is_relative_to(other) or other.is_relative_to(one) for one in own for other in others)
    return names <= set(map(folder_name, saved_folders(spec))) and not is_shared


def without_parts(backup: DataBackup, parts: Collection[DataPart]) -> DataBackup:
    """Return the backup without these parts."""
    kept, files = (tuple(part for part in listed if part not in parts) for listed in (backup.parts, backup.files))
    return msgspec.structs.replace(backup, parts=kept, files=files)


def find_missing_folders(backup: DataBackup, spec: Service) -> Sequence[str]:
    """Return the paths of the service's host folders of which the backup has no files."""
    names = {part.name for part in folder_parts(backup, spec)}
    return [volume.host or "" for volume in data_folders(spec) if folder_name(volume) not in names]


def sort_backups(backups: Iterable[DataBackup], now: float) -> Sequence[DataBackup]:
    """Return the backups, the newest first. Those with a date in the future are last: their age is not known."""
    return sorted(backups, key=lambda backup: (backup.made_at <= now + FUTURE_S, backup.made_at), reverse=True)


def is_abandoned(copy: Deployment, server: str, now: float) -> bool:
    """Return whether nothing works on a proof that no claim holds. `server`: this server."""
    if any(service.labels.get(PROOF_LABEL) in (CLAIMED, server) for service in copy.services.values()):
        return True
    return now > int(copy.name.rpartition("-")[2], len(_DIGITS)) + UNCLAIMED_S  # see `id_at`


def present_volumes(deployment: str, spec: Service, known: Iterable[VolumeKey], replica: int) -> tuple[VolumeKey, ...]:
    """Return the named volumes that a restore in place may replace: the writable ones of all replicas, or the own ones
    of `replica`. `known`: the volumes that exist. Raises InvalidError when there is none, and no such host folder."""
    lengths = {
        volume.name: 3 if volume.per_replica else 2
        for volume in spec.volumes
        if volume.name is not None and not volume.read_only
    }
    volumes = sorted(key for key in known if key[0] == deployment.lower() and lengths.get(key[1]) == len(key))
    if replica:
        volumes = [key for key in volumes if key[2:] == (str(replica),)]
    if not volumes and not any(volume.per_replica or not replica for volume in saved_folders(spec)):
        name = f"{deployment}/{spec.name}"
        raise InvalidError(
            f"the data of {name}{f'/{replica}' if replica else ''} cannot be replaced",
            why="it has no volume of its own (`per_replica`)"
            if replica
            else "it has no named volume or host folder that it may write to",
            fix=f"zlayer restore {name}{'' if replica else ' --beside'}",
        )
    return tuple(volumes)


def present_folders(
    deployment: str, spec: Service, backup: DataBackup, replica: int
) -> Mapping[VolumeKey, tuple[str, ...]]:
    """Return the host folders that a restore in place may fill, each with the end of its key in the backup. `replica`:
    only the own ones of this replica; 0: all."""
    numbers = [replica] if replica else sorted({part.replica or 1 for part in (*backup.parts, *backup.files)})
    return {
        (key := folder_key(deployment, volume, number)): (folder_name(volume), *key[2:])
        for volume in saved_folders(spec)
        for number in numbers
        if volume.per_replica or not replica
    }


def restored_volumes(
    backup: DataBackup,
    present: Sequence[VolumeKey],
    folders: Mapping[VolumeKey, tuple[str, ...]] = MappingProxyType({}),
) -> Mapping[VolumeKey, tuple[str, ...]]:
    """Return the `present` volumes and the `present_folders` for which a backup has data, each with the end of the key
    that its copy gets.

    Raises InvalidError when there is none, or when a dump could replace the data of several replicas.
    """
    name = f"{backup.deployment}/{backup.service}"
    named = {key: key[1:] for key in present} | dict(folders)
    if backup.method in FILE_METHODS:
        ends = {part.volume for part in backup.parts}
        found = {key: end for key, end in named.items() if end in ends}
        if not found:
            wanted = (*map(volume_name, present), *map(folder_path, folders))
            raise InvalidError(
                f"backup {backup.id} has no files of {', '.join(wanted)}",
                why=f"it has those of {', '.join('/'.join(end) for end in sorted(ends))}",
                fix=f"choose another one: zlayer backup ls {name}",
            )
        return found
    replicas = sorted({int(key[2]) for key in named if has_replica(key)})
    if len(replicas) > 1:
        raise InvalidError(
            f"backup {backup.id} has the dump of one database, and each replica of {name} has its own",
            why=f"there are volumes of the replicas {', '.join(map(str, replicas))}",
            fix=f"name the replica that gets the data: zlayer restore {name}/{replicas[0]}",
        )
    return {key: (end[0], "1") if has_replica(key) else end for key, end in named.items()}


def choose_database(name: str, databases: Sequence[str], table: str) -> tuple[str, str]:
    """Return the database and the rest of `[DATABASE/][SCHEMA.]TABLE`. `databases`: those of the service `name` that
    have tables. Raises InvalidError."""
    database, _, rest = table.rpartition("/")
    copies = {f"{one}_restored" for one in databases}  # of earlier restores of tables
    found = [one for one in databases if one == database or not (database or one in copies)]
    if len(found) == 1 and rest:
        return found[0], rest
    if not databases:
        why, fix = "this works only for PostgreSQL's tables", f"zlayer restore {name} --beside"
    else:
        why, fix = f"these databases have tables: {', '.join(databases)}", "write DATABASE/TABLE"
    raise InvalidError(f"the table {table} cannot be restored alone", why=why, fix=fix)


def find_later_releases(
    deployment: Deployment, service: str, backup: DataBackup, runs: Iterable[RunRecord]
) -> tuple[str, ...]:
    """Return the `release` jobs that have run since the backup, and may have migrated the service's data: for a dump,
    all of the deployment, since a URL that was written by hand shows no dependency."""
    ran = _name_later_runs(deployment, backup, runs)
    own = writable_places(deployment.services[service]) if service in deployment.services else frozenset()
    return tuple(
        f"{deployment.name}/{name}"
        for name, job in deployment.services.items()
        if name in ran and name.endswith("-release") and job.rtype == "job"
        if backup.method not in FILE_METHODS
        or own & writable_places(job)
        or any(one.service == service for one in job.depends)
    )


def find_later_jobs(
    deployment: Deployment, restored: Iterable[VolumeKey], backup: DataBackup, runs: Iterable[RunRecord]
) -> tuple[str, ...]:
    """Return the jobs of deploys that may have written to these volumes and host folders since the backup."""
    ran, names = _name_later_runs(deployment, backup, runs), {key[1] for key in restored}
    return tuple(
        f"{deployment.name}/{name}"
        for name, job in deployment.services.items()
        if name in ran and runs_on_deploy(job)
        if names & {one.name or folder_key(deployment.name, one, 1)[1] for one in job.volumes if not one.read_only}
    )


def _name_later_runs(deployment: Deployment, backup: DataBackup, runs: Iterable[RunRecord]) -> set[str]:
    return {
        run.service
        for run in runs
        if run.deployment.lower() == deployment.key and run.code is not None and (run.ended_at or 0.0) > backup.made_at
    }


def restore_record(exchanges: Sequence[ExchangedVolume], backup: str, at: float) -> RestoreRecord:
    """Return the record of a restore in place."""
    first, *others = exchanges
    return RestoreRecord(
        volume=first.volume,
        kept=first.kept,
        node=first.node,
        restored_id=first.restored_id,
        others=tuple(others),
        backup=backup,
        at=at,
    )


def cron_line(policy: BackupPolicy, deployment: str, service: str) -> str:
    """Return the schedule as a cron line in UTC; empty: never. The name decides the minute, so that backups of many
    services are spread."""
    digest = int.from_bytes(hashlib.sha256(f"{deployment.lower()}/{service}".encode()).digest()[:4])
    minute, hour, weekday = digest % 60, 1 + digest // 60 % 4, digest // 240 % 7
    match policy.schedule:
        case "never":
            return ""
        case "hourly":
            return f"{minute} * * * *"
        case "daily":
            return f"{minute} {hour} * * *"
        case "weekly":
            return f"{minute} {hour} * * {weekday}"
        case line:
            return line


def new_plan(line: str, now: float) -> DataPlan:
    """Return the plan of a schedule that starts now."""
    times = [next_time(line, "UTC", now) or now + DAY_S]
    while len(times) <= DAYS_OF_WEEK:  # a schedule may leave out some days
        times.append(next_time(line, "UTC", times[-1]) or times[-1] + DAY_S)
    interval_s = max(later - earlier for earlier, later in itertools.pairwise(times))
    return DataPlan(line=line, since=now, interval_s=interval_s)


def next_attempt(plan: DataPlan, *, target_changed_at: float, now: float) -> float:
    """Return when the next backup is due. The first one is due at once, and a failed one after a change of a target."""
    if plan.failures:
        pause_s = QUICK_RETRY_S if plan.failures < QUICK_RETRIES or _SILENT_NODE.search(plan.problem) else RETRY_S
        failed_at = min(plan.started_at, now)
        # The other targets get their backups on time
        retry_at = min(failed_at + pause_s, (plan.line and next_time(plan.line, "UTC", failed_at)) or math.inf)
        return now if target_changed_at > plan.started_at else retry_at
    if not plan.good_at:
        return now
    good_at = min(plan.good_at, now)  # later: the clock was set back
    return next_time(plan.line, "UTC", good_at) or good_at + plan.interval_s


def note_result(plan: DataPlan, started_at: float, problem: str, now: float) -> DataPlan:
    """Return the plan after an attempt; empty `problem`: the backup is good."""
    if not problem:
        return msgspec.structs.replace(
            plan, started_at=started_at, good_at=started_at, failures=0, failed_since=0.0, problem=""
        )
    return msgspec.structs.replace(
        plan,
        started_at=now,  # a backup that failed after an hour is not tried again at once
        failures=plan.failures + 1,
        failed_since=plan.failed_since or now,
        problem=problem,
    )


def is_proof_due(plan: DataPlan, policy: BackupPolicy, now: float, definition: str = "") -> bool:
    """Return whether to restore the newest backup as a test. `definition`: that of the service."""
    match policy.proof.every:
        case "backup":
            return True
        case "weekly":
            is_changed = definition != plan.tested_definition
            return (
                now >= min(plan.tested_at, now) + PROOF_EVERY_S
                or bool(plan.proof_problem or plan.put_off)
                or is_changed
            )
        case "never":
            return False


def note_proof(plan: DataPlan, proof: Proof) -> DataPlan:
    """Return the plan after a proof. The last result stays if the proof could not run."""
    if proof.is_put_off:
        return msgspec.structs.replace(plan, put_off=proof.problem)
    proven_at = plan.proven_at if proof.problem else proof.at
    return msgspec.structs.replace(
        plan,
        tested_at=proof.at,
        proven_at=proven_at,
        proof_problem=proof.problem,
        put_off="",
        tested_definition=proof.definition,
        is_healthy=proof.is_healthy,
    )


def find_data_problems(plans: Mapping[tuple[str, ...], DataPlan], now: float) -> tuple[DataProblem, ...]:
    """Return the problems that an operator must solve. `plans`: by deployment and service."""
    return tuple(
        problem
        for (deployment, service), plan in sorted(plans.items())
        if (problem := _find_problem(deployment, service, plan, now)) is not None
    )


def find_state_delay(delays: Mapping[str, StateDelay], now: float) -> tuple[DataProblem, ...]:
    """Return a problem if a changed state has been on its way to a target for too long. `delays`: by target."""
    late = {target: delay for target, delay in sorted(delays.items()) if now >= delay.since + STATE_LATE_S}
    if not late:
        return ()
    since = min(delay.since for delay in late.values())
    cause = next(filter(None, (delay.problem for delay in late.values())), "")
    cause = cause or "the upload still runs, or waits for the lock of a killed restic, which ends after 30 minutes"
    problem = DataProblem(
        deployment=CLUSTER_REPOSITORY,
        service=STATE,
        kind="late",
        since=since + STATE_LATE_S,
        message=f"its last changes have not reached {', '.join(late)}, so a recovery would get older secrets and "
        f"deployments: {cause}",
        fix="zlayer backup create",
    )
    return (problem,)


def _find_problem(deployment: str, service: str, plan: DataPlan, now: float) -> DataProblem | None:
    late_at = (plan.good_at or plan.since) + LATE_SCHEDULES * plan.interval_s
    kind: Literal["failed", "late", "unproven"] = "failed"
    fix = "zlayer backup create" + (f" {deployment}/{service}" if deployment != CLUSTER_REPOSITORY else "")
    if plan.failures >= QUICK_RETRIES:
        since, message = plan.failed_since, plan.problem
        fix = "zlayer backup target add NAME ADDRESS" if NO_TARGET in message else fix
    elif now > late_at:
        kind, since, message = "late", late_at, plan.problem or "the last backup is older than its schedule allows"
    elif plan.proof_problem or ((plan.proven_at or plan.put_off) and now > plan.proven_at + UNPROVEN_S):
        kind, since, fix = "unproven", plan.tested_at or plan.since, f"zlayer backup verify {deployment}/{service}"
        message = plan.proof_problem or plan.put_off or "no backup was restored as a test for two weeks"
    else:
        return None
    return DataProblem(
        deployment=deployment,
        service=service,
        kind=kind,
        since=since,
        message=message,
        fix=fix,
    )


def expired_backups(backups: Sequence[DataBackup], keep: BackupKeep, now: float) -> Sequence[DataBackup]:
    """Return the backups of one service to remove. The newest one, the newest proven one, and all of the last 24
    hours are never removed, nor one from before a recent update. The last backup of a volume that the service no longer
    mounts stays for the longest period of `keep`: no later backup replaces it, but the service's other data in it must
    expire some day."""
    newest_first = sort_backups(backups, now)
    proven = [backup for backup in newest_first if backup.proof is not None and not backup.proof.problem]
    healthy = [backup for backup in proven if backup.proof is not None and backup.proof.is_healthy]
    newest = {backup.id for backup in (*newest_first[:1], *proven[:1], *healthy[:1])}
    kept = {backup.id for backup in newest_first if backup.made_at > now - DAY_S or backup.is_kept(now)}
    for count, period in ((keep.daily, "%Y-%j"), (keep.weekly, "%G-%V"), (keep.monthly, "%Y-%m")):
        kept |= _newest_of_periods(newest_first, count, period)
    longest_s = max(keep.daily, 7 * keep.weekly, 31 * keep.monthly) * DAY_S
    kept |= _newest_of_volumes(backup for backup in newest_first if backup.made_at > now - longest_s)
    copies = [
        DataCopy(kind="backup", is_only_copy=one.id in newest, is_superseded=one.id not in kept) for one in newest_first
    ]
    return [backup for backup, copy in zip(newest_first, copies, strict=True) if decide_deletion(copy) == "delete"]


def _newest_of_volumes(newest_first: Iterable[DataBackup]) -> set[str]:
    """Return the IDs of the newest backup of each volume and bind mount."""
    newest: dict[tuple[str, ...], str] = {}
    for backup in newest_first:
        for part in backup.parts if backup.method in FILE_METHODS else backup.files:
            newest.setdefault(part.volume, backup.id)
    return set(newest.values())


def _newest_of_periods(newest_first: Iterable[DataBackup], count: int, period: str) -> set[str]:
    """Return the IDs of the newest backup in each of the last `count` periods that have one. `period`: a format of
    strftime(3) that differs between two periods."""
    newest: dict[str, str] = {}
    for backup in newest_first:
        newest.setdefault(datetime.fromtimestamp(backup.made_at, UTC).strftime(period), backup.id)
    return set(list(newest.values())[:count])


def backup_policies(deployment: Deployment, default: BackupPolicy | None) -> Mapping[str, BackupPolicy]:
    """Return how to back up each service. `default`: for services that keep data and do not mention backups."""
    policies = {name: service.backup for name, service in deployment.services.items() if service.backup is not None}
    if default is not None:
        policies |= dict.fromkeys(unprotected_services(deployment), default)
    return policies


def unprotected_services(deployment: Deployment) -> Sequence[str]:
    """Return the services that keep data in a named volume or host folder, and whose file does not mention backups.
    A job or cron counts if no other service stands for one of its named volumes."""
    services = deployment.services.values()
    names = [one.name for one in services if one.rtype == "service" and one.backup is None and saved_volume_names(one)]
    covered = {name for one in services if one.rtype == "service" or one.backup for name in saved_volume_names(one)}
    if not treatment_of(deployment).is_backed_up:
        return names
    for job in services:
        if uncovered := {volume.name for volume in job.volumes if volume.name and not volume.read_only} - covered:
            names.append(job.name)
            covered |= uncovered
    return names
