"""Deadlines of leases, by the injected clock. The SQLite store saves the leases themselves."""

import asyncio
from collections.abc import Iterable

from zlayer.base.clock import Clock

_IDLE_S = 3600.0  # maximum wait without leases; a new lease ends it


class LeaseTable:
    """Deadlines of all leases. An expired lease stays in the table until the store has revoked it."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._ttls_s: dict[int, float] = {}
        self._deadlines: dict[int, float] = {}  # Unix seconds, steady
        self._waiting: asyncio.Timeout | None = None

    def start(self, leases: Iterable[tuple[int, float]]) -> None:
        """Add leases as (lease, ttl_s). Their whole time starts now."""
        now = self._clock.now()
        for lease, ttl_s in leases:
            self._ttls_s[lease] = ttl_s
            self._deadlines[lease] = now + ttl_s
        if self._waiting is not None:  # the new lease may be the first to expire
            self._waiting.reschedule(asyncio.get_running_loop().time())
            self._waiting = None

    def keep(self, lease: int) -> bool:
        """Renew a lease. Return False when it has expired, even if its keys still exist."""
        now = self._clock.now()
        if self._deadlines.get(lease, now) <= now:
            return False
        self._deadlines[lease] = now + self._ttls_s[lease]
        return True

    def postpone(self, for_s: float) -> None:
        """Let no lease expire in this time, unless it is renewed meanwhile or has expired already."""
        now = self._clock.now()
        self._deadlines |= {lease: max(at, now + for_s) for lease, at in self._deadlines.items() if at > now}

    def remove(self, lease: int) -> None:
        self._ttls_s.pop(lease, None)
        self._deadlines.pop(lease, None)

    def expired(self) -> list[int]:
        """Return expired leases, oldest first."""
        now = self._clock.now()
        return sorted(lease for lease, deadline in self._deadlines.items() if deadline <= now)

    async def wait(self) -> None:
        """Wait until a lease may have expired. For one task."""
        now = self._clock.now()
        first = min(self._deadlines.values(), default=now + _IDLE_S)
        try:
            async with asyncio.timeout(None) as self._waiting:
                await self._clock.sleep(first - now)
        except TimeoutError:  # `start` ended the sleep
            return
        finally:
            self._waiting = None
