"""The steps of a PostgreSQL standby: it is built on another node, watched, and takes over from a lost node.

A standby is a deployment of its own (`standby_deployment`). Its data becomes that of the service in these steps, which
the next leader can repeat:

1. `promoting`: one transaction stops the service's replica on the lost node and locks the volume. It requires that the
   node was silent for so long that it has stopped the replica itself (agent/fence.py).
2. The standby becomes a primary that no client knows, and stops (`switching`).
3. Its node makes its data that of the volume, and one transaction binds the volume to that node. The scheduler then
   starts the service there.

A drained node hands its database over in the same steps, see standby_switchover.py.

So at most one database accepts clients. The former data is put aside by `zlayer.data.volumes.former_copies`.
"""

import contextlib
import secrets
from datetime import UTC, datetime

import msgspec

from zlayer.control.replicas.deploy_order_core import is_same_image
from zlayer.data.backups.data_core import id_at
from zlayer.data.databases.running import find_running
from zlayer.data.node_calls import check_orders, run_command
from zlayer.data.standby.standby_core import (
    Replication,
    hash_password,
    last_shutdown_command,
    prepare_command,
    promote_command,
    read_replication,
    read_settings,
    standby_deployment,
    standby_name,
    watch_command,
)
from zlayer.data.standby.standby_parts import remove_copy
from zlayer.data.standby.standby_switchover import LOCKED_S, Switchover
from zlayer.data.volumes.former_copies import read_original
from zlayer.data.volumes.lost_data import end_waits
from zlayer.errors import ConflictError, NotFoundError, ZlayerError
from zlayer.link.work import (
    FinishCopy,
)
from zlayer.model.allocation import BY_THE_MACHINE, AllocationStatus, AllocationView
from zlayer.model.ids import NodeId
from zlayer.model.node import OutageRecord
from zlayer.model.security.secrets import SecretRequest
from zlayer.model.storage.former_data import FormerRecord, former_id
from zlayer.model.storage.standbys import TAKING_OVER, StandbyRecord
from zlayer.model.storage.volume_moves import MoveRecord
from zlayer.model.storage.volumes import TAKEN_OVER, TAKEOVER, VolumeKey, VolumeRecord
from zlayer.store import Operation, Record, absent, replica_views

COMMAND_S = 90.0  # limit for a command in a container
WATCH_S = 10.0  # the same for the regular check
MAX_BEHIND_S = 60.0  # a standby that received nothing for so long before the node was lost takes over only by command
SILENT_S = 35.0  # without regular replies, the primary asks for one after 30 s
RECONNECT_S = 180.0  # a standby that does not connect for so long, although both servers run, is built again


class StandbyStep(Switchover):
    """One step of one standby, decided on the records at its start."""

    async def run(self) -> None:
        """Do what the record's state asks for."""
        home = self._cache.snapshot(self._tables.volumes).get(self._volume)
        if home is None or home.value.node is None:
            await self.note_problem("the database was not started yet", "")
            return
        node = home.value.node
        if (
            self._record.folder
            and self._record.state in ("waiting", "building")
            and (primary := self._find_ready(node))
        ):
            with contextlib.suppress(ZlayerError, TimeoutError):  # limits the slot of an earlier or a failed copy
                await run_command(self._nodes, primary, watch_command(), {}, WATCH_S)
        if self._record.state in TAKING_OVER and home.value.holder != TAKEOVER:
            await self._lock_again(home, node)
        elif self._record.state == "promoting" and self._record.switchover == "stopping":
            await self._await_shutdown(home, node)
        elif self._record.state == "promoting":
            await self._promote(node)
        elif self._record.state == "switching":
            await self._switch(home, node)
        elif self._record.copy and not self._record.build:
            if await remove_copy(self._parts, self._record, self._deployment):
                await self._change(state="waiting", copy="", node=None)
        elif self._record.copy and self._is_outdated(home.value):
            await self._build_again("the database was restored")
        elif self._record.copy and self._record.node is not None and not self._is_known(self._record.node):
            await self._build_again("its node was removed")
        elif self._record.is_heir and not self._find_ready(node) and await self._is_empty(self._volume):
            await self._inherit(home, node)
        elif self._record.has_data and self._find_running_copy() is None and await self._is_empty(self._copy_volume):
            await self._build_again("its folder is missing")
        elif self._record.has_data and not self._find_ready(node) and await self._is_empty(self._volume):
            await self._build_again("the database's folder is missing, so the standby's data is kept as a former copy")
        elif self._record.has_data and await self._is_lost(home, node):
            return
        elif self._can_switch_over(node):
            await self._begin_switchover(home, node)
        elif self._record.copy:
            await self._watch(node)
        else:
            await self._build(node)

    # -- build and watch -----------------------------------------------------------------------------------------------

    async def _build(self, home: NodeId) -> None:
        """Let the primary accept a standby, and deploy it."""
        name = standby_name(self._deployment, self._spec.name)
        existing = self._cache.snapshot(self._tables.deployments).get((name.lower(),))
        if existing is not None and all(
            service.follows != self._name for service in existing.value.spec.services.values()
        ):
            raise ConflictError(f"there is another deployment {name}", fix="rename it: the standby needs this name")
        restored_at = self._restored_at()
        replaced_at = self._cache.snapshot(self._tables.volumes)[self._volume].value.replaced_at
        self._check_secret(name)
        self._find_nodes(home)
        replica = self._find_replica(home)
        password, salt = secrets.token_urlsafe(32), secrets.token_bytes(16)
        output = await run_command(
            self._nodes, replica, prepare_command(), {"STANDBY_HASH": hash_password(password, salt)}, COMMAND_S
        )
        settings = read_settings(output)
        address = self._cache.snapshot(self._tables.vips).get(self._key)
        ports = [endpoint.port for endpoint in self._spec.endpoints if endpoint.protocol == "tcp"]
        if not settings.problem and (settings.port not in ports or address is None):
            settings = msgspec.structs.replace(
                settings, problem=f"it has no endpoint with `protocol: tcp` and `port: {settings.port}`"
            )
        mount = next(volume for volume in self._spec.volumes if volume.name is not None).target
        if not settings.problem and not f"{settings.folder}/".startswith(f"{mount.rstrip('/')}/"):
            settings = msgspec.structs.replace(
                settings, problem=f"its data folder {settings.folder} is not in the volume at {mount}"
            )
        if settings.problem or address is None:
            raise ConflictError(f"{self._name} cannot have a standby", why=settings.problem)
        await self._parts.secrets.put(name, SecretRequest(text=password, grant=(name,)))
        record = await self._change(
            state="building",
            copy=name,
            build=id_at(self._now()),
            folder=settings.folder,
            port=settings.port,
            address=address.value.address4,
            revision=self._revision,
            node=None,
            system_id="",
            is_only_copy=False,
            survivor="",
            restored_at=restored_at,
            replaced_at=replaced_at,
            problem="",
            fix="",
        )
        if record is not None:
            await self._deploy(home)

    def _check_secret(self, name: str) -> None:
        """Raise ConflictError if a user's secret has the name that the standby needs for its password."""
        secret = self._cache.find(self._tables.secrets, name).value
        if secret is not None and secret.may_use != (name.lower(),):
            raise ConflictError(f"there is another secret {name}", fix="rename it: the standby needs this name")

    async def _deploy(self, home: NodeId) -> None:
        """Deploy the standby, or change it as the service has changed."""
        record = self._record
        copy = standby_deployment(
            record.copy,
            self._name,
            self._spec,
            nodes=self._find_nodes(home),
            secret=record.copy,
            copy_args=(record.folder, record.address, str(record.port), record.build),
        )
        await self._parts.services.admit(copy)
        await self._change(revision=self._revision)

    def _may_follow(self) -> bool:
        """Return whether the standby may get the service's definition. Another image may convert its copy, and a
        roll-back keeps an image only once the service itself was ready with it."""
        deployed = self._cache.find(self._tables.deployments, self._record.copy.lower()).value
        own = deployed.spec.services.get(self._spec.name) if deployed is not None else None
        if own is None or is_same_image(own.image, self._spec.image):
            return True
        return any(
            replica.is_ready for replica in find_running(self._tables, self._cache, self._deployment, self._spec)
        )

    async def _watch(self, home: NodeId) -> None:
        """Record whether the standby streams, and build it again when it cannot continue."""
        copy = self._find_copy()
        if copy is None or (self._record.revision != self._revision and self._may_follow()):
            await self._deploy(home)
            return
        if copy.allocation.node == home:  # the database has moved to the standby's node
            await self._change(build="")
            return
        replica = self._find_replica(home)
        if self._record.state == "building" and (copy.status is None or copy.status.phase != "running"):
            status, problem = copy.status, copy.allocation.unplaced
            if status is not None and status.last_exit is not None:
                problem = status.message
            fix = f"zlayer logs {self._record.copy}/{self._spec.name}" if problem and copy.allocation.node else ""
            await self._change(node=copy.allocation.node, problem=problem, fix=fix)
            return
        replication = read_replication(await run_command(self._nodes, replica, watch_command(), {}, WATCH_S))
        if self._record.system_id == replication.system_id and not await self._change(survivor=""):
            return
        if self._record.system_id not in ("", replication.system_id):
            problem = "the service has another database now, so the standby keeps the earlier one"
            fix = (
                f"to use that, switch {self._name_of(home)} off: zlayer node lost {self._name_of(home)}; to give it "
                "up, deploy once without `standby`"
            )
            await self._change(state="interrupted", is_only_copy=True, problem=problem, fix=fix)
        elif replication.is_streaming and replication.replied_at == self._record.replied_at != 0:
            # The primary calls a standby `streaming` until it has been silent for `wal_sender_timeout`
            if self._now() > self._record.current_at + SILENT_S:
                await self._change(state="interrupted", problem="it does not reply", fix="zlayer node ls")
        elif replication.is_streaming:
            await self._change(
                state="streaming",
                node=copy.allocation.node,
                current_at=self._now(),
                delay_s=replication.delay_s,
                replied_at=replication.replied_at,
                system_id=replication.system_id,
                is_only_copy=False,
                survivor="",
                problem="",
                fix="",
            )
        elif replication.is_lost:
            await self._build_again("it was away for too long")
        elif self._is_stuck(copy, replica, replication):
            await self._build_again("it cannot continue from its data")
        elif self._record.state != "building":
            fix = f"zlayer logs {self._record.copy}/{self._spec.name}"
            await self._change(state="interrupted", node=copy.allocation.node, problem="it is not connected", fix=fix)

    def _is_stuck(self, copy: AllocationView, primary: AllocationStatus, replication: Replication) -> bool:
        """Return whether the standby does not connect, although both servers have run for a while."""
        status = copy.status
        if status is None or status.phase != "running" or copy.silent_since is not None or replication.is_catching_up:
            return False
        since = max(self._record.since, status.started_at or 0.0, primary.started_at or 0.0)
        return self._record.state == "interrupted" and self._now() > since + RECONNECT_S

    async def _build_again(self, reason: str) -> None:
        """Give up the standby's data, which then never takes over."""
        state = "interrupted" if self._record.has_data else self._record.state
        if await self._change(state=state, build="", problem="it is built again", fix=""):
            await self._note_event(f"the standby is built again: {reason}", "warning")

    def _is_outdated(self, home: VolumeRecord) -> bool:
        """Return whether the service's data was replaced after the standby was built."""
        return home.replaced_at != self._record.replaced_at or self._restored_at() > self._record.restored_at

    async def _is_empty(self, volume: VolumeKey) -> bool:
        return await read_original(self._cache, self._tables, self._nodes, volume) == "empty"

    def _restored_at(self) -> float:
        """Return when a restore, or its undo, last replaced the service's data; 0: not in the last days."""
        restores = self._cache.snapshot(self._tables.data_restores).items()
        times = [record.value.at for key, record in restores if key[:2] == self._key and not record.value.is_loading]
        return max(times, default=0.0)

    # -- take over -----------------------------------------------------------------------------------------------------

    async def _is_lost(self, home: Record[VolumeRecord], node: NodeId) -> bool:
        """Return whether the database's node is lost. Then start to take over, if that is possible."""
        stored, is_removed = self._cache.find(self._tables.outages, node), not self._is_known(node)
        outage = OutageRecord(state="gone", since=self._now(), is_confirmed=True) if is_removed else stored.value
        if outage is None or outage.state == "behind":
            return False
        lost = self._cache.snapshot(self._tables.nodes).get((node,))
        is_stopped = outage.state == "gone"
        if lost is not None and lost.value.role == "server" and lost.value.is_fenced:  # such nodes never become `gone`
            is_stopped |= outage.state == "lost" and self._now() >= outage.since + self._parts.limits.gone_s
        if not is_stopped and lost is not None:  # the database may still run
            text, fix = f"{lost.value.name} does not report; the standby takes over if that lasts for 2 minutes", ""
            if lost.value.role == "server" and not lost.value.is_fenced:
                text = f"{lost.value.name} does not report, and may still run the database"
                fix = f"switch it off, then: zlayer node lost {lost.value.name}"
            await self.note_problem(text, fix)
            return True
        scale = self._cache.snapshot(self._tables.scale).get(self._key)
        if scale is not None and scale.value.wanted == 0:
            return True
        if problem := self._find_operation():
            await self.note_problem(f"the standby takes over later: {problem}", "zlayer volume ls")
            return True
        copy = self._find_running_copy()
        if copy is None and self._find_copy() is None:
            await self._deploy(node)
            return True
        if copy is None:
            fix = (
                f"start one of them; to give up the standby: zlayer node rm {self._name_of(self._record.node)} --force"
            )
            await self.note_problem("the nodes of the database and of its standby are both lost", fix)
            return True
        behind_s = outage.since - self._record.current_at
        if behind_s > MAX_BEHIND_S and not outage.is_confirmed:
            text = f"the standby does not take over: it received nothing for {behind_s:.0f} s before the node was lost"
            fix = f"start the node again, or give up what is missing: zlayer node lost {self._name_of(node)}"
            await self.note_problem(text, fix)
            return True
        guards = (self._tables.outages.compare(stored), absent(self._tables.stats.store_key(node)))
        text = f"the standby on {self._name_of(copy.allocation.node)} takes over: {self._name_of(node)} is lost"
        await self._begin_takeover(home, node, guards, self._event(text, "warning"), is_silent=outage.state != "gone")
        return True

    async def _inherit(self, home: Record[VolumeRecord], node: NodeId) -> None:
        """After a restore of the state: take over from a database whose volume is lost. Raises ConflictError."""
        name, copy = self._name_of(self._record.node), self._find_copy()
        status = copy.status if copy is not None else None
        ended = status and (status.exit or status.last_exit)
        fix = f"to let it take over, type on {name}: zlayer node confirm"
        if self._record.node is None or not self._reports(self._record.node):
            raise ConflictError(f"{name} does not report", fix=fix)
        try:
            await check_orders(self._nodes, [self._record.node])
        except ConflictError as exc:
            raise ConflictError(f"{name} does not follow the restored state yet", fix=fix) from exc
        if problem := self._find_operation():
            raise ConflictError(f"the standby takes over later: {problem}", fix="zlayer volume ls")
        if status is not None and self._find_running_copy():
            # The status may be that of the restored state
            await run_command(self._nodes, status, last_shutdown_command(), {}, WATCH_S)
            text = f"the standby on {name} takes over: the database's volume is lost"
            await self._begin_takeover(home, node, (), self._event(text, "warning"))
        elif copy is None or (ended and ended.cause not in BY_THE_MACHINE) or await self._is_empty(self._copy_volume):
            await self._build_again("it does not run, so any data of it is kept as a former copy")

    async def _promote(self, lost: NodeId) -> None:
        """Make the standby a primary, which no client knows yet."""
        copy = self._find_running_copy()
        if copy is None or copy.status is None:
            await self._give_up(lost, is_final=await self._is_empty(self._copy_volume))
            return
        output = await run_command(self._nodes, copy.status, promote_command(), {}, COMMAND_S)
        await self._change(state="switching", transaction_at=float(output.split()[0]), node=copy.allocation.node)

    async def _give_up(self, lost: NodeId, *, is_final: bool = False) -> None:
        """Let the database start on its node if that is back, because the standby does not answer. No client has
        written to the standby until then. `is_final`: the standby has no data. Raises ConflictError while both
        nodes are lost."""
        node = self._record.node
        if not (self._reports(lost) or is_final) and node is not None and self._is_known(node):
            fix = f"start one of the two nodes; to give up the standby: zlayer node rm {self._name_of(node)} --force"
            raise ConflictError("neither the database's node nor the standby answers", fix=fix)
        home = self._cache.find(self._tables.volumes, *self._volume)
        record = msgspec.structs.replace(
            self._record, state="interrupted", since=self._now(), lost_node=None, build="", problem="it is built again"
        )
        generation = (home.value or VolumeRecord(node=None)).generation
        free = VolumeRecord(node=lost, at=self._now(), replaced_at=self._record.replaced_at, generation=generation)
        state = "is back and continues" if self._reports(lost) else "keeps the volume"
        writes = [
            self._tables.volumes.op_put(self._volume, free),
            self._tables.standbys.op_put(self._key, record),
            self._event(f"{self._name_of(lost)} {state}, because the standby's node is lost", "warning"),
        ]
        if self._record.state == "switching" and node is not None:  # its folder may have the volume's name already
            writes.append(self._leave_behind(node, "a failed takeover"))
        guards = (self._tables.volumes.compare(home), self._tables.standbys.compare(self._stored))
        await self._cache.write(self._tables, guards, writes)

    async def _switch(self, home: Record[VolumeRecord], lost: NodeId) -> None:
        """Stop the former standby, and give its data to the service."""
        tables, record, now = self._tables, self._record, self._now()
        if record.node is None or not self._reports(record.node):
            await self._give_up(lost)
            return
        deployed = self._cache.snapshot(tables.deployments).get((record.copy.lower(),))
        if deployed is not None:
            if not deployed.value.deleting:
                await self._parts.services.delete(record.copy)
            return
        formers = [stored.value for stored in self._cache.snapshot(tables.volume_formers).values()]
        if any(one.pending and (one.volume, one.node) == (self._volume, record.node) for one in formers):
            return  # the node first puts aside what it has of this volume
        try:
            call = FinishCopy(volume=self._volume, step="take over", standby=self._copy_volume)
            await self._nodes.ask(record.node, call)
        except NotFoundError:
            await self._give_up(lost, is_final=True)
            return
        moves = self._cache.find(tables.volume_moves, *self._volume)
        outage = self._cache.snapshot(tables.outages).get((lost,))
        moved = MoveRecord(
            volumes=(self._volume,),
            services=(self._name,),
            source=lost,
            target=record.node,
            started_at=record.since,
            state="starting",
            stopped_at=outage.value.since if outage is not None else record.since,
            formers=moves.value.formers if moves.value is not None else (),
        )
        fresh = StandbyRecord(since=now, transaction_at=record.transaction_at)
        last = datetime.fromtimestamp(record.transaction_at, UTC).strftime("%Y-%m-%d %H:%M:%S UTC")
        known = (
            f"its last transaction is of {last}; any later ones are lost" if record.transaction_at else "it was idle"
        )
        known = "it has all transactions" if record.switchover else known
        text = f"the standby on {self._name_of(record.node)} has taken over from {self._name_of(lost)}: {known}"
        copied = self._cache.find(tables.volumes, *self._copy_volume)
        guards = (
            tables.volumes.compare(home),
            tables.volumes.compare(copied),
            tables.volume_moves.compare(moves),
            tables.standbys.compare(self._stored),
        )
        writes = (
            tables.volumes.op_put(self._volume, home.value.replaced_on(record.node, "takeover", now)),
            self._leave_behind(lost, "a takeover"),
            tables.volumes.op_delete(self._copy_volume),
            tables.volume_moves.op_put(self._volume, moved),
            tables.standbys.op_put(self._key, fresh),
            *await end_waits(self._cache, tables, self._nodes, (self._volume,), now),
            self._event(text, "info" if record.switchover else "warning"),
        )
        await self._cache.write(tables, guards, writes)

    def _leave_behind(self, node: NodeId, why: str) -> Operation:
        """Return the write that makes the volume's folder on a node a former copy."""
        now = self._now()
        former = FormerRecord(volume=self._volume, node=node, id=former_id(now), at=now, why=why, pending="keep volume")
        return self._tables.volume_formers.op_put(former.key, former)

    async def _lock_again(self, home: Record[VolumeRecord], node: NodeId) -> None:
        """Lock the volume again, because another operation has unlocked it. If the database was started on its node
        meanwhile, it continues there."""
        views = replica_views(self._cache, self._tables).get(self._key, ())
        if any(view.allocation.node == node and view.allocation.desired != "stopped" for view in views):
            await self._change(state="interrupted", build="", problem="it is built again")
            return
        locked = msgspec.structs.replace(home.value, busy=TAKEN_OVER, claim=TAKEOVER, busy_until=self._now() + LOCKED_S)
        write = self._tables.volumes.op_put(self._volume, locked)
        await self._cache.write(self._tables, (self._tables.volumes.compare(home),), (write,))
