"""The real control process on a store in memory: its deciding loops, and the commands of an operator."""

import asyncio
import contextlib
import functools
import json
from collections.abc import AsyncGenerator, AsyncIterator, Mapping
from datetime import datetime
from types import SimpleNamespace
from typing import Any, NamedTuple

import yaml

from histories.commands import RESTORE_ALL, find_request
from histories.edits import MAX_FORMAT, SECRET, Parts, apply_edits
from histories.memory_store import MemoryStore, Records
from histories.routes import call_route
from histories.rules import WORKERS, Answer
from histories.simulated_nodes import Node
from histories.terminal import Terminal
from histories.virtual_time import VirtualClock
from zlayer.api.routes.losses import find_losses, require_confirmation
from zlayer.base.aio import supervise
from zlayer.config import Config, SpecLimits
from zlayer.control import Admission, Decisions, Deployments, Secrets
from zlayer.control.jobs.job_requests import JobRequests
from zlayer.control.jobs.jobs import JobController
from zlayer.control.nodes.cluster_nodes import ClusterNodes
from zlayer.control.nodes.outages import OutageController
from zlayer.control.problems.problems import Problems, ProblemSources
from zlayer.control.replicas.restart import RestartController
from zlayer.control.rollout.rollout import RolloutController
from zlayer.control.scaling.autoscale import Autoscaler
from zlayer.control.scaling.room import RoomController
from zlayer.control.scheduler import Scheduler
from zlayer.control.status.why import Diagnostics
from zlayer.data import (
    Data,
    DataParts,
    NodeImages,
    build_data,
)
from zlayer.errors import (
    ConflictError,
    DeployFailedError,
    ImageError,
    InvalidError,
    NotFoundError,
    UnreachableError,
    ZlayerError,
)
from zlayer.link import Nodes
from zlayer.model.deployment import Deployment
from zlayer.model.ids import NodeId
from zlayer.model.security.secrets import SecretRequest
from zlayer.node.runtime import LogLine
from zlayer.security.keys.seal import new_key, seal, unseal
from zlayer.spec import parse
from zlayer.store import Tables, WatchCache

CONFIG = Config()
KEEP_S = 600.0  # of previews
SERVER = NodeId("node-1")
DATA = ("shop", "data")
KEY = new_key(0.0)
STANDBY = {"plain": "", "streaming": "standby: {synchronous: false}", "copied": "standby: {every: 1m}"}
PARTS = Parts(("postgres:17", *(f"postgres:17-format{n + 1}" for n in range(MAX_FORMAT))), "app:1", "/srv/shared")
DEPLOY_S = 600.0  # how long the deploy of an edit is followed


class Style(NamedTuple):
    """The choices that all files of a history have in common."""

    method: str  # of the service's backups
    has_password: bool  # without one, previews take the volume for one with plain files
    is_continuous: bool = False


@functools.cache
def shop(
    kind: str, style: Style, branch: str = "", change: int = 0, edits: tuple[str, ...] = (), edit: str = ""
) -> Deployment:
    """Return production, or a preview."""
    method, is_dumped = style.method, style.method != "files"
    text = f"""\
version: v1
deployment: shop
services:
  db:
    image: {{name: "postgres:17"}}
    endpoints: [{{name: sql, protocol: tcp, port: 5432}}]
    env: {{{"POSTGRES_PASSWORD" if style.has_password else "WORD"}: "word-{change}"}}
    volumes: [{{name: data, target: /var/lib/postgresql/data}}]
    placement: {{nodes: [{", ".join(WORKERS)}], singleton: true}}
    backup: {{schedule: never, method: {method}{", continuous: {}" * style.is_continuous}}}
    {STANDBY[kind]}
  mask: {{rtype: job, job: {{on_deploy: register}}, image: {{name: "postgres:17"}}, depends: [{{service: db}}]}}
environments:
  preview:
    data: production
    prepare: {"mask" if is_dumped else "none"}
    allow: [10.0.0.0/8]
    keep: {KEEP_S:.0f}s
    services: {{db: {{placement: null}}}}
"""
    if edits or edit:
        text = json.dumps(apply_edits(yaml.safe_load(text), PARTS, edits, edit))
    environment = "preview" if branch else ""
    return parse(text, source="shop.yaml", limits=SpecLimits(), environment=environment, branch=branch).require()


class CommandFailedError(ZlayerError):
    """A command has exited with 1. The message is its output."""


class NoImages:
    """The image store of a server that has no layers to read."""

    async def ensure(self, name: str, *_: object, **__: object) -> None:
        raise ImageError(f"{name} is not stored")


class _Sealer:
    def seal(self, secret: bytes, place: str):
        return seal(KEY, secret, place)

    def unseal(self, sealed, place: str) -> bytes:
        return unseal(KEY, sealed, place)


class _StateBackups:
    """Backups of the cluster's state, which no history restores."""

    last = SimpleNamespace(name="")
    turn = None

    async def recovery_keys(self):
        return (KEY,)

    async def read_current(self) -> AsyncGenerator[bytes, None]:
        yield b"state"


class Server:
    """One run of `zlayer serve`, until `kill`. `edits`: those in the file."""

    def __init__(
        self,
        records: Records,
        cache: WatchCache,
        nodes: Mapping[str, Node],
        style: Style,
        edits: list[str],
        ahead_s: float = 0.0,
    ) -> None:
        self._nodes, self._style, self._cache, self._edits = nodes, style, cache, edits
        self._store = store = MemoryStore(records)
        self._clock = clock = VirtualClock(ahead_s)
        tables = Tables(store)
        state = (tables, cache, clock, CONFIG)
        self.admission = admission = Admission(store, *state)
        self.deployments = Deployments(*state)
        calls = Nodes(SERVER, functools.partial(self.work, SERVER), None, self)
        parts = DataParts(
            cache=cache,
            clock=clock,
            wall_clock=clock,
            config=CONFIG,
            nodes=calls,
            images=NodeImages(calls, NoImages(), None),
            sealer=_Sealer(),
            secrets=Secrets(tables, cache, _Sealer(), clock),
        )
        data = build_data(tables, admission, _StateBackups(), parts)
        self._connect(data)
        loops = data.loops(store)
        turns = (
            Scheduler(store, *state).turn,
            OutageController(*state).turn,
            RolloutController(store, tables, cache, admission, clock, CONFIG).turn,
            RestartController(store, *state).turn,
            JobController(*state).turn,
            *(loops[name] for name in ("moves of volumes", "copies of volumes", "standbys", "restores of data")),
            loops["missing data"],
            *(loops[name] for name in ("ends of previews", "seeds of previews")),
            *(loops[f"{name} of databases"] for name in ("logins", "records")),
            *(loops[name] for name in ("continuous backups", "proofs of moments") if style.is_continuous),
        )
        self._tasks = {asyncio.create_task(supervise(turn.__qualname__, turn, clock, CONFIG.loop)) for turn in turns}

    def start_scaling(self) -> None:
        """Also run the loops for services with targets."""
        state = (Tables(self._store), self._cache, self._clock, CONFIG)
        for turn in (Autoscaler(*state).turn, RoomController(*state).turn):
            self._tasks.add(asyncio.create_task(supervise(turn.__qualname__, turn, self._clock, CONFIG.loop)))

    def _connect(self, data: Data) -> None:
        """Create what the routes, `status` and `why` need."""
        tables, cache, clock = Tables(self._store), self._cache, self._clock
        self.data, self.secrets = data, data.parts.secrets
        self.volumes, self.moves, self.standbys = data.volumes, data.moves, data.standbys
        self.targets, self.backups, self.restores = data.backups.targets, data.backups, data.restores
        self._seeds, self._cluster = data.seeds, ClusterNodes(tables, cache, clock, CONFIG, lambda *_: "")
        self.deps = SimpleNamespace(
            admission=self.admission,
            deployments=self.deployments,
            secrets=self.secrets,
            data=data,
            cluster_nodes=self._cluster,
            jobs=JobRequests(tables, cache, clock, CONFIG),
            nodes=data.parts.nodes,
            node=SimpleNamespace(id=SERVER),
        )
        sources = ProblemSources(
            certificates=tuple,
            state_backup=str,
            data=data.schedule.summary,
            standbys=data.standbys.list,
            changed_data=data.ways_back.summarize if data.ways_back else lambda _deployments, _name: "",
            finders=[plans.find_unmounted] if (plans := data.recovery_plans) else (),
        )
        self.problems = Problems(tables, cache, self.deployments, sources, clock)
        decisions = Decisions(self._store, tables, clock, CONFIG.rollout, CONFIG.store)
        self.why = Diagnostics(tables, cache, self.deployments, decisions, tuple, _nothing, clock, CONFIG, _nothing)

    async def work(
        self, node: str, work: object, chunks: AsyncIterator[bytes] | None = None
    ) -> AsyncGenerator[bytes, None]:
        """Send a message to a node, as `zlayer.link.Relay` does."""
        if self._store.is_killed:
            raise UnreachableError("the process was killed")
        if node not in self._nodes:  # a restored state names the lost machines
            raise UnreachableError(f"node {node} does not answer")
        async with contextlib.aclosing(self._nodes[node].work(work, chunks)) as answer:
            async for chunk in answer:
                yield chunk

    async def logs(self, node: str, request: object) -> AsyncGenerator[LogLine, None]:
        yield LogLine(0.0, "stderr", "the server does not run")

    async def kill(self) -> None:
        self._store.is_killed = True
        tasks = {*self._tasks, *self.restores._running, *self.backups._running, *self._seeds._making.values()}
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def type(self, line: str) -> Answer:
        """Do what the API does for `zlayer LINE`."""
        revision = self._changes()
        task = asyncio.create_task(self.run(line))
        self._tasks.add(task)
        await asyncio.wait([task])
        if task.cancelled():
            return Answer(False, "the server was killed")
        try:
            result = task.result()
        except ZlayerError as exc:
            is_refused = isinstance(exc, ConflictError | NotFoundError | InvalidError) and revision == self._changes()
            return Answer(False, str(exc), is_refused)
        return Answer(True, result if isinstance(result, str) else "")

    async def explain(self) -> str:
        standbys = [f"{view.problem} {view.fix}" for view in (*self.standbys.list(), *self.volumes.standbys())]
        try:
            why = await self.why.explain("shop/db")
        except NotFoundError as exc:
            return str(exc)
        return f"{' '.join(standbys)} {why.cause} {why.fix}"

    def _changes(self) -> object:
        """Return what differs after a command that has begun its work."""
        tables = Tables(self._store)
        return [self._cache.newest_revision(table) for table in (tables.data_restores, tables.volume_moves)]

    async def run(self, line: str) -> Any:
        """Like `type`, but return the API's answer. Raises ZlayerError."""
        match line.split():
            case ["deploy", kind]:
                return await self._admit(shop(kind, self._style, edits=(*self._edits,)))
            case ["edit", kind, name]:
                return await self._edit(kind, name)
            case ["ship", branch]:
                return await self._ship(branch)
        if line == RESTORE_ALL:
            return await self._restore_all()
        request = find_request(line)
        if at := request.body.get("at"):  # the command line reads the time
            request = request._replace(body={**request.body, "at": datetime.fromisoformat(at).timestamp()})
        answer = await call_route(self.deps, *request)
        if request.method == "POST" and request.path.endswith("/move"):
            await self._await_move(request.path)
        return answer

    async def _restore_all(self) -> str:
        """Return what the command prints. Raises CommandFailedError if it exits with 1."""
        terminal = Terminal(self.deps)
        if not await terminal.restore_all():
            raise CommandFailedError(terminal.printed.getvalue())
        return terminal.printed.getvalue()

    async def _admit(self, spec: Deployment) -> int:
        return (await self.admission.admit(spec, generate=self.secrets.generate)).record.revision

    async def _edit(self, kind: str, name: str) -> None:
        spec = shop(kind, self._style, edits=(*self._edits,), edit=name)
        await self.secrets.put(SECRET, SecretRequest(text="other", grant=("shop",)))
        losses = await find_losses(self.deps, spec)
        require_confirmation(losses, accepts_losses=False, upgrades_data=False, is_undo=False)
        revision, deadline = await self._admit(spec), self._clock.now() + DEPLOY_S
        self._edits.append(name)
        while not (state := self.deployments.get("shop")).is_settled and self._clock.now() < deadline:
            await self._clock.sleep(2.0)
        if (state.revision, state.status) != (revision, "ready"):
            raise DeployFailedError(
                f"revision {revision} is not deployed", why=state.rolled_back_because or state.message
            )

    async def _ship(self, branch: str) -> str:
        deployed = self._cache.find(Tables(self._store).deployments, f"shop-preview-{branch}").value
        preview = self.admission.as_preview(shop("plain", self._style, branch, deployed.revision if deployed else 0))
        async with self._seeds.copied(preview, lambda _: True) as copied:
            await self.admission.admit(preview)
        return " ".join(f"copied {report}" for report in copied.reports)

    async def _await_move(self, path: str) -> None:
        while (move := await call_route(self.deps, "GET", path)).state not in ("done", "failed", "cancelled"):
            await self._clock.sleep(2.0)
        if move.problem:
            raise ConflictError(move.problem, fix=move.fix)


async def _nothing(*_: object) -> None:
    return None
