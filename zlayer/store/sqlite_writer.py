"""The writer thread: runs queued jobs in groups, each in one SQLite transaction, and reports results after COMMIT.

While a commit waits for the disk, further jobs queue up and share the next commit: one fsync for all of them.
"""

import asyncio
import copy
import logging
import queue
import threading
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Generic, TypeVar

import apsw

from zlayer.base.spare_space import SpareSpace
from zlayer.config import StoreLimits
from zlayer.errors import StoreUnavailableError, ZlayerError
from zlayer.store.metrics import COMMITS, TRANSACTIONS
from zlayer.store.protocol import Revision, WatchBatch
from zlayer.store.sqlite_file import closed_error, unavailable_error
from zlayer.store.sqlite_transactions import SqliteTransactions

log = logging.getLogger(__name__)

T = TypeVar("T")

_GROUP_JOBS = 256  # limits how long the first job of a group waits


class _Job(Generic[T]):
    """A caller's function, and the future that gets its result."""

    __slots__ = ("abandoned", "future", "on_commit", "run")

    def __init__(
        self, run: Callable[[SqliteTransactions], T], on_commit: Callable[[T], None], future: asyncio.Future[T]
    ) -> None:
        self.run = run
        self.on_commit = on_commit
        self.future = future
        # set by the event loop, read by the writer, which skips jobs whose callers were cancelled
        self.abandoned = False


_Outcome = tuple[_Job[Any], Any, Exception | None]


class Writer:
    """Owns the thread. Only that thread uses the connection until `close` has returned."""

    def __init__(
        self,
        path: Path,
        ledger: SqliteTransactions,
        limits: StoreLimits,
        publish: Callable[[Sequence[WatchBatch]], None],
        note_full: Callable[[], None] = lambda: None,
    ) -> None:
        """`publish` is called in the event loop with each group's changes, before the callers get their results;
        `note_full` when a group has failed for a full disk."""
        self._note_full = note_full
        self._spare = SpareSpace(path.parent)
        self._path = path
        self._ledger = ledger
        self._limits = limits
        self._publish = publish
        self._loop = asyncio.get_running_loop()
        self._places = asyncio.Semaphore(limits.max_queued_txns)
        self._jobs: queue.SimpleQueue[_Job[Any] | None] = queue.SimpleQueue()  # bounded by `_places`
        self._closed = False
        self._thread = threading.Thread(target=self._work, name="store-writer", daemon=True)
        self._thread.start()

    async def submit(
        self, run: Callable[[SqliteTransactions], T], on_commit: Callable[[T], None] = lambda _: None
    ) -> T:
        """Run a job in the thread, and return when its changes are on the disk.

        `on_commit` is then called even if the caller was cancelled. Raises the job's error, or StoreUnavailableError.
        """
        job: _Job[T] = _Job(run, on_commit, self._loop.create_future())
        try:
            async with asyncio.timeout(self._limits.call_timeout_s), self._places:
                if self._closed:
                    raise closed_error(self._path)
                self._jobs.put(job)
                return await job.future
        except TimeoutError:
            raise StoreUnavailableError(
                "the store did not confirm a write",
                where=str(self._path),
                why=f"no answer within {self._limits.call_timeout_s:g} s; it may still be written",
                fix="check whether the change was made before you repeat it, and check the load of the machine's disk",
            ) from None
        finally:
            job.abandoned = True

    async def close(self) -> None:
        """Refuse new jobs, finish queued ones, and end the thread."""
        if not self._closed:
            self._closed = True
            self._jobs.put(None)
        await asyncio.to_thread(self._thread.join)

    # -- in the thread -------------------------------------------------------------------------------------------------

    def _work(self) -> None:
        broken = False
        while (group := self._next_group()) is not None:
            try:
                if broken:
                    self._ledger.reopen()
                broken = False
                outcomes, batches = self._run_with_spare(group)
            except Exception as exc:  # noqa: BLE001  # the thread must continue; each caller gets the error
                broken = not self._recover()
                batches = []
                if isinstance(exc, apsw.FullError):
                    self._loop.call_soon_threadsafe(self._note_full)
                error = (
                    exc
                    if isinstance(exc, ZlayerError)
                    else unavailable_error("cannot write to the store", self._path, exc)
                )
                outcomes = [(job, None, copy.copy(error)) for job in group]  # one exception object per caller
                log.warning("store group failed", extra={"jobs": len(group), "error": str(error)})
            self._loop.call_soon_threadsafe(self._answer, outcomes, batches)
            if not broken:
                broken = not self._compact()

    def _next_group(self) -> list[_Job[Any]] | None:
        """Wait for a job, and return it with the other queued jobs. None: the writer has to end."""
        job = self._jobs.get()
        if job is None:
            return None
        group = [job]
        while len(group) < _GROUP_JOBS:
            try:
                job = self._jobs.get_nowait()
            except queue.Empty:
                break
            if job is None:
                self._jobs.put(None)  # no job follows it, because `submit` already refuses new ones
                break
            group.append(job)
        return group

    def _run_with_spare(self, group: list[_Job[Any]]) -> tuple[list[_Outcome], list[WatchBatch]]:
        """On a full disk, repeat the group: first in the space that the log has, then with the node's spare space."""
        failures = 0
        while True:
            try:
                return self._run_group(group)
            except apsw.FullError:
                self._ledger.roll_back()
                if failures and not self._spare.give_up(failures - 1):
                    raise
                self._ledger.rewind_log()
                failures += 1

    def _run_group(self, group: list[_Job[Any]]) -> tuple[list[_Outcome], list[WatchBatch]]:
        """Run each job within its own savepoint. An apsw.Error undoes the whole group."""
        outcomes: list[_Outcome] = []
        with COMMITS.time():
            self._ledger.begin()
            for job in group:
                if job.abandoned:
                    continue
                self._ledger.begin_job()
                try:
                    result = job.run(self._ledger)
                except apsw.Error:
                    raise
                except Exception as exc:  # noqa: BLE001  # the caller gets the error, the other jobs continue
                    self._ledger.undo_job()
                    outcomes.append((job, None, exc))
                else:
                    self._ledger.end_job()
                    outcomes.append((job, result, None))
            batches = self._ledger.commit()
        TRANSACTIONS.inc(len(outcomes))
        return outcomes, batches

    def _recover(self) -> bool:
        """Undo the failed group. Return False when the connection must be reopened."""
        try:
            self._ledger.roll_back()
        except apsw.Error:
            log.exception("store cannot roll back, reopening its file")
            return False
        return True

    def _compact(self) -> bool:
        """Delete old history in small steps. Return False when the connection must be reopened."""
        target = self._ledger.revision - self._limits.keep_revisions
        step = compaction_step(self._limits)
        if target - self._ledger.compacted < step:
            return True
        try:
            self._ledger.begin()
            self._ledger.compact(target, step)
            self._ledger.commit()
        except apsw.Error as exc:
            log.warning("store compaction failed", extra={"error": str(exc)})
            return self._recover()
        return True

    # -- in the loop ---------------------------------------------------------------------------------------------------

    def _answer(self, outcomes: list[_Outcome], batches: Sequence[WatchBatch]) -> None:
        if batches:
            self._publish(batches)
        for job, result, error in outcomes:
            if error is None:
                job.on_commit(result)
            if job.future.done():  # the caller was cancelled
                continue
            if error is None:
                job.future.set_result(result)
            else:
                job.future.set_exception(error)


def compaction_step(limits: StoreLimits) -> Revision:
    """Return how many revisions to delete at once: enough to compact rarely, few enough to take only milliseconds."""
    return max(1, min(1000, limits.keep_revisions // 10))
