"""Decides which repository is polled next. Pure.

GitHub recommends at most 15 reads a second for a repository, and GitLab allows 600 operations by ssh a minute for each
user and project. A whole cluster stays far below both.
"""

from collections.abc import Collection

import msgspec

EVERY_S = 10.0
GAP_S = 1.0  # between any two polls
MAX_BACKOFF_S = 300.0


class _Polled(msgspec.Struct):
    due_at: float
    failures: int = 0
    failing_since: float = 0.0
    is_open: bool = False


class PollSchedule:
    """The times of the polls. A new leader starts without any."""

    def __init__(self) -> None:
        self._repos: dict[str, _Polled] = {}
        self._last_at = float("-inf")

    def take_due(self, repos: Collection[str], now: float) -> str | None:
        """Return the one of these repositories that is polled now. Call `note_end` afterwards."""
        self._repos = {key: one for key, one in self._repos.items() if key in repos or one.is_open}
        for key in repos:
            self._repos.setdefault(key, _Polled(now))
        due_at = self.find_next()
        if due_at is None or due_at > now:
            return None
        key = min((key for key, one in self._repos.items() if not one.is_open), key=lambda key: self._repos[key].due_at)
        self._repos[key].is_open = True
        self._repos[key].due_at = now + EVERY_S
        self._last_at = now
        return key

    def find_next(self) -> float | None:
        """Return when the next poll is due; None: none is."""
        first = min((one.due_at for one in self._repos.values() if not one.is_open), default=None)
        return None if first is None else max(first, self._last_at + GAP_S)

    def note_end(self, repo: str, now: float, *, has_failed: bool) -> float:
        """Return since when the repository's polls fail."""
        polled = self._repos[repo]
        polled.is_open = False
        polled.failures = polled.failures + 1 if has_failed else 0
        if polled.failures == 1:
            polled.failing_since = now
        if has_failed:
            polled.due_at = now + min(EVERY_S * 2 ** min(polled.failures - 1, 16), MAX_BACKOFF_S)
        return polled.failing_since
