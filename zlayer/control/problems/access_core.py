"""Finds credentials for the API that will soon stop working. Pure."""

from collections.abc import Iterable, Iterator

from zlayer.base.units import format_days
from zlayer.control.problems.kinds_core import Problem
from zlayer.model.security.access import ApiKeyRecord
from zlayer.model.security.certificate_records import AuthorityRecord

DAY_S = 86400.0
KEY_WARNING_S = 14 * DAY_S
SHORT_KEY_S = 28 * DAY_S  # a key for less time is meant to end
AUTHORITY_WARNING_S = 60 * DAY_S


def find_ending_keys(keys: Iterable[ApiKeyRecord], now: float) -> Iterator[Problem]:
    """Yield the keys that expire soon, and have no successor of their name."""
    newest = {key.name: key for key in sorted(keys, key=lambda key: key.made_at)}
    for key in newest.values():
        if 0 < key.expires_at - now <= KEY_WARNING_S and key.expires_at - key.made_at >= SHORT_KEY_S:
            name = key.name.removeprefix("ctx ")
            renewal = f"zlayer ctx invite {name}" if name != key.name else "zlayer access key create"
            yield Problem(
                kind="key",
                subject=key.id,
                summary=f"the key {key.name!r} expires in {format_days(key.expires_at - now)}",
                command=f"{renewal}; if it is not in use: zlayer access key rm {key.id}",
            )


def find_ending_authority(authority: AuthorityRecord, now: float) -> Iterator[Problem]:
    """Yield the end of a former CA, for a cluster with CI jobs: unlike a context, a job cannot store the next CA."""
    left_s = min((former.until - now for former in authority.earlier if former.until > now), default=0.0)
    if 0 < left_s <= AUTHORITY_WARNING_S:
        yield Problem(
            kind="key",
            subject="former CA",
            severity="notice",
            summary=f"CI jobs that know only the former CA stop working in {format_days(left_s)}",
            command="repeat `zlayer access trust add`, and store the ZLAYER_SERVER that it prints",
        )
