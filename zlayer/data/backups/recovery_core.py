"""Decides what a recovery takes of a service's backups. Restores, `status`, proofs and the schedule ask here. Pure."""

import math
from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from functools import partial

import msgspec

from zlayer.data.backups.data_core import FUTURE_S, definition_of, find_missing_volumes
from zlayer.model.cron_times import next_time
from zlayer.model.deployment import Service
from zlayer.model.storage.continuous import ContinuousRecord
from zlayer.model.storage.data import DataBackup
from zlayer.model.storage.generations import UNSTAMPED, Generation
from zlayer.model.storage.lineage_core import Lineage, Stamped
from zlayer.model.storage.moments_core import Covering, format_utc

Source = DataBackup | Covering  # a backup, or the last moment of a history


class Holdings(msgspec.Struct, frozen=True, kw_only=True):
    """What targets have of one service, by their last listings and the uploads since."""

    lineage: Lineage
    generation: Generation  # of the service's present data
    is_released: bool = False  # an operator has given up its volume, which has got no data back since
    backups: Sequence[DataBackup] = ()
    moments: Sequence[Covering] = ()  # the continuous backups of each target, ordered by history
    spec: Service | None = None  # None: it is not deployed
    leftovers: Sequence[DataBackup] = ()  # of the deployment's former services; one may be this service, renamed
    now: float

    def at_targets(self, names: Collection[str]) -> "Holdings":
        """Return only what these targets have."""
        return self.only(one for one in self.sources if one.target in names)

    def without_moments(self) -> "Holdings":
        """Return only the backups."""
        return self.only(self.backups)

    def without_backups(self) -> "Holdings":
        """Return only the moments."""
        return self.only(self.moments)

    @property
    def sources(self) -> Sequence[Source]:
        """All backups and moments."""
        return (*self.backups, *self.moments)

    def only(self, sources: Iterable[Source]) -> "Holdings":
        """Return only these backups and moments."""
        kept = list(sources)
        backups = [one for one in kept if isinstance(one, DataBackup)]
        return msgspec.structs.replace(
            self, backups=backups, moments=[one for one in kept if isinstance(one, Covering)]
        )


def list_moments(record: ContinuousRecord) -> Sequence[Covering]:
    """Return the last moment of each history."""
    return [Covering(known.target, span, None) for known in record.targets for span in known.spans]


def choose_recovery(holdings: Holdings) -> Source | None:
    """Return what a recovery takes: the data that the latest writer of the lineage stored last."""
    rank = partial(rank_source, holdings)
    # A history that another one has followed has ended, even if its cut-off node still uploads
    moments = {(one.target, one.span.service, rank(one)[0]): one for one in holdings.moments}
    sources: list[Source] = [*moments.values(), *holdings.backups]
    return max((one for one in sources if rank(one)[0] >= 0), key=rank, default=None)


def rank_source(holdings: Holdings, source: Source) -> tuple[int, bool, float]:
    """Return the key by which a recovery prefers the greatest source. Its first part is negative for other branches."""
    stored = stored_part(source)
    return holdings.lineage.depth_of(stored), stored.at <= holdings.now + FUTURE_S, stored.at


def has_present_data(holdings: Holdings) -> bool:
    """Return whether a recovery would take the data that the service has now."""
    source = choose_recovery(holdings)
    return source is not None and _is_present(source, holdings.generation) and not _is_outdated(source, holdings)


def is_due(holdings: Holdings, line: str) -> bool:
    """Return whether a recovery would miss the present data, or the last time of the schedule `line`."""
    if (source := choose_recovery(holdings)) is None or not has_present_data(holdings):
        return True
    at = stored_part(source).at
    return at > holdings.now + FUTURE_S or (next_time(line, "UTC", at) or math.inf) <= holdings.now


def is_initial(holdings: Holdings, line: str) -> bool:
    """Return `DataBackup.is_initial` for a backup that the schedule `line` starts now."""
    has_earlier = any(not _is_present(one, holdings.generation) for one in holdings.sources)
    has_earlier |= holdings.generation.parent_origin > 0  # a restored state may not list those backups yet
    began_at = holdings.generation.at
    return has_earlier and began_at - FUTURE_S <= holdings.now < (next_time(line, "UTC", began_at) or math.inf)


def find_emptied_at(holdings: Holdings) -> float:
    """Return since when the service runs without its earlier data; 0: it does not. The new data counts as the
    service's own from its first regular backup on; after the loss of a continuous backup's node, from the second."""
    generation = holdings.generation
    earlier = [one for one in holdings.sources if not _is_present(one, generation)]
    regular = Counter(one.target for one in holdings.backups if not one.is_initial and _is_present(one, generation))
    is_regular = max(regular.values(), default=0) >= (2 if holdings.is_released and holdings.moments else 1)
    # A restored state may be older than the restore that has ended this generation
    has_ended = any((stored_part(one).stamp or UNSTAMPED).generation > generation.id for one in earlier)
    return generation.at if generation.reason == "empty" and earlier and not (is_regular or has_ended) else 0.0


def choose_restore(holdings: Holdings) -> Source | None:
    """Return what a service with data gets from a restore that names no backup. The operator wants other data than the
    present one, so a backup that only protects a new generation is the last choice."""
    if find_emptied_at(holdings):
        return choose_recovery(
            holdings.only(one for one in holdings.sources if not _is_present(one, holdings.generation))
        )
    regular = holdings.only(one for one in holdings.backups if not one.is_initial)
    return choose_recovery(regular) or choose_recovery(holdings.without_moments())


def find_earlier_data(holdings: Holdings, restored: DataBackup) -> str:
    """Return the value of `--at` for the last data from before the restored data began empty; empty: there is none."""
    origin = (restored.stamp or UNSTAMPED).origin
    earlier = holdings.only(one for one in holdings.sources if (stored_part(one).stamp or UNSTAMPED).origin < origin)
    source = choose_recovery(earlier)
    return "" if source is None else source.id if isinstance(source, DataBackup) else format_utc(source.span.until)


def stored_part(source: Source) -> Stamped:
    """Return what has the source's time and stamp."""
    return source if isinstance(source, DataBackup) else source.span


def _is_present(source: Source, generation: Generation) -> bool:
    stored = stored_part(source)
    return stored.at >= generation.at if stored.stamp is None else stored.stamp.generation == generation.id


def _is_outdated(source: Source, holdings: Holdings) -> bool:
    """Return whether a backup lacks a volume that was added since, or the data has a newer one under another name."""
    if not isinstance(source, DataBackup) or (spec := holdings.spec) is None:
        return False
    if find_missing_volumes(source, spec) and source.definition != definition_of(spec):
        return True
    newer = (one for one in holdings.leftovers if source.at < one.at <= holdings.now)
    return any(_is_present(one, holdings.generation) and holdings.lineage.depth_of(one) >= 0 for one in newer)
