"""Decides from the proxy's counters whether most requests of an endpoint fail. Pure.

A streak starts with a sample in which most requests failed, and ends when most of the recent ones were answered. A
single error or a short burst is a streak, too, but no outage: that needs failures in several samples over a minute.

A few requests do not show whether the site or one page is broken, and an app may hold requests on purpose. So during a
streak, the node requests the endpoint's path itself.
"""

from typing import Literal, NamedTuple, TypeAlias

import msgspec

LEAST_SAMPLES = 3
LEAST_FAILURES = 5  # if other requests were answered meanwhile
RECENT_SHARE = 0.5  # of the minute: the samples that decide whether a streak continues
SHORT_SILENCE_S = 600.0  # a streak without requests ends after this time
LONG_SILENCE_S = 3600.0  # an outage does: a quiet site is not repaired because visitors stay away
ASK_SHARE = 0.25  # of the minute: the pause between two own requests
LEAST_ERRORS = 10  # in a minute, if the endpoint's path works: fewer are a crawler's or a monitor's

# Of an own request. `unknown`: none was sent, or its answer says nothing about what visitors get
OwnResult: TypeAlias = Literal["answered", "error", "unanswered", "unknown"]


class Counts(NamedTuple):
    """Requests by their result."""

    answered: int = 0  # with a status below 500
    errors: int = 0
    unanswered: int = 0  # given up, timed out, or still open

    @property
    def failed(self) -> int:
        """Errors and unanswered requests."""
        return self.errors + self.unanswered

    def plus(self, other: "Counts") -> "Counts":
        """Return the sums."""
        return Counts(self.answered + other.answered, self.errors + other.errors, self.unanswered + other.unanswered)

    def since(self, before: "Counts") -> "Counts":
        """Return the requests since an earlier reading. `unanswered` falls when an open request ends."""
        return Counts(*(max(0, now - then) for now, then in zip(self, before, strict=True)))


class Streak(msgspec.Struct, frozen=True):
    """A time in which most requests of an endpoint have failed. Times are Unix seconds."""

    since: float
    last_at: float  # end of the last sample in which most requests failed
    samples: int = 0  # number of such samples
    total: Counts = Counts()
    recent: tuple[tuple[float, Counts], ...] = ()
    asked_at: float = 0.0  # of the last own request
    is_confirmed: bool = False  # an own request has failed


def add_sample(streak: Streak | None, counts: Counts, begun_at: float, now: float, after_s: float) -> Streak | None:
    """Return the streak after the requests between `begun_at` and `now`. `after_s`: the length of an outage."""
    if streak is not None and now - streak.last_at > (
        LONG_SILENCE_S if is_outage(streak, after_s) else SHORT_SILENCE_S
    ):
        streak = None
    is_bad = counts.failed > counts.answered
    if not any(counts) or (streak is None and not is_bad):
        return streak
    streak = streak or Streak(begun_at, now)
    recent = (*(sample for sample in streak.recent if sample[0] > now - RECENT_SHARE * after_s), (now, counts))
    if sum(sample.failed - sample.answered for _, sample in recent) <= 0:
        return None
    last_at = now if is_bad else streak.last_at
    samples, total = streak.samples + is_bad, streak.total.plus(counts)
    return msgspec.structs.replace(streak, last_at=last_at, samples=samples, total=total, recent=recent)


def must_ask(streak: Streak, now: float, after_s: float) -> bool:
    """Return whether an own request is due."""
    return now >= max(streak.since, streak.asked_at) + ASK_SHARE * after_s


def add_own_result(streak: Streak, result: OwnResult, now: float, after_s: float) -> Streak | None:
    """Return the streak after an own request."""
    streak = msgspec.structs.replace(streak, asked_at=now)
    if result in ("error", "unanswered"):
        total = streak.total.plus(Counts(errors=1) if result == "error" else Counts(unanswered=1))
        return msgspec.structs.replace(streak, last_at=now, samples=streak.samples + 1, total=total, is_confirmed=True)
    if may_be_long_polling(streak):
        return None
    is_rare = streak.total.errors * after_s < LEAST_ERRORS * (now - streak.since)
    is_repaired = streak.is_confirmed and streak.last_at < now
    return None if result == "answered" and (is_rare or is_repaired) else streak


def is_outage(streak: Streak, after_s: float) -> bool:
    """Return whether the streak has lasted long enough, and has enough requests to judge by."""
    is_enough = streak.total.failed >= LEAST_FAILURES or not streak.total.answered
    return streak.last_at - streak.since >= after_s and streak.samples >= LEAST_SAMPLES and is_enough


def is_failing_now(streak: Streak) -> bool:
    """Return whether the last own request, or a visitor's request since then, has failed. An outage lasts without that
    while visitors stay away."""
    return streak.last_at >= streak.asked_at


def may_be_long_polling(streak: Streak) -> bool:
    """Return whether the streak depends on unanswered requests, which an app may hold on purpose."""
    return streak.total.errors <= max(streak.total.answered, streak.total.unanswered)
