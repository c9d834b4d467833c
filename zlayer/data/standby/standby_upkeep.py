"""Builds a PostgreSQL standby, and keeps it able to take over."""

import contextlib
import secrets

import msgspec

from zlayer.data.backups.data_core import id_at
from zlayer.data.databases.running import find_running
from zlayer.data.standby.commits_core import Stall
from zlayer.data.standby.settings_core import MAX_PARTS, PART_BYTES
from zlayer.data.standby.standby_core import (
    Replay,
    Replication,
    hash_password,
    inspect_command,
    prepare_command,
    read_part_command,
    read_replay,
    read_replication,
    read_settings,
    standby_deployment,
    standby_name,
    watch_command,
    write_parts_command,
)
from zlayer.data.standby.standby_records import COMMAND_S, StandbyRecords
from zlayer.errors import ConflictError, HostError, ZlayerError
from zlayer.model.allocation import AllocationStatus, AllocationView
from zlayer.model.ids import NodeId
from zlayer.model.security.secrets import SecretRequest

SILENT_S = 35.0  # without regular replies, the primary asks for one after 30 s
REPLAY_S = 60.0  # a replay that stands for longer is a problem; queries on the standby may delay it by 30 s
RECONNECT_S = 180.0  # a standby with a problem for so long, although the primary is healthy, is built again
SURVEY_S = 300.0  # between two searches for what PostgreSQL does not replicate; they connect to each database
REFUSALS = 6  # attempts to copy the database; they take about a minute
MOVE_AFTER = 10  # times `NodeLimits.lost_s`: a standby whose node is silent for longer than a reboot is built elsewhere


class Upkeep(StandbyRecords):
    """The steps of one standby while its primary runs."""

    async def build(self, home: NodeId) -> None:
        """Let the primary accept a standby, and deploy it."""
        if self._record.folder and (primary := self._find_ready(home)):
            with contextlib.suppress(ZlayerError, TimeoutError):  # limits the slot of an earlier or a failed copy
                await self._run(primary, watch_command())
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
        # The next command can take long, and the advice for an unready database would replace its data
        if self._record.problem == self._not_ready and not await self._change(problem="", fix=""):
            return
        password, salt = secrets.token_urlsafe(32), secrets.token_bytes(16)
        output = await self._run(replica, prepare_command(), {"STANDBY_HASH": hash_password(password, salt)}, COMMAND_S)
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
            limits="",
            period="",
            is_only_copy=False,
            survivor="",
            mark=self._record.mark and msgspec.structs.replace(self._record.mark, uncompared=None, flushed=0),
            restored_at=restored_at,
            replaced_at=replaced_at,
            problem="",
            fix="",
        )
        if record is not None:
            await self.deploy(home)

    def _check_secret(self, name: str) -> None:
        """Raise ConflictError if a user's secret has the name that the standby needs for its password."""
        secret = self._cache.find(self._tables.secrets, name).value
        if secret is not None and secret.may_use != (name.lower(),):
            raise ConflictError(f"there is another secret {name}", fix="rename it: the standby needs this name")

    async def deploy(self, home: NodeId, limits: str = "") -> None:
        """Deploy the standby, or change it as the service has changed. `limits`: see `Replay.lacking`."""
        record, limits = self._record, limits or self._record.limits
        copy = standby_deployment(
            record.copy,
            self._name,
            self._spec,
            nodes=self._find_nodes(home),
            secret=record.copy,
            copy_args=(record.folder, record.address, str(record.port), record.build),
            limits=limits,
        )
        await self._parts.services.admit(copy)
        await self._change(revision=self._revision, limits=limits)

    async def watch(self, home: NodeId) -> None:
        """Record whether the standby could take over, and repair it. Raises ConflictError unless the primary is
        ready."""
        copy, record = self._find_copy(), self._record
        if copy is None:
            await self.deploy(home)
            return
        if copy.allocation.node == home:  # the database has moved to the standby's node
            await self._change(build="")
            return
        primary = self._find_replica(home)
        replication = read_replication(await self._run(primary, watch_command()))
        if record.system_id == replication.system_id and not await self._change(survivor=""):
            return
        if record.system_id not in ("", replication.system_id):
            problem = "the service has another database now, so the standby keeps the earlier one"
            fix = (
                f"to use that, switch {self._name_of(home)} off: zlayer node lost {self._name_of(home)}; to give it "
                "up, deploy once without `standby`"
            )
            await self._change(state="interrupted", is_only_copy=True, period="", problem=problem, fix=fix)
        elif reason := self._find_move(home, copy):
            await self._build_again(reason)
        elif self._is_list_outdated(home):
            await self.deploy(home)
        elif copy.silent_since is not None:
            await self.note_problem(f"{copy.node} does not report", f"start it; zlayer node describe {copy.node}")
        elif copy.status is None or copy.status.phase != "running":
            await self._watch_stopped(home, copy, primary, replication)
        elif replication.is_lost and not replication.is_streaming:
            await self._build_again("it was away for too long")
        elif problem := await self._inspect(home, primary, copy.status, replication):
            await self._note_broken(problem, copy, primary, replication)

    def _is_list_outdated(self, home: NodeId) -> bool:
        """Return whether the standby's data is on a node that its definition no longer lists. A replica that waits for
        a node keeps its earlier list, so that can happen when a node returns."""
        own, node = self._find_deployed(), self._find_copy_home()
        if own is None or node is None or self._name_of(node) in own.placement.nodes:
            return False
        return self._name_of(node) in self._find_nodes(home)

    def _find_move(self, home: NodeId, copy: AllocationView) -> str:
        """Return why the standby is built on another node; empty: it stays."""
        free, node = self._list_free_nodes(home), copy.allocation.node or self._record.node
        outage = self._cache.find(self._tables.outages, node or "").value
        own, other = (self._cache.find(self._tables.nodes, one or "").value for one in (home, node))
        if free and own and own.is_drained and other and (other.is_drained or other.is_cordoned):
            return f"{own.name} is drained, and {other.name} accepts no database"
        if free and outage is not None and outage.state in ("lost", "gone"):
            is_due = outage.is_confirmed or self._now() > outage.since + MOVE_AFTER * self._parts.limits.lost_s
            return f"{self._name_of(node)} stays lost" if is_due else ""
        is_misplaced = self._wants_synchronous and self._is_indispensable(node)
        is_misplaced = is_misplaced and bool(self._list_synchronous_nodes(home))
        since = self._memory.misplaced_since = (self._memory.misplaced_since or self._now()) if is_misplaced else None
        # While a third server joins, the cluster has two voters for some seconds
        is_lasting = since is not None and self._now() > since + 2 * self._parts.limits.lost_s
        return "it can be synchronous on another node" if is_lasting else ""

    async def _watch_stopped(
        self, home: NodeId, copy: AllocationView, primary: AllocationStatus, replication: Replication
    ) -> None:
        status, node = copy.status, copy.allocation.node or self._record.node
        own = self._find_deployed()
        if self._is_behind_service() or (own and node is None and own.placement.nodes != self._find_nodes(home)):
            await self.deploy(home)
        elif self._record.state == "building":
            problem = status.message if status and status.last_exit else copy.allocation.unplaced
            is_lasting = copy.allocation.failures > REFUSALS
            if "FATAL" in problem and is_lasting:  # a new build sets the login again
                await self._build_again("the database refuses its login")
            elif "replication slot" in problem and is_lasting:  # it also frees the slot
                await self._build_again("an earlier standby has kept its replication slot")
            else:
                await self._change(node=node, problem=problem, fix=self._logs if problem and node else "")
        elif replication.is_lost:
            await self._build_again("it was away for too long")
        else:
            await self._note_broken("it is not connected", copy, primary, replication)

    async def _inspect(
        self, home: NodeId, primary: AllocationStatus, standby: AllocationStatus, replication: Replication
    ) -> str:
        """Bring a running standby up to date, and record it if it could take over. Return its problem."""
        try:
            replay = read_replay(await self._run(standby, inspect_command()))
        except HostError as exc:
            self._memory.unconnected_since = None
            return f"it accepts no connection: {exc.why}"
        self._note_connection(replay, replication)
        uncopied = ""
        if replay.settings != replication.settings:
            try:
                await self._copy_settings(primary, standby, replication.settings)
            except HostError as exc:  # a takeover with earlier settings is better than none
                uncopied = f"it lacks the database's latest settings: {exc.why}"
        needs_restart = replay.lacking not in ("", self._record.limits)
        if needs_restart or self._may_follow(replay, replication):
            await self.deploy(home, replay.lacking)
        if problem := self._find_replay_problem(replay):
            return problem
        if not replication.is_streaming:
            return "it is not connected"
        if replication.replied_at == self._record.replied_at != 0:
            # The primary calls a standby `streaming` until it has been silent for `wal_sender_timeout`
            return "it does not reply" if self._now() > self._record.current_at + SILENT_S else ""
        is_survey_due = self._memory.surveyed_at is None or self._now() > self._memory.surveyed_at + SURVEY_S
        await self._change(
            unreplicated=await self._list_unreplicated(primary) if is_survey_due else self._record.unreplicated,
            state="streaming",
            node=standby.node,
            current_at=self._now(),
            delay_s=replication.delay_s,
            backlog_bytes=replay.received - replay.replayed,
            replied_at=replication.replied_at,
            system_id=replication.system_id,
            is_only_copy=False,
            survivor="",
            problem=uncopied,
            fix=uncopied and "let PostgreSQL read all configuration files in its folder, and keep them below 700 kB",
        )
        return ""

    def _note_connection(self, replay: Replay, replication: Replication) -> None:
        """Remember since when the standby should have connected. It first replays the log that it already has."""
        memory = self._memory
        is_replaying = memory.replay_stall is None or memory.replay_stall.flushed != replay.replayed
        is_working = is_replaying or replication.is_streaming or replication.is_catching_up
        memory.unconnected_since = None if is_working else memory.unconnected_since or self._now()

    def _find_replay_problem(self, replay: Replay) -> str:
        stall = self._memory.replay_stall
        if stall is None or stall.flushed != replay.replayed or replay.replayed >= replay.received:
            stall = self._memory.replay_stall = Stall(replay.replayed, self._now())
        if replay.lacking:
            return f"it does not replay without {replay.lacking}"
        return "it does not replay what it receives" if self._now() > stall.since + REPLAY_S else ""

    async def _copy_settings(self, primary: AllocationStatus, standby: AllocationStatus, digest: str) -> None:
        env = {"DIGEST": digest}
        for number in range(MAX_PARTS):
            output = await self._run(primary, read_part_command(), {"PART": str(number)})
            present, _, part = output.removesuffix("\n").partition("|")
            if present != digest:  # the files have changed meanwhile: the next check copies them
                return
            env[f"PART{number}"] = part
            if len(part) < PART_BYTES:
                await self._run(standby, write_parts_command(), env)
                return
        raise HostError("the settings were not copied", why="the configuration files in its folder are too large")

    def _is_behind_service(self) -> bool:
        """Return whether the service is ready with a definition that the standby lacks. So a bad deploy never reaches
        the standby, nor does an image that a rollback takes back."""
        replicas = find_running(self._tables, self._cache, self._deployment, self._spec)
        return self._record.revision != self._revision and any(replica.is_ready for replica in replicas)

    def _may_follow(self, replay: Replay, replication: Replication) -> bool:
        """Return whether a running standby gets the service's definition. PostgreSQL must replay a lower limit, such as
        `max_connections`, before it starts with that."""
        if not self._is_behind_service():
            return False
        position = self._memory.follow_at.get(self._revision, replication.position)
        self._memory.follow_at = {self._revision: position}
        return replay.replayed >= position or bool(replay.lacking)

    async def _note_broken(
        self, problem: str, copy: AllocationView, primary: AllocationStatus, replication: Replication
    ) -> None:
        """Record why the standby could not take over, and build it again if that lasts."""
        record, status = self._record, copy.status
        is_running = status is not None and status.phase == "running"
        started_at = status.started_at if status is not None and is_running and not copy.allocation.failures else None
        since = max(record.since, started_at or 0.0, primary.started_at or 0.0)
        is_stuck = (is_running or copy.allocation.failures > 1) and not replication.is_catching_up
        unconnected_s = self._now() - max(since, self._memory.unconnected_since or self._now())
        if record.state == "building" and unconnected_s > RECONNECT_S:  # a new build sets the login again
            await self._build_again("it cannot connect to the database")
        elif record.state == "building":  # it may replay for long until it accepts connections
            is_late = self._now() > since + REPLAY_S and not replication.is_catching_up
            await self._change(node=copy.allocation.node, problem=problem * is_late, fix=self._logs * is_late)
        elif record.state == "interrupted" and is_stuck and self._now() > since + RECONNECT_S:
            await self._build_again("it cannot continue from its data")
        else:
            await self.note_problem(problem, self._logs)
