"""Chooses the data from before a failed update, and writes the commands that return to it. Pure.

The order of the commands matters: the new code stops first, since it could migrate the restored data again. The earlier
code starts last.
"""

import shlex
from collections.abc import Collection, Iterator, Mapping, Sequence
from datetime import UTC, datetime

import msgspec

from zlayer.control.replicas.deploy_order_core import find_releases
from zlayer.control.rollout.attempts_core import Attempt, list_new_code
from zlayer.data.updates.backups_core import list_data_services, list_databases
from zlayer.model.deployment import Deployment, Service
from zlayer.model.records import RevisionRecord
from zlayer.model.storage.continuous import ContinuousRecord
from zlayer.model.storage.data import DataBackup
from zlayer.model.storage.host_folders import saved_folders
from zlayer.model.storage.updates import EarlierData, WayBack

_MAX_OFFERS = 4
_FIELD = "`update: {backup: true}`"


class Stored(msgspec.Struct, frozen=True, kw_only=True):
    """The backups, the continuous backup and the past restores of one service."""

    backups: Sequence[DataBackup] = ()  # the newest first
    changes: ContinuousRecord = ContinuousRecord()
    restores: Mapping[float, str] = {}  # by the time at which it has replaced the data: the ID of a backup


class Trouble(msgspec.Struct, frozen=True, kw_only=True):
    """A deployment whose data other code has used."""

    spec: Deployment  # as it is deployed now
    base: RevisionRecord  # whose code the data should fit
    attempts: Sequence[Attempt]  # at least one, the oldest first
    runs: Sequence[str] = ()  # JOB/RUN of the attempts' runs that have not ended
    stopped: Collection[str] = ()  # the services that an operator has stopped

    @property
    def suspects(self) -> list[Service]:
        """The services and jobs that have run in the attempts."""
        return list({service.name: service for attempt in self.attempts for service in attempt.services}.values())

    @property
    def data_services(self) -> list[Service]:
        """The services whose data they may have changed."""
        return list_data_services(self.base.spec, self.suspects)

    @property
    def apps(self) -> list[str]:
        """The services whose code the attempts have changed, or were to change."""
        specs = (self.spec, *(attempt.revision.spec for attempt in self.attempts))
        changed = (service for spec in specs for service in list_new_code(self.base.spec, spec))
        return list(dict.fromkeys(service.name for service in changed if service.rtype == "service"))

    @property
    def needs_undo(self) -> bool:
        """Whether other code than that of `base` is deployed."""
        return bool(list_new_code(self.base.spec, self.spec) or list_new_code(self.spec, self.base.spec))


def plan_way_back(trouble: Trouble, stored: Mapping[str, Stored], files: Mapping[str, Sequence[str]]) -> WayBack | None:
    """Return the way back; None: there is no data to worry about, or all of it has been restored since.

    `stored`: by each of `data_services`. `files`: by service, the paths outside of volumes that its stop deletes.
    """
    trouble, last = _without_restored(trouble, stored), trouble.attempts[-1]
    if not trouble.data_services:
        return _describe_outside(trouble)
    concerned = [one for one in trouble.data_services if max(stored[one.name].restores, default=0.0) < last.at]
    if not concerned:
        return None
    found = {one.name: _choose_data(trouble.attempts[0], one.name, stored[one.name]) for one in concerned}
    data = [one for one in found.values() if one is not None]
    summary = _summarize(trouble, concerned)
    notes = list(_describe_gaps(trouble, found))
    if not data:
        return WayBack(summary=summary, notes=tuple(notes))
    stops = _list_stops(trouble, data)
    touched = {*stops, *(one.service for one in data)}
    notes += [
        f"this also deletes what {name} has written outside of volumes: {', '.join(paths)}"
        for name, paths in files.items()
        if name in touched
    ]
    return WayBack(
        summary=summary,
        data=tuple(data),
        look_first=f"{_write_restore(trouble.spec.name, data[0])} --beside",
        commands=tuple(_list_commands(trouble, data, stops, files)),
        notes=(*_offer_later_data(trouble, data, stored), *notes),
    )


def _without_restored(trouble: Trouble, stored: Mapping[str, Stored]) -> Trouble:
    """Leave out the attempts after which an operator has restored data and tried again, and those before the backup
    with which the operator has begun this way back. So all data is of one time."""
    last, restores = trouble.attempts[-1], [pair for one in stored.values() for pair in one.restores.items()]
    restored_at = max((at for at, _ in restores if at < last.at), default=0.0)
    attempts = [one for one in trouble.attempts if one.at > restored_at]
    _, chosen = max((pair for pair in restores if pair[0] >= last.at), default=(0.0, ""))
    first = next((index for index, one in enumerate(attempts) if chosen in one.revision.backups.values()), 0)
    return msgspec.structs.replace(trouble, attempts=attempts[first:])


def _choose_data(attempt: Attempt, service: str, stored: Stored) -> EarlierData | None:
    """Return the newest data from before the attempt."""
    if _has_moment(stored.changes, attempt.at):
        return EarlierData(service=service, at=attempt.at)
    # The update's own backup is sure to stay for some days
    own = [one for one in stored.backups if one.id == attempt.revision.backups.get(service)]
    complete = [one for one in stored.backups if one.made_at + one.took_s <= attempt.at]
    backup = next(iter([*own, *complete]), None)
    return None if backup is None else EarlierData(service=service, at=backup.made_at, backup=backup.id)


def _offer_later_data(trouble: Trouble, data: Sequence[EarlierData], stored: Mapping[str, Stored]) -> list[str]:
    """Only the operator knows which attempts were harmless."""
    notes = []
    for attempt in trouble.attempts[1:]:
        found = (_choose_data(attempt, one.service, stored[one.service]) for one in data)
        later = [one for one in found if one is not None and one not in data]
        if len(later) == len(data):
            choices = " and ".join(f"--at {_name_time(one)} for {one.service}" for one in later)
            notes.append(
                f"if the app worked until revision {attempt.revision.revision}, you lose fewer rows with {choices}"
            )
    if len(notes) > _MAX_OFFERS:
        notes[_MAX_OFFERS:] = [f"for the backups of later attempts: zlayer rollout history {trouble.spec.name} -o json"]
    return notes


def _list_stops(trouble: Trouble, data: Sequence[EarlierData]) -> list[str]:
    """Return the services to stop first. Between two restores, an app would write rows whose files are then lost."""
    if not trouble.needs_undo and len(data) == 1:
        return []
    return [name for name in trouble.apps if name in trouble.spec.services and name not in trouble.stopped]


def _has_moment(changes: ContinuousRecord, at: float) -> bool:
    """A restore uploads the changes that the newest history still lacks."""
    return any(
        span.since <= at
        and (at <= span.until or (target.is_active and span is target.spans[-1] and not target.problem))
        for target in changes.targets
        for span in target.spans
    )


def _list_commands(
    trouble: Trouble, data: Sequence[EarlierData], stops: Sequence[str], files: Mapping[str, Sequence[str]]
) -> Iterator[str]:
    name, base = trouble.spec.name, trouble.base
    restored = {one.service for one in data}
    for run in trouble.runs:
        yield f"zlayer job cancel {name}/{run}"
    for service in stops:
        yield f"zlayer stop {name}/{service}{_give_up(files.get(service, ()))}"
    if trouble.needs_undo:
        yield f"zlayer rollout undo {name} --to {base.revision} --yes"
    for one in data:
        options = " --overwrite-folders" if saved_folders(base.spec.services[one.service]) else ""
        if one.service not in stops:
            options += _give_up(files.get(one.service, ()))
        yield f"{_write_restore(name, one)}{options}"
    for service in trouble.apps:
        is_stopped = service in stops or service in trouble.stopped
        if is_stopped and service in base.spec.services and service not in restored:  # a restore starts its service
            yield f"zlayer start {name}/{service}"


def _write_restore(deployment: str, data: EarlierData) -> str:
    return f"zlayer restore {deployment}/{data.service} --at {_name_time(data)}"


def _name_time(data: EarlierData) -> str:
    return data.backup or datetime.fromtimestamp(data.at, UTC).isoformat(timespec="microseconds")


def _give_up(paths: Sequence[str]) -> str:
    return "".join(f" --delete-files {shlex.quote(path)}" for path in paths)


def _summarize(trouble: Trouble, concerned: Sequence[Service]) -> str:
    databases = list_databases(trouble.base.spec)
    parts = [f"the database {one.name}" if one in databases else f"the data of {one.name}" for one in concerned]
    return f"{_name_suspects(trouble)} has run, and may have changed {' and '.join(parts)}"


def _name_suspects(trouble: Trouble) -> str:
    numbers = [attempt.revision.revision for attempt in trouble.attempts]
    link = "and" if len(numbers) == 2 else "to"
    revisions = f"revision {numbers[0]}" if len(numbers) == 1 else f"revisions {numbers[0]} {link} {numbers[-1]}"
    return f"the new code of {revisions} ({', '.join(one.name for one in trouble.suspects)})"


def _describe_outside(trouble: Trouble) -> WayBack | None:
    """Only a `release` shows that a deployment without data uses a database."""
    releases = {one.service for attempt in trouble.attempts for one in find_releases(attempt.revision.spec.services)}
    if releases.isdisjoint(service.name for service in trouble.suspects):
        return None
    summary = f"{_name_suspects(trouble)} has run, and may have changed a database outside of {trouble.spec.name}"
    return WayBack(summary=summary, notes=("zlayer has no backup of that database",))


def _describe_gaps(trouble: Trouble, found: Mapping[str, EarlierData | None]) -> Iterator[str]:
    if missing := [name for name, data in found.items() if data is None]:
        yield f"{', '.join(missing)} has no backup from before that"
    has_field = any(
        one.update.backup for attempt in trouble.attempts for one in attempt.revision.spec.services.values()
    )
    if not has_field and any(data is None or data.backup for data in found.values()):
        names = [name.removesuffix("-release") for name in (one.name for one in trouble.suspects)]
        yield f"for a backup right before each update, write {_FIELD} into the service {names[0]}"
