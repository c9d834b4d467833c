"""Applies `model/fencing_core.py` to the replicas of this node.

All singletons share the fence that the servers' answers keep open. While the servers are silent, each database with a
standby has a further fence, which its standby keeps open. Contact is proved by write-ahead log: the node notes the end
of the log, appends a record, and later finds that the standby has flushed more. So each contact advances the standby's
position, which is what the leader watches before a takeover.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import NamedTuple

import msgspec

from zlayer.config import NodeLimits
from zlayer.errors import ZlayerError
from zlayer.model.deployment import Service
from zlayer.model.fencing_core import FENCING_EDITION, find_deadlines, has_streaming_standby, is_fenced_on
from zlayer.model.ids import AllocationId
from zlayer.model.node import NodeRecord
from zlayer.model.storage.replication_slots import STANDBY_SENDER, psql_command
from zlayer.node.agent.fence import Fence

log = logging.getLogger(__name__)

# Prints the end of the log and the standby's position. The transaction's commit record then follows that end.
CONTACT_COMMAND = psql_command(f"""\
set synchronous_commit = local;
select pg_current_wal_insert_lsn() - '0/0', coalesce((select flush_lsn - '0/0' from {STANDBY_SENDER}), 0),
    txid_current();
""")  # noqa: S608 - constants
ASKS_PER_FENCE = 18  # how often a database is asked within `Deadlines.stop_s`


class Running(NamedTuple):
    """A replica with a process."""

    id: AllocationId
    service: Service
    pid: int


class NodeFence:
    """The fences of one node."""

    def __init__(
        self,
        node: NodeRecord,
        folder: Path,
        limits: NodeLimits,
        open_fence: Callable[[Path], Fence],
        list_running: Callable[[], Sequence[Running]],
    ) -> None:
        """`folder` outlives this process, but not a reboot."""
        self.node = node  # decides what is fenced; the stored record never promises more
        self.servers = open_fence(folder / "fence.json")
        self._folder = folder
        self._deadlines = find_deadlines(limits)
        self._open_fence = open_fence
        self._list_running = list_running
        self._standbys: dict[tuple[AllocationId, int], Fence] = {}  # by allocation and pid
        self._log_ends: dict[tuple[AllocationId, int], deque[tuple[int, float]]] = {}  # with the time of each
        self._edition_mark = folder / "fence-counts-standbys"
        self._counts_standbys = self._edition_mark.exists()
        self._guarding = asyncio.Lock()
        self._registering = asyncio.Lock()
        self.is_recorded_as: bool | None = None  # `is_fenced` of the stored record; None: not known
        self.ask_interval_s = self._deadlines.stop_s / ASKS_PER_FENCE

    def adopt(self) -> None:
        """Continue the fences of the previous process. If a server's previous process fenced nothing, no leader has
        relied on it, and its singletons get the full time."""
        fenced = self._list_fenced()
        if fenced and self.node.role == "server" and not self.servers.has_processes and not self._list_files():
            self.servers.record_answer(self.servers.now())
        self._follow_databases(fenced)
        for path in self._list_files() - {fence.path for fence in self._standbys.values()}:
            self._open_fence(path).remove()

    def note_edition(self, edition: int) -> None:
        """Count contact with standbys once every possible leader knows that rule. Raises OSError."""
        if (edition >= FENCING_EDITION) != self._counts_standbys:
            self._folder.mkdir(parents=True, exist_ok=True)
            if self._counts_standbys:  # an older state was restored
                self._edition_mark.unlink(missing_ok=True)
            else:
                self._edition_mark.touch()
            self._counts_standbys = not self._counts_standbys

    async def register(self, write: Callable[[NodeRecord], Awaitable[None]], *, is_fenced: bool) -> None:
        """Store the node's record. Fencing starts before the write, and ends after it. Raises as `write`."""
        async with self._registering:
            record, self.is_recorded_as = msgspec.structs.replace(self.node, is_fenced=is_fenced), None
            if is_fenced:
                self.node = record
                await self.guard()
            await write(record)
            self.node, self.is_recorded_as = record, is_fenced

    def is_closed(self, service: Service, allocation: AllocationId | None = None) -> bool:
        """Return whether a replica must not run now."""
        if not (self.servers.is_closed and is_fenced_on(self.node, service)):
            return False
        return all(fence.is_closed for (owner, _), fence in self._standbys.items() if owner == allocation)

    async def guard(self) -> None:
        """Report fences that have closed, and give each process to the watcher of its latest fence. Raises OSError."""
        async with self._guarding:
            fenced = self._list_fenced()
            self._follow_databases(fenced)
            pids: dict[Fence, list[int]] = {fence: [] for fence in (self.servers, *self._standbys.values())}
            for replica in fenced:
                own = self._standbys.get((replica.id, replica.pid), self.servers)
                pids[own if own.silent_s < self.servers.silent_s else self.servers].append(replica.pid)
            for fence in pids:
                fence.report_change()
            # A process enters its new list before it leaves the old one
            for fence in sorted(pids, key=lambda fence: fence.silent_s):
                if pids[fence] or fence.has_processes:
                    await asyncio.to_thread(fence.guard, pids[fence])

    async def ask_standbys(self, run: Callable[[AllocationId, tuple[str, ...]], Awaitable[str]]) -> None:
        """While the servers are silent, check which databases reach their standbys. Call it every `ask_interval_s`.
        `run` returns the output of a command in a replica."""
        if not self._counts_standbys or self.servers.silent_s < self._deadlines.ask_standby_s:
            return

        async def ask(key: tuple[AllocationId, int], fence: Fence, ends: deque[tuple[int, float]]) -> None:
            asked_at = fence.now()
            try:
                async with asyncio.timeout(self._deadlines.ask_standby_s):
                    end, flushed, _ = map(int, (await run(key[0], CONTACT_COMMAND)).split("|"))
            except (ZlayerError, TimeoutError, ValueError) as exc:
                log.warning("contact with the standby not known", extra={"allocation": key[0], "why": str(exc)})
                return
            while ends and flushed > ends[0][0]:
                fence.record_answer(ends.popleft()[1] - self._deadlines.standby_age_s)
            ends.append((end, asked_at))

        await asyncio.gather(*(ask(key, fence, self._log_ends[key]) for key, fence in self._standbys.items()))

    def _list_fenced(self) -> list[Running]:
        return [replica for replica in self._list_running() if is_fenced_on(self.node, replica.service)]

    def _list_files(self) -> set[Path]:
        return set(self._folder.glob("fence-*.json"))

    def _follow_databases(self, fenced: Sequence[Running]) -> None:
        keys = {(replica.id, replica.pid) for replica in fenced if has_streaming_standby(replica.service)}
        for key in self._standbys.keys() - keys:
            del self._log_ends[key]
            self._standbys.pop(key).remove()
        for key in keys - self._standbys.keys():
            self._standbys[key] = self._open_fence(self._folder / f"fence-{key[1]}.json")
            self._log_ends[key] = deque(maxlen=ASKS_PER_FENCE)
