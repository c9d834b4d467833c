"""PostgreSQL standbys: builds them on other nodes, watches them, and lets them take over from a lost node. The leader
does it, by the steps of standby_steps.py."""

import asyncio
import contextlib
import logging
from collections.abc import Mapping, Sequence

import msgspec

from zlayer.data.node_calls import run_command
from zlayer.data.standby.standby_core import forget_command, standby_name
from zlayer.data.standby.standby_parts import StandbyParts, remove_copy
from zlayer.data.standby.standby_steps import WATCH_S, StandbyStep
from zlayer.errors import ConflictError, NotFoundError, ZlayerError
from zlayer.model.deployment import Deployment, Service
from zlayer.model.editions import FIRST_EDITION, INTRODUCED_IN
from zlayer.model.storage.standbys import TAKING_OVER, StandbyRecord, StandbyView
from zlayer.store import CLUSTER, Record, absent, replica_views, service_key

log = logging.getLogger(__name__)

CHECK_S = 10.0  # pause between two checks of a standby
PAUSE_S = 0.5  # least pause between two steps: nodes and volumes may change often
TURN_S = 300.0  # limit for one step of a standby


class Standbys:
    """Shows standbys, and on the leader carries out what they need."""

    def __init__(self, parts: StandbyParts) -> None:
        self._parts = parts
        self._tables = parts.tables
        self._cache = parts.cache
        self._clock = parts.clock
        tables = parts.tables
        self._changed = parts.cache.changed(tables.deployments, tables.nodes, tables.outages, tables.volumes)

    def list(self) -> Sequence[StandbyView]:
        """Return all standbys. Raises StoreUnavailableError."""
        return [self._describe(key, record.value) for key, record in sorted(self._records().items())]

    def warnings(self, asked: Deployment) -> tuple[str, ...]:
        """Return the warnings of a deploy: standbys that no node can run now. Raises StoreUnavailableError."""
        if len(self._cache.snapshot(self._tables.nodes)) > 1:
            return ()
        return tuple(
            f"the standby of service {name} waits for a second node: zlayer token create"
            for name, service in asked.services.items()
            if service.standby is not None
        )

    # -- on the leader -------------------------------------------------------------------------------------------------

    async def turn(self) -> None:
        """Do the next step of each standby, then wait for a change or the next check."""
        await self._cache.reached(1)
        await self.run_once()
        await self._clock.sleep(PAUSE_S)
        if not any(map(self._is_taking_over, self._records())):
            await self._changed.wait(timeout_s=CHECK_S if self._records() else None)

    async def run_once(self) -> None:
        """Do the next step of each standby."""
        records = self._records()
        specs = {
            service_key(record.value.spec.name, name): (record.value.spec.name, service, record.value.revision)
            for record in self._cache.snapshot(self._tables.deployments).values()
            if not record.value.deleting
            for name, service in record.value.spec.services.items()
            if (service.standby is not None and service.standby.is_streaming)
            or self._is_taking_over(service_key(record.value.spec.name, name))
        }
        async with asyncio.TaskGroup() as group:
            for key in specs.keys() | records.keys():
                step = (
                    self._advance(key, *specs[key], records.get(key))
                    if key in specs
                    else self._remove(key, records[key])
                )
                group.create_task(step, name=f"standby of {'/'.join(key)}")

    def _is_taking_over(self, key: tuple[str, ...]) -> bool:
        record = self._records().get(key)
        return record is not None and record.value.state in TAKING_OVER

    async def _advance(
        self, key: tuple[str, str], deployment: str, spec: Service, revision: int, stored: Record[StandbyRecord] | None
    ) -> None:
        """Do the next step of one standby. What fails is recorded, and tried again in the next turn."""
        name = f"{deployment}/{spec.name}"
        if stored is None:
            record = StandbyRecord(since=self._clock.now())
            writes = (self._tables.standbys.op_put(key, record),)
            await self._cache.write(self._tables, (absent(self._tables.standbys.store_key(key)),), writes)
            stored = self._records()[key]
        try:
            step = StandbyStep(self._parts, key, deployment, spec, revision, stored)
            try:
                async with asyncio.timeout(TURN_S):
                    await step.run()
            except ZlayerError as exc:
                await step.note_problem(exc.summary, exc.fix)
            except TimeoutError:
                await step.note_problem("a node does not answer", "zlayer get node")
        except Exception:  # the other standbys continue
            log.exception("standby not handled", extra={"service": name})

    async def _remove(self, key: tuple[str, ...], stored: Record[StandbyRecord]) -> None:
        """Remove the standby of a service that no longer has one."""
        try:
            if stored.value.state in TAKING_OVER:
                return  # it continues when the deployment is deployed again
            deployed = self._cache.find(self._tables.deployments, key[0]).value
            if stored.value.is_only_copy and (deployed is None or deployed.deleting):
                return  # data survives `zlayer down`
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
        return StandbyView(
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
