"""PostgreSQL standbys: builds them on other nodes, watches them, and lets them take over from a lost node. The leader
does it, by the steps of standby_steps.py."""

import asyncio
import contextlib
import logging
from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import TypeAlias

import msgspec

from zlayer.base.aio import Wakeup, cancel_and_wait
from zlayer.data.node_calls import run_command
from zlayer.data.standby.commits_core import RELOAD_COMMAND
from zlayer.data.standby.standby_commits import BarrierStep, CommitsStep
from zlayer.data.standby.standby_core import forget_command, standby_name
from zlayer.data.standby.standby_parts import StandbyParts, remove_copy, update_holds
from zlayer.data.standby.standby_records import WATCH_S, Observations
from zlayer.data.standby.standby_steps import CHECK_S, ProbeStep, StandbyStep
from zlayer.errors import ConflictError, NotFoundError, ZlayerError
from zlayer.link import is_own_removal
from zlayer.link.work import EndWaiting
from zlayer.model.deployment import Deployment
from zlayer.model.editions import FIRST_EDITION, INTRODUCED_IN
from zlayer.model.fencing_core import has_fence, has_streaming_standby
from zlayer.model.node import describe_mismatch
from zlayer.model.storage.standbys import NEEDS_SECOND_NODE, TAKING_OVER, StandbyRecord, StandbyView
from zlayer.model.storage.written_data import runs_postgres
from zlayer.store import CLUSTER, Record, absent, allocation_spec, replica_views, service_key

log = logging.getLogger(__name__)

PAUSE_S = 0.02  # least pause between two steps
RETRY_S = 2.0  # pause after a step that failed, if commits may wait for it
TURN_S = 300.0  # limit for one step of a standby

Key: TypeAlias = tuple[str, str]
_Step: TypeAlias = CommitsStep | BarrierStep | ProbeStep | StandbyStep
_Kind: TypeAlias = type[_Step]
_KINDS: tuple[_Kind, ...] = (CommitsStep, BarrierStep, ProbeStep, StandbyStep)


class _Follower(msgspec.Struct):
    """The tasks of one standby."""

    tasks: Sequence[asyncio.Task[None]]
    wakeups: Sequence[Wakeup]
    inputs: object = None

    def note(self, inputs: object) -> None:
        if inputs != self.inputs:
            self.inputs = inputs
            for wakeup in self.wakeups:
                wakeup.notify()


class Standbys:
    """Shows standbys, and on the leader carries out what they need."""

    def __init__(self, parts: StandbyParts) -> None:
        self._parts = parts
        self._tables = parts.tables
        self._cache = parts.cache
        self._clock = parts.clock
        tables = parts.tables
        self._changed = parts.cache.changed(
            tables.deployments,
            tables.nodes,
            tables.outages,
            tables.volumes,
            tables.standbys,
            tables.allocations,
            tables.status,
        )
        self._declared = parts.cache.changed(tables.deployments, tables.standbys)
        self._memories: defaultdict[Key, Observations] = defaultdict(Observations)

    def list(self) -> Sequence[StandbyView]:
        """Return all standbys. Raises StoreUnavailableError."""
        return [self._describe(key, record.value) for key, record in sorted(self._records().items())]

    def warnings(self, asked: Deployment) -> tuple[str, ...]:
        """Return the warnings of a deploy: standbys that no node can run now. Raises StoreUnavailableError."""
        nodes = [record.value for record in self._cache.snapshot(self._tables.nodes).values()]
        if len(nodes) > 1:
            return tuple(
                f"the standby of service {name} stays asynchronous on a server without which the cluster cannot "
                "decide: use three servers, or two workers"
                for name, service in asked.services.items()
                if service.standby is not None and service.standby.synchronous
                if sum(has_fence(node) and not describe_mismatch(node, service.placement) for node in nodes) < 2
            )
        return tuple(
            f"the standby of service {name} {NEEDS_SECOND_NODE}: zlayer token create"
            for name, service in asked.services.items()
            if service.standby is not None
        )

    # -- on the leader -------------------------------------------------------------------------------------------------

    async def turn(self) -> None:
        """Run the tasks of all standbys, until cancelled. Each kind of step of each standby has its own task, so a
        command that hangs delays no failover."""
        await self._cache.reached(1)
        self._memories.clear()
        followers: dict[Key, _Follower] = {}
        async with asyncio.TaskGroup() as group:
            while True:
                keys = self._list_keys()
                for key in followers.keys() - keys:
                    await cancel_and_wait(*followers.pop(key).tasks)
                    self._memories.pop(key, None)
                for key in sorted(keys):
                    if key not in followers:
                        wakeups = (Wakeup(), self._memories[key].barrier_wanted, Wakeup(), self._memories[key].probed)
                        loops = (self._follow(key, *pair) for pair in zip(_KINDS, wakeups, strict=True))
                        name = f"standby of {'/'.join(key)}"
                        followers[key] = _Follower([group.create_task(loop, name=name) for loop in loops], wakeups)
                    followers[key].note(self._read_inputs(key))
                await (self._changed if keys else self._declared).wait()

    async def run_once(self) -> None:
        """Do the next steps of each standby."""

        async def advance(key: Key) -> None:
            for kind in _KINDS:
                await self._advance(key, kind)

        await asyncio.gather(*map(advance, self._list_keys()))

    def _list_keys(self) -> set[Key]:
        def list_declared(_: object) -> set[Key]:
            deployments = (one.value for one in self._cache.snapshot(self._tables.deployments).values())
            specs = (one.spec for one in deployments if not one.deleting)
            return {
                service_key(one.name, name)
                for one in specs
                for name, service in one.services.items()
                if has_streaming_standby(service)
            }

        declared = self._cache.memoize("declared standbys", (self._tables.deployments,), list_declared)
        return declared | {(key[0], key[1]) for key in self._records()}

    def _read_inputs(self, key: Key) -> object:
        """Return a value that changes when a standby's next step should not wait for its regular check."""
        cache, tables = self._cache, self._tables
        record = cache.find(tables.standbys, *key).value or StandbyRecord(since=0.0)
        views = replica_views(cache, tables)
        replicas = (*views.get(key, ()), *views.get(service_key(record.copy, key[1]), ()))
        return (
            [cache.change_number(one) for one in (tables.deployments, tables.nodes, tables.outages, tables.volumes)],
            [
                (one.allocation.desired, one.status and (one.status.phase, one.status.health, one.status.is_ready))
                for one in replicas
            ],
            (record.is_log_stuck, record.mark and (record.mark.is_behind, record.mark.has_heir)),
            (record.state, record.build, bool(record.waiting_volume) and self._create_step(key, StandbyStep) is None),
        )

    async def _follow(self, key: Key, kind: _Kind, changed: Wakeup) -> None:
        while True:
            pause_s = await self._advance(key, kind)
            await self._clock.sleep(PAUSE_S)
            await changed.wait(pause_s)

    def _create_step(self, key: Key, kind: _Kind) -> _Step | None:
        """Return a step on the present records; None: the standby has no record, or is to be removed."""
        stored, deployed = self._records().get(key), self._cache.find(self._tables.deployments, key[0]).value
        spec = deployed.spec.services.get(key[1]) if deployed is not None and not deployed.deleting else None
        if stored is None or deployed is None or spec is None:
            return None
        if not has_streaming_standby(spec) and stored.value.state not in TAKING_OVER:
            return None
        return kind(self._parts, key, deployed.spec.name, spec, deployed.revision, stored, self._memories[key])

    async def _advance(self, key: Key, kind: _Kind) -> float:
        """Do one step, and return the time until the next. What fails is recorded, and tried again."""
        try:
            if key not in self._records() and kind is StandbyStep and key in self._list_keys():
                writes = (self._tables.standbys.op_put(key, StandbyRecord(since=self._clock.now())),)
                await self._cache.write(self._tables, (absent(self._tables.standbys.store_key(key)),), writes)
            if (step := self._create_step(key, kind)) is not None:
                return await self._run_step(key, step)
            if kind is StandbyStep and key in self._records():
                await self._remove(key, self._records()[key])
        except (ZlayerError, TimeoutError) as exc:
            log.warning("standby not checked", extra={"service": "/".join(key), "why": str(exc)})
            return RETRY_S
        except Exception:  # the other standbys continue
            log.exception("standby not handled", extra={"service": "/".join(key)})
        return CHECK_S

    async def _run_step(self, key: Key, step: _Step) -> float:
        try:
            async with asyncio.timeout(TURN_S):
                return await step.run()
        except (ZlayerError, TimeoutError) as exc:
            if isinstance(exc, ZlayerError) and is_own_removal(exc):
                raise
            if not isinstance(step, StandbyStep) or (fresh := self._create_step(key, StandbyStep)) is None:
                raise
            state = self._records()[key].value.state
            if isinstance(exc, ZlayerError):
                await fresh.note_problem(exc.summary, exc.fix)
            else:
                await fresh.note_problem("a node does not answer", "zlayer get node")
            return CHECK_S if state in ("waiting", "building", "interrupted") else RETRY_S

    async def _end_waiting(self, key: Key, stored: Record[StandbyRecord]) -> None:
        """Let commits no longer wait for a standby that is removed, also those of the volume's next server. Raises
        ConflictError, UnreachableError."""
        records, nodes, volume = self._tables.standbys, self._parts.nodes, (key[0], stored.value.waiting_volume)
        ended = msgspec.structs.replace(stored.value, period="", is_synchronous=False)
        writes = (records.op_put(key, ended),)
        if ended != stored.value and not await self._cache.write(self._tables, (records.compare(stored),), writes):
            return
        stored, home = self._records()[key], self._cache.find(self._tables.volumes, *volume).value
        if home is not None and home.node is not None and self._cache.find(self._tables.nodes, home.node).value:
            if self._cache.find(self._tables.stats, home.node).value is None:
                raise ConflictError(
                    "the standby is kept, because it may have the last copy of the database",
                    fix="start the database's node again, or deploy the service with its standby",
                )
            await nodes.ask(home.node, EndWaiting(volume=volume, period=stored.value.last_period))
            users = {user.id: user for user in self._parts.volumes.users(volume) if user.desired == "running"}
            for status in self._parts.volumes.running_users([volume]):
                spec = allocation_spec(self._cache, self._tables, users[status.id]) if status.id in users else None
                if spec is not None and not users[status.id].run and (spec.name == key[1] or runs_postgres(spec)):
                    await run_command(nodes, status, RELOAD_COMMAND, {}, WATCH_S)
        ended = msgspec.structs.replace(ended, waiting_volume="")
        await self._cache.write(self._tables, (records.compare(stored),), (records.op_put(key, ended),))

    async def _accept_old_data(self, key: Key, stored: Record[StandbyRecord]) -> None:
        """Forget what the database lacks, since its service was deployed without a standby. The standby, whose node may
        be off for long, never takes over, and its data does not expire."""
        records = self._tables.standbys
        accepted = msgspec.structs.replace(
            stored.value, mark=None, survivor="behind", build="", period="", is_synchronous=False
        )
        await self._cache.write(self._tables, (records.compare(stored),), (records.op_put(key, accepted),))

    async def _give_up(self, key: Key, stored: Record[StandbyRecord]) -> None:
        """Record that the standby's data and login are about to go. If the service gets a standby again before the
        removal has ended, that one is built anew."""
        records = self._tables.standbys
        given_up = msgspec.structs.replace(stored.value, build="", period="", is_synchronous=False)
        await self._cache.write(self._tables, (records.compare(stored),), (records.op_put(key, given_up),))

    async def _remove(self, key: Key, stored: Record[StandbyRecord]) -> None:
        """Remove the standby of a service that no longer has one."""
        try:
            await update_holds(self._parts, key)
            if stored.value.state in TAKING_OVER:
                return  # it continues when the deployment is deployed again
            deployed = self._cache.find(self._tables.deployments, key[0]).value
            if stored.value.is_behind and deployed and not deployed.deleting and key[1] in deployed.spec.services:
                await self._accept_old_data(key, stored)
                return
            if stored.value.waiting_volume:
                async with asyncio.timeout(TURN_S):
                    await self._end_waiting(key, stored)
                return
            if stored.value.is_only_copy and (deployed is None or deployed.deleting):
                return  # data survives `zlayer down`
            if stored.value.build and not self._cache.find(self._tables.deployments, stored.value.copy.lower()).value:
                await self._give_up(key, stored)
                return
            async with asyncio.timeout(TURN_S):
                is_removed = await remove_copy(self._parts, stored.value, key[0])
            if is_removed:
                for view in replica_views(self._cache, self._tables).get((key[0], key[1]), ()):
                    if stored.value.folder and view.status is not None and view.status.is_ready:
                        await run_command(self._parts.nodes, view.status, forget_command(), {}, WATCH_S)
                name = stored.value.copy or standby_name(key[0], key[1])
                secret = self._cache.find(self._tables.secrets, name).value
                if secret is not None and secret.may_use == (name.lower(),):  # else a user has made it
                    with contextlib.suppress(NotFoundError):
                        await self._parts.secrets.remove(name)
                guards = (self._tables.standbys.compare(stored),)
                await self._cache.write(self._tables, guards, (self._tables.standbys.op_delete(key),))
        except ConflictError as exc:
            state = "interrupted" if stored.value.has_data else stored.value.state
            kept = msgspec.structs.replace(stored.value, state=state, problem=exc.summary, fix=exc.fix)
            if kept != stored.value:
                standbys = self._tables.standbys
                await self._cache.write(self._tables, (standbys.compare(stored),), (standbys.op_put(key, kept),))
        except (ZlayerError, TimeoutError) as exc:
            log.warning("standby not removed", extra={"service": "/".join(key), "why": str(exc)})

    def _records(self) -> Mapping[tuple[str, ...], Record[StandbyRecord]]:
        return self._cache.snapshot(self._tables.standbys)

    def _edition(self) -> int:
        return (self._cache.find(self._tables.edition, CLUSTER).value or FIRST_EDITION).edition

    def _describe(self, key: tuple[str, ...], record: StandbyRecord) -> StandbyView:
        deployed = self._cache.snapshot(self._tables.deployments).get((key[0],))
        name = deployed.value.spec.name if deployed is not None else key[0]
        node = self._cache.snapshot(self._tables.nodes).get((record.node or "",))
        service = deployed.value.spec.services.get(key[1]) if deployed is not None else None
        is_wanted = service is not None and service.standby is not None and service.standby.synchronous
        has_one_copy = is_wanted and not (record.is_synchronous or record.is_still_awaited)
        replicas = replica_views(self._cache, self._tables).get((key[0], key[1]), ())
        statuses = [view.status for view in replicas if view.status is not None and view.silent_since is None]
        running = [status for status in statuses if status.phase == "running"]
        return StandbyView(
            is_unchecked=record.state == "interrupted" and bool(running) and not any(one.is_ready for one in running),
            is_synchronous=record.is_synchronous,
            is_database_behind=record.is_behind and service is not None and has_streaming_standby(service),
            is_log_stuck=record.is_log_stuck,
            is_still_awaited=record.is_still_awaited and record.state not in TAKING_OVER,
            is_database_exhausted=record.is_exhausted and bool(running),
            unreplicated=record.unreplicated,
            why_one_copy=(record.why_one_copy or "the standby catches up") if has_one_copy else "",
            backlog_bytes=record.backlog_bytes if record.state == "streaming" else 0,
            failover=record.failover,
            failover_at=record.failover_at,
            service=f"{name}/{key[1]}",
            state=record.state,
            since=record.since,
            node=node.value.name if node is not None else "",
            delay_s=record.delay_s if record.state == "streaming" else None,
            runs_as=f"{record.copy}/{key[1]}" if record.copy else "",
            problem=record.problem,
            fix=record.fix,
            is_heir=record.is_heir,
            can_switch_over=record.state == "streaming"
            and self._edition() >= INTRODUCED_IN["StandbyRecord.switchover"],
        )
