"""The leader's loop for repositories: polls their branches, starts their runs, and removes what is left of both."""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable
from typing import TypeAlias

from msgspec.structs import replace

from zlayer.base.clock import Clock
from zlayer.control.admission.admission import Admission
from zlayer.control.repos import follow_core
from zlayer.control.repos.deployed import read_deployed
from zlayer.control.repos.follow_core import Deployed
from zlayer.control.repos.job_spec_core import name_job
from zlayer.control.repos.polls_core import PollSchedule
from zlayer.errors import NotFoundError, SealError
from zlayer.model.builds import may_build
from zlayer.model.repos.job import End
from zlayer.model.repos.records import RepoRecord, Run, Trouble, is_job_name
from zlayer.store import Tables, WatchCache

log = logging.getLogger(__name__)

ReadHead: TypeAlias = Callable[[RepoRecord], Awaitable[str | Trouble]]
Execute: TypeAlias = Callable[[RepoRecord, Run], Awaitable[End]]
MAX_PUSH_RUNS = 2  # at a time: each takes memory of the server, and of the builder
RECHECK_S = 60.0


class RepoFollower:
    """`tables` has the leader's guarded writes."""

    def __init__(
        self, tables: Tables, cache: WatchCache, clock: Clock, admission: Admission, head: ReadHead, execute: Execute
    ) -> None:
        self._tables, self._cache, self._clock, self._admission = tables, cache, clock, admission
        self._read_head, self._execute = head, execute
        self._changed = cache.changed(tables.repos, tables.deployments)
        self._polls = PollSchedule()
        self._active: dict[str, Run] = {}  # by repository

    async def turn(self) -> None:
        """Run until cancelled. After an error, the next turn treats the open runs as a new leader does."""
        await self._cache.reached(1)
        self._polls, self._active = PollSchedule(), {}
        async with asyncio.TaskGroup() as group:
            while True:
                for stored in list(self._cache.snapshot(self._tables.repos).values()):
                    await self._advance(stored.value, group)
                await self._remove_jobs()
                self._start_poll(group)
                await self._changed.wait(self._find_pause())

    def _find_pause(self) -> float | None:
        if (due_at := self._polls.find_next()) is not None:
            return min(max(0.0, due_at - self._clock.now()), RECHECK_S)
        return RECHECK_S if self._cache.snapshot(self._tables.repos) else None

    def _read_deployed(self, repo: RepoRecord) -> Deployed | None:
        return read_deployed(self._cache, self._tables, repo, self._clock.now())

    async def _change(self, repo: str, change: Callable[[RepoRecord], RepoRecord]) -> RepoRecord | None:
        """Store what `change` makes of the record, and return that. None: nothing has changed."""

        def if_changed(before: RepoRecord) -> RepoRecord | None:
            after = change(before)
            return None if after == before else after

        cached = self._cache.find(self._tables.repos, repo).value
        if cached is None or if_changed(cached) is None:
            return None
        return await self._cache.update(self._tables, self._tables.repos, (repo,), if_changed)

    # -- runs ----------------------------------------------------------------------------------------------------------

    async def _advance(self, repo: RepoRecord, group: asyncio.TaskGroup) -> None:
        if repo.id in self._active or repo.run is None:
            return
        if repo.run.state == "running":
            await self._change(repo.id, self._end_interrupted)
        elif repo.run.state == "queued":
            pushes = sum(run.caller is None for run in self._active.values())
            if repo.run.caller is not None or pushes < MAX_PUSH_RUNS:
                await self._begin_run(repo.id, group)
        elif not repo.is_deployed or not repo.url:
            await self._remove_if_expired(repo)

    def _end_interrupted(self, repo: RepoRecord) -> RepoRecord:
        if repo.run is None or repo.run.state != "running":
            return repo
        return follow_core.end_interrupted(repo, repo.run, self._read_deployed(repo), self._clock.now())

    async def _begin_run(self, repo_id: str, group: asyncio.TaskGroup) -> None:
        def begin(repo: RepoRecord) -> RepoRecord:
            if repo.run is None or repo.run.state != "queued":
                return repo
            deployed = self._read_deployed(repo)
            revision = deployed.revision if deployed is not None else 0
            return replace(repo, run=replace(repo.run, state="running", base_revision=revision))

        if (begun := await self._change(repo_id, begin)) is not None and begun.run is not None:
            self._active[repo_id] = begun.run
            group.create_task(self._run(begun, begun.run), name=f"run of {begun.name}")

    async def _run(self, repo: RepoRecord, run: Run) -> None:
        end = await self._execute(repo, run)

        def finish(repo: RepoRecord) -> RepoRecord:
            if repo.run is None or repo.run.number != run.number or repo.run.is_over:
                return repo
            return follow_core.end_run(repo, repo.run, end, self._read_deployed(repo), self._clock.now())

        await self._change(repo.id, finish)
        del self._active[repo.id]
        self._changed.notify()

    async def _remove_jobs(self) -> None:
        wanted = {name_job(repo, run.number) for repo, run in self._active.items()}
        for (name,), stored in list(self._cache.snapshot(self._tables.deployments).items()):
            if is_job_name(name) and name not in wanted and not stored.value.deleting:
                with contextlib.suppress(NotFoundError):
                    await self._admission.delete(name)

    async def _remove_if_expired(self, repo: RepoRecord) -> None:
        expiry, stored = (
            follow_core.find_expiry(repo, self._read_deployed(repo)),
            self._cache.find(self._tables.repos, repo.id),
        )
        if expiry is not None and expiry <= self._clock.now() and stored.value == repo:
            deletes = (self._tables.repos.op_delete(repo.id), self._tables.repo_logs.op_delete(repo.id))
            await self._cache.write(self._tables, (self._tables.repos.compare(stored),), deletes)

    # -- polls ---------------------------------------------------------------------------------------------------------

    def _start_poll(self, group: asyncio.TaskGroup) -> None:
        repos = {key: stored.value for (key,), stored in self._cache.snapshot(self._tables.repos).items()}
        followed = [key for key, repo in repos.items() if not repo.is_running and self._is_followed(repo)]
        if (key := self._polls.take_due(followed, self._clock.now())) is not None:
            group.create_task(self._poll(repos[key]), name=f"poll of {repos[key].name}")

    def _is_followed(self, repo: RepoRecord) -> bool:
        """Like `follow_core.is_followed`, without reading the holds of each deployment at each turn."""
        record = self._cache.find(self._tables.deployments, repo.name.lower()).value
        if record is None or record.deleting:
            return False
        return follow_core.is_followed(repo, Deployed(created_at=record.created_at, revision=record.revision))

    def _has_builder(self) -> bool:
        reporting = {stats.value.node for stats in self._cache.snapshot(self._tables.stats).values()}
        nodes = (stored.value for stored in self._cache.snapshot(self._tables.nodes).values())
        return any(node.id in reporting and may_build(node.labels) for node in nodes)

    async def _poll(self, polled: RepoRecord) -> None:
        try:
            head = await self._read_head(polled)
        except (OSError, SealError) as exc:
            head = Trouble(what="the repository cannot be polled", why=str(exc), is_temporary=True)
        now = self._clock.now()
        since = self._polls.note_end(polled.id, now, has_failed=isinstance(head, Trouble))

        def note(repo: RepoRecord) -> RepoRecord:
            if repo.run != polled.run:  # a run has begun since, and has read a newer head
                return repo
            if isinstance(head, Trouble):
                return follow_core.note_poll_trouble(repo, head, since, now)
            return follow_core.note_head(repo, head, self._read_deployed(repo), now, has_builder=self._has_builder())

        await self._change(polled.id, note)
        self._changed.notify()
