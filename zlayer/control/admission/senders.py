"""What a deploy brings beside its file: values of secrets, its origins, and when it began. Pure."""

import zlib
from collections.abc import Collection, Iterator, Mapping, Sequence

import msgspec

from zlayer.control.changes import StoredState
from zlayer.control.secrets.insertions_core import recall_insertions
from zlayer.control.secrets.secrets import StagedSecret
from zlayer.control.secrets.variables_core import Context
from zlayer.errors import ConflictError
from zlayer.model.deployment import Deployment, Service
from zlayer.model.editions import FIRST_EDITION, INTRODUCED_IN
from zlayer.model.origins import Origins, Sender
from zlayer.model.records import DeletedRecord, DeploymentRecord, RevisionRecord
from zlayer.model.security.insertions import Insertions
from zlayer.model.security.secrets import SecretRecord
from zlayer.store import CLUSTER, Compare, Found, Operation, revision_key

_OTHER_FIELDS_BYTES = 8192  # of a revision's record
_MAX_CONSENTS = 128


class Submission(msgspec.Struct, frozen=True, kw_only=True):
    """See `DeployRequest`."""

    secrets: Sequence[StagedSecret] = ()
    origins: Origins | None = None
    began_at: float | None = None
    kept_from: str = ""
    edits: int = 0
    file: str = ""  # see `Sender`
    consents: Sequence[str] = ()  # for `RevisionRecord.consents`
    answered: Mapping[str, int] | None = None  # statuses of sites before the deploy; None: no site is judged
    overridden: tuple[str, ...] | None = None  # see `Deployment`; None: this is no deploy of a file
    reclaimed: Collection[str] = ()  # the variables that `zlayer env set` gives a value, which is then the newest
    backups: Mapping[str, str] = {}  # see `RevisionRecord`, as for the next ones
    releases: tuple[str, ...] = ()
    sqlite_releases: tuple[str, ...] = ()


class StaleSecretError(ConflictError):
    """A secret has changed since it was compared. The caller stages its values again."""


def find_revision(stored: StoredState, deployment: str, revision: int) -> Found[RevisionRecord]:
    """Return the record of a revision, or its absence."""
    return stored.find(stored.tables.revisions, *revision_key(deployment, revision))


def check_order(stored: StoredState, before: DeploymentRecord, submission: Submission) -> None:
    """Raise ConflictError if the deploy would undo one that began later, or has kept values that are outdated."""
    current = find_revision(stored, before.spec.key, before.revision).value
    if current is None or current.sender is None:
        return
    if _is_later(stored, current.sender, submission):
        why = "that deploy began after this one, which would undo it"
    elif submission.kept_from not in ("", (current.origins or Origins()).fingerprint):
        why = "that deploy has changed values or files that this one has taken from the server"
    else:
        return
    commit = f" ({current.sender.note})" if current.sender.note else ""
    raise ConflictError(
        f"{current.sender.by or 'another user'} has deployed {before.spec.name} revision {before.revision}{commit} "
        "meanwhile, so nothing was changed",
        why=why,
        fix="get the other changes with `git pull`, and repeat the command",
    )


def write_staged(stored: StoredState, secrets: Sequence[StagedSecret]) -> list[Compare | Operation]:
    """Return the guards and writes that store the secrets. Raises StaleSecretError."""
    table, parts = stored.tables.secrets, list[Compare | Operation]()
    for secret in secrets:
        found = stored.find(table, secret.after.name)
        if (found.value and msgspec.structs.replace(found.value, rolled=secret.after.rolled)) != secret.before:
            raise StaleSecretError(f"secret {secret.after.name} was changed meanwhile", fix="try again")
        parts += [table.compare(found), table.op_put(secret.after.name, secret.after), *secret.writes]
    return parts


def choose_origins(
    stored: StoredState, before: DeploymentRecord | None, spec: Deployment, asked: Origins | None
) -> Origins | None:
    """Return the origins to store; None if they do not fit. A path that keeps its former image keeps its record."""
    if asked is None:
        return None
    current = find_revision(stored, spec.key, before.revision).value if before is not None else None
    former = current.origins.paths if current is not None and current.origins is not None else {}
    mounts = {(volume.source, volume.image) for service in spec.services.values() for volume in service.volumes}
    paths = {source: path for source, path in (*former.items(), *asked.paths.items()) if (source, path.image) in mounts}
    origins = msgspec.structs.replace(asked, paths=paths, consents=())
    if origins.insertions is not None and not _fits(stored, (spec, origins)):
        origins = msgspec.structs.replace(origins, insertions=None)
    return origins if _fits(stored, (spec, origins)) else None


def read_context(
    stored: StoredState, spec: Deployment, secrets: Mapping[str, SecretRecord], submission: Submission | None = None
) -> Context:
    """Return what decides how the services of `spec` get the stored variables."""
    tables, submission = stored.tables, submission or Submission()
    record = stored.find(tables.deployments, spec.key).value
    production = stored.find(tables.deployments, spec.base.lower()).value if spec.base else None
    last = record or stored.find(tables.deleted, spec.key).value
    before = last.spec if last is not None else None
    origins, overridden = submission.origins, submission.overridden
    if record is not None and (overridden is None or submission.edits):
        current = find_revision(stored, spec.key, record.revision).value
        origins = current.origins if current is not None else None
        overridden = tuple(name for name in record.spec.overridden if name not in submission.reclaimed)
    insertions = (origins.insertions if origins is not None else None) or recall_insertions(before, secrets)
    return Context(
        production=production.spec if production is not None else None,
        before=before,
        insertions=insertions if can_insert(stored) else Insertions(),
        overridden=overridden or (),
    )


def can_insert(stored: StoredState) -> bool:
    """Return whether all nodes insert stored values into other variables."""
    edition = stored.find(stored.tables.edition, CLUSTER).value or FIRST_EDITION
    return edition.edition >= INTRODUCED_IN["Service.replaced"]


def add_consents(before: RevisionRecord | None, consents: Sequence[str]) -> tuple[str, ...]:
    """Return `RevisionRecord.consents`. Those that were not used for the longest time make room."""
    former = (one for one in (before.consents if before is not None else ()) if one not in consents)
    return (*former, *consents)[-_MAX_CONSENTS:]


def with_sources(stored: StoredState, deleted: DeletedRecord, record: DeploymentRecord) -> DeletedRecord:
    """Return the record of a deletion with what the next sender may lack. It stays, as volumes and secrets do."""
    current = find_revision(stored, record.spec.key, record.revision).value
    if current is None or current.origins is None or not (current.origins.compose_file or current.origins.paths):
        return deleted
    services = {
        name: Service(name=name, image=one.image, env=one.env, files=one.files, filled=one.filled, volumes=one.volumes)
        for name, one in record.spec.services.items()
    }
    sent = msgspec.structs.replace(record.spec, services=services)
    whole = msgspec.structs.replace(deleted, sent=sent, origins=current.origins)
    return whole if _fits(stored, whole) else deleted


def find_left_sources(stored: StoredState, deployment: str) -> tuple[Deployment | None, Origins | None]:
    """Return what `with_sources` has kept. Removing a volume ends that for its files, and removing a secret for all."""
    tables, deleted = stored.tables, stored.find(stored.tables.deleted, deployment).value
    if deleted is None or deleted.sent is None or stored.find(tables.deployments, deployment).value is not None:
        return None, None
    volumes, services = {key[1] for key in stored.cache.snapshot(tables.volumes) if key[0] == deployment}, {}
    for name, service in deleted.sent.services.items():
        if any(stored.find(tables.secrets, secret).value is None for secret in service.secret_places):
            return None, None
        mounts = tuple(one for one in service.volumes if one.name is None or one.name in volumes)
        services[name] = msgspec.structs.replace(service, volumes=mounts)
    return msgspec.structs.replace(deleted.sent, services=services), deleted.origins


def list_left_images(stored: StoredState) -> Iterator[str]:
    """Yield the digests of the images in which deleted deployments have files that git ignores."""
    for key in stored.cache.snapshot(stored.tables.deleted):
        spec, origins = find_left_sources(stored, key[0])
        if spec is not None and origins is not None:
            names = {path.image for path in origins.paths.values() if path.ignored}
            yield from (
                one.digest for service in spec.services.values() for one in service.volumes if one.image in names
            )


def _fits(stored: StoredState, value: object) -> bool:
    encoded, limit = msgspec.json.encode(value), stored.config.store.max_value_bytes - _OTHER_FIELDS_BYTES
    return len(encoded) <= limit or len(zlib.compress(encoded, 1)) <= limit


def note_unchanged(
    stored: StoredState, record: DeploymentRecord, submission: Submission, sender: Sender
) -> list[Compare | Operation]:
    """Return what records a deploy that makes no revision. It may be the revert of a commit that is still being built,
    or the first deploy with origins."""
    tables, found = stored.tables, find_revision(stored, record.spec.key, record.revision)
    if found.value is None or submission.began_at is None or _is_later(stored, found.value.sender, submission):
        return []
    origins = found.value.origins
    if submission.kept_from in ("", (origins or Origins()).fingerprint):
        origins = choose_origins(stored, record, record.spec, submission.origins) or origins
    consents = add_consents(found.value, submission.consents)
    return [
        tables.deployments.compare(stored.find(tables.deployments, record.spec.key)),
        tables.revisions.compare(found),
        tables.revisions.op_put(
            found.key, msgspec.structs.replace(found.value, origins=origins, sender=sender, consents=consents)
        ),
    ]


def _is_later(stored: StoredState, other: Sender | None, submission: Submission) -> bool:
    """A time in the future is that of a clock that was wrong, and must not block all deploys."""
    return other is not None and submission.began_at is not None and submission.began_at < other.began_at <= stored.now
