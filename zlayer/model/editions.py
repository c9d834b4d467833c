"""Which versions of zlayer can work in one cluster. Pure.

An *edition* is a set of record and message fields. A release that adds fields which no node may ignore starts the next
edition. Each version knows a range of editions, which each node reports, and the cluster uses one of them. Fields of a
later edition are not written before every node knows it; then the leader raises the cluster's edition, which never
decreases. So a release works together with the one before and the one after it, and a node can be downgraded until the
last node was upgraded.

To add a field to a record, an order or a report: give it a default. If ignoring it would be wrong, also add the field
to `INTRODUCED_IN`, and raise `KNOWN.newest` once per release. A field of a service has its edition in its row
(fields/rows.py). `KNOWN.oldest` is at most the newest edition of the previous release.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from types import MappingProxyType

import msgspec

from zlayer.model.fields.row import default_of
from zlayer.model.fields.rows import ROWS

FIRST = 1  # edition of a cluster without an EditionRecord


class Editions(msgspec.Struct, frozen=True):
    """The range of editions that a version of zlayer can write and read."""

    oldest: int = FIRST
    newest: int = FIRST


KNOWN = Editions(oldest=1, newest=8)
INTRODUCED_IN: Mapping[str, int] = MappingProxyType(  # field, or a whole record → its first edition
    {
        **{
            f"{record}.{name}": row.edition
            for record, rows in ROWS.items()
            for name, row in rows.items()
            if row.edition > FIRST
        },
        "PauseRecord.maintenance": 2,
        "PerNodeScale": 2,
        "RunRecord.command": 2,
        "ProviderRecord.client_id": 2,  # older nodes accept the tokens of people whose role was taken away
        "NoticeTarget.address": 2,
        "Deployment.base": 3,
        "Deployment.environment": 3,
        "Deployment.generated": 3,
        "Deployment.previews": 3,
        "Deployment.branch": 3,
        "Deployment.data_from": 3,
        "VolumeRecord.seed": 3,
        "DeploymentRecord.unset_passwords": 3,
        "DeploymentRecord.unset_logins": 4,
        "StandbyRecord.switchover": 4,
        "Deployment.variables": 6,
        "SecretRecord.variable": 6,
        "StandbyRecord.mark": 6,  # an older leader would never end the hold of a database
        "Origins.guesses": 7,
        "Origins.guards_databases": 7,
        "Origins.stated_ports": 7,
        "Origins.own_mounts": 7,
        "Deployment.reaches": 7,
        "Deployment.overridden": 7,
        "StoredVariable.reach": 7,
        "StoredVariable.former": 7,
    }
)


class EditionRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`cluster/edition`: the edition that may be written. The leader raises it and never lowers it."""

    edition: int
    release: str = ""  # the version of zlayer that raised it; a node that is too old needs at least this one
    since: float = 0.0  # Unix seconds


FIRST_EDITION = EditionRecord(edition=FIRST)


def newest_common_edition(nodes: Iterable[Editions]) -> int:
    """Return the newest edition that all nodes know."""
    return min((editions.newest for editions in nodes), default=FIRST)


def find_edition_conflict(known: Editions, cluster: EditionRecord) -> str:
    """Return why a version cannot work in a cluster, and what to install instead. Empty: it can."""
    if cluster.edition > known.newest:
        release = f"zlayer {cluster.release}" if cluster.release else "the release of the others"
        return f"this node's zlayer is too old for the cluster: install {release} on it"
    if cluster.edition < known.oldest:
        return "this node's zlayer is too new for the cluster: install the release after that of the others on it"
    return ""


def newer_fields(value: object, edition: int, began: Mapping[str, int] = INTRODUCED_IN) -> tuple[str, ...]:
    """Return the names of fields in `value`, at any depth, that are newer than `edition` and differ from their default.
    Does nothing when no such fields exist."""
    late = frozenset(name for name, first in began.items() if first > edition)
    return tuple(sorted(set(_find_newer_fields(value, late)))) if late else ()


def _find_newer_fields(value: object, late: Collection[str]) -> Iterator[str]:
    if isinstance(value, msgspec.Struct):
        if type(value).__name__ in late:
            yield type(value).__name__
        for field in msgspec.structs.fields(value):
            field_value, name = getattr(value, field.name), f"{type(value).__name__}.{field.name}"
            if name not in late:
                yield from _find_newer_fields(field_value, late)
            elif field_value != default_of(field):
                yield name
    elif isinstance(value, Mapping):
        yield from (name for item in value.values() for name in _find_newer_fields(item, late))
    elif isinstance(value, tuple | list | frozenset):
        yield from (name for item in value for name in _find_newer_fields(item, late))
