"""The server side of a node: real store, cache, admission, controllers and API on a unix socket, but no containers.

`FakeAgent` speaks the Upstream protocol and keeps its replicas in a MockRuntime. Use `serving` inside a test (a
TaskGroup must not span a fixture's `yield`).
"""

import asyncio
import contextlib
import gc
import http.client
import json
import os
import secrets
import socket
import sys
import tempfile
import time
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from rig.waiting import DEADLINE_S
from rig.warm import can_be_warm, run_warm
from zlayer.api import ApiMiddleware, NodeDeps, ServerDeps, WriteLog, bind_unix, create_server_app, serve_app
from zlayer.api.listeners.http_protocol import HttpProtocol
from zlayer.base.aio import supervise
from zlayer.base.clock import SteadyClock, WallClock
from zlayer.base.paths import Paths
from zlayer.base.settings import Settings
from zlayer.config import ApiLimits, Config, LoopLimits
from zlayer.control import (
    Admission,
    ClusterNodes,
    Decisions,
    Deployments,
    Diagnostics,
    JobRequests,
    Secrets,
    run_controllers,
)
from zlayer.control.certificates import Certificates
from zlayer.control.dispatch import StoreUpstream
from zlayer.control.members import SINGLE_SERVER
from zlayer.control.problems.kinds_core import Problem
from zlayer.control.problems.problems import Problems, ProblemSources
from zlayer.control.scheduler import NodeChanges, Scheduler
from zlayer.daemon.cluster.enrolment import EnrolmentService, container_range
from zlayer.daemon.cluster.shared_settings import SharedSettingsWriter
from zlayer.daemon.restored_orders import RestoredOrders
from zlayer.daemon.settings_reload import SettingsReloader
from zlayer.data import (
    Backups,
    DataParts,
    NodeImages,
    build_data,
)
from zlayer.errors import ConflictError, ContainerStartError, UnreachableError
from zlayer.link import LogRequest, Nodes
from zlayer.link.work import Work
from zlayer.link.work_runner import WorkRunner
from zlayer.model.allocation import Allocation, AllocationStatus, Assignment
from zlayer.model.api import NodeView
from zlayer.model.cluster_api import ClusterView
from zlayer.model.deployment import Service
from zlayer.model.editions import KNOWN, EditionRecord
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.node import NodeRecord, NodeStats
from zlayer.model.orders import NodeOrders
from zlayer.model.platform import this_platform
from zlayer.model.storage.data_files import DataFiles
from zlayer.model.why import Listening, Resolved
from zlayer.node.agent import ImageUse, NodeVolumes, VolumeCopies
from zlayer.node.builds import NodeBuilds
from zlayer.node.dataplane import DataPlane
from zlayer.node.images import Credential, Images, PullSecrets
from zlayer.node.runtime import ContainerSpec, LogLine, MockRuntime, read_listening_ports
from zlayer.observability.notifications import NoticeTargets
from zlayer.security.access import Access
from zlayer.security.keys import KeyringFile
from zlayer.store import CLUSTER, SqliteStore, Tables, WatchCache

ROOT = Path(__file__).parents[3]
NODE = NodeId("n0123456789ab")
NODE_NAME = "node-1"
CONFIG = Config(loop=LoopLimits(pause_s=0.05), api=ApiLimits(watch_pause_s=0.3, shutdown_grace_s=1.0))

SHOP = """\
version: v1
deployment: {name}
services:
  web:
    image: {{name: registry.test/web:{tag}}}
    scale: {{mode: fixed, replicas: {replicas}}}
    endpoints:
      - {{name: http, protocol: http, port: 8080, expose: {expose}, path: /{name}}}
    update: {{min_healthy_time: 0s}}
    stop: {{grace: 0s, drain: 0s}}
"""


def shop(name: str = "shop", tag: str = "v1", replicas: int = 2, expose: str = "public") -> str:
    """Return a deployment file with one service, `web`."""
    return SHOP.format(name=name, tag=tag, replicas=replicas, expose=expose)


class FakeAgent:
    """An agent that starts replicas immediately. Replicas of an image named `…/stuck…` never become healthy."""

    def __init__(self, upstream: StoreUpstream, runtime: MockRuntime, logs: Path) -> None:
        self._upstream = upstream
        self._runtime = runtime
        self._logs = logs
        self._known: dict[AllocationId, AllocationStatus] = {}
        self.message = "connection refused"  # of replicas that never become healthy

    def log_path(self, allocation: AllocationId, attempt: int) -> Path:
        """Return the path of an attempt's log, which the mock runtime uses as a name."""
        return self._logs / f"{allocation}-{attempt}.log"

    def container(self, allocation: AllocationId, attempt: int = 1) -> str:
        """Return the container's id in the runtime."""
        return f"zl-{allocation}-{attempt}"

    async def run(self) -> None:
        node = NodeRecord(id=NODE, name=NODE_NAME, version="0", cpu_millicores=4000, memory_bytes=2**34)
        await self._upstream.register(node)
        async for orders in self._upstream.orders(NODE):
            await self._obey(orders)

    async def _obey(self, orders: NodeOrders) -> None:
        await self._upstream.report_stats(
            NodeStats(node=NODE, name=NODE_NAME, at=time.time(), routing_revision=orders.revision)
        )
        for gone in self._known.keys() - {one.allocation.id for one in orders.assignments}:
            del self._known[gone]
        due = [status for one in orders.assignments if (status := await self._next(one)) is not None]
        for status in due:
            self._known[status.id] = status
        if due:
            await self._upstream.report_status(due)

    async def _next(self, assignment: Assignment) -> AllocationStatus | None:
        wanted, known = assignment.allocation, self._known.get(assignment.allocation.id)
        container = self.container(wanted.id, wanted.attempt)
        if wanted.desired == "stopped":
            if known is not None and known.phase == "stopped":
                return None
            await self._runtime.delete(container)
            return self._status(wanted, "stopped")
        if wanted.desired == "prepared":
            is_told = known is not None and known.prepared and known.attempt == wanted.attempt
            return None if is_told else msgspec.structs.replace(self._status(wanted, "pulling"), prepared=True)
        if known is not None and known.attempt == wanted.attempt and not known.prepared:
            is_frozen = wanted.desired == "frozen"
            return msgspec.structs.replace(known, frozen=is_frozen) if known.frozen != is_frozen else None
        log_path = self.log_path(wanted.id, wanted.attempt)
        await self._runtime.create(ContainerSpec(id=container, layers=(), argv=("web",), log_path=log_path))
        try:
            await self._runtime.start(container)
        except ContainerStartError:
            await self._runtime.delete(container)
            raise
        running = self._status(wanted, "running")
        if "stuck" in assignment.service.image.name:
            return msgspec.structs.replace(running, message=self.message)
        return msgspec.structs.replace(running, health="healthy", healthy_since=time.time())

    def _status(self, wanted: Allocation, phase: str) -> AllocationStatus:
        return AllocationStatus(
            id=wanted.id,
            node=NODE,
            attempt=wanted.attempt,
            phase=phase,  # type: ignore[arg-type]
            container=self.container(wanted.id, wanted.attempt),
            address4="10.200.1.7",
            address6="fd7a:6c61:7965:1::7",
            started_at=time.time(),
            at=time.time(),
        )


class Answer(msgspec.Struct, frozen=True):
    """A response of the API; header names in lower case."""

    status: int
    headers: dict[str, str]
    body: bytes

    @property
    def json(self) -> Any:
        return json.loads(self.body)


async def _return_nothing(*_: object) -> None:
    """For calls that would wake a replica or open the listener for joining nodes."""


async def _no_login(_secret: str, _image: str) -> Credential:
    return Credential()


async def _no_secrets(_: Service) -> frozenset[str]:
    return frozenset()


async def _no_addresses() -> tuple[str, ...]:
    return ()


async def _no_other_server() -> Any:
    raise ConflictError("there is no other server")


class NoOtherNodes:
    """Implements `zlayer.link.nodes.OtherNodes` for a cluster with one node."""

    def logs(self, node: NodeId, request: LogRequest) -> AsyncGenerator[LogLine, None]:
        raise UnreachableError(f"node {node} does not answer")

    def work(self, node: NodeId, work: Work, pieces: AsyncIterator[bytes] | None = None) -> AsyncGenerator[bytes, None]:
        raise UnreachableError(f"node {node} does not answer")


async def _alone() -> ClusterView:
    """The store of these tests is a local file, so there is one server."""
    return SINGLE_SERVER


async def _find_no_data(*_: object) -> DataFiles:
    """The mock runtime's containers have no files."""
    return DataFiles()


async def _ports(status: AllocationStatus) -> Listening | None:
    return read_listening_ports(status.pid)


async def _nobody_knows(host: str) -> Resolved | None:
    """Answer without a name server."""
    del host


class ControlPlane:
    """One server without its processes. `serving` starts and stops it."""

    def __init__(self, folder: Path, config: Config) -> None:
        self.finders: list[Callable[[], Sequence[Problem]]] = []  # of further problems
        self.config = config
        self.socket = folder / "zlayer.sock"
        self.clock = SteadyClock()
        self.store = SqliteStore(folder / "store.db", self.clock, config.store, config.loop)
        self.tables = Tables(self.store)
        self.cache = WatchCache(self.store, self.tables.watched, self.clock, config.store, config.loop)
        self.admission = Admission(self.store, self.tables, self.cache, self.clock, config)
        self.deployments = Deployments(self.tables, self.cache, self.clock, config)
        self.jobs = JobRequests(self.tables, self.cache, self.clock, config)
        self.decisions = Decisions(self.store, self.tables, self.clock, config.rollout, config.store)
        keys = KeyringFile(folder / "identity" / "sealing.keys")
        self.certificates = Certificates(NODE, self.store, self.tables, self.cache, keys, self.clock, config)
        diagnosis = (self.certificates.list, _ports, self.clock, config, _nobody_knows)
        self.diagnostics = Diagnostics(self.tables, self.cache, self.deployments, self.decisions, *diagnosis)
        self.sharing = SharedSettingsWriter(self.tables, NODE, config, SettingsReloader(Settings(config=config)))
        self.upstream = StoreUpstream(self.store, self.tables, self.cache, config)
        self.runtime = MockRuntime(self.clock)
        self.paths = Paths(folder / "data", folder / "run", folder / "etc")
        nowhere = self.paths.registry_hosts / "registry.test" / "hosts.toml"  # avoids a DNS query for registry.test
        nowhere.parent.mkdir(parents=True, exist_ok=True)
        nowhere.write_text('server = "http://127.0.0.1:1"\n')
        self.images = Images(self.paths, config.images, self.clock)
        self.pull_secrets = PullSecrets(self.tables, self.certificates.sealer, self.clock)
        self.secrets = Secrets(self.tables, self.cache, self.certificates.sealer, self.clock)
        # Started by tests that need the data plane. The folder's path is short, because unix sockets are limited to 107
        # bytes.
        self.proxy_folder = Path(tempfile.gettempdir()) / f"zt-dp-{secrets.token_hex(4)}"
        one_thread = msgspec.structs.replace(config.proxy, threads=1)
        self.dataplane = DataPlane(self.proxy_folder, one_thread, self.clock)
        advertised = msgspec.structs.replace(config, advertise=("127.0.0.1",))
        self.enrolling = EnrolmentService(self.tables, self.cache, self.certificates, NODE, advertised)
        own = msgspec.structs.replace(config, data_dir=str(folder), run_dir=str(folder), config_dir=str(folder / "etc"))
        sealer = self.certificates.sealer
        self.backups = Backups(self.tables, self.cache, sealer, WallClock(), own, NODE, NODE_NAME)
        self.access = Access(self.tables, self.cache, self.certificates.sealer, WallClock())
        self.writes = WriteLog(folder / "writes.log")
        self.agent = FakeAgent(self.upstream, self.runtime, folder / "logs")
        self.started_at = self.clock.now()
        # Answers messages in place of the real node, unless it returns NotImplemented
        self.answer: Callable[[Work], Awaitable[object]] | None = None
        self.renew_app()
        self.api: asyncio.Task[None] | None = None
        self.held: tuple[AllocationId, ...] = ()  # replicas that were paused last
        self.image_users: dict[str, list[str]] = {}  # replicas by image digest
        self._callers = ThreadPoolExecutor(50)  # a separate pool: the server itself uses the loop's default threads

    def renew_app(self) -> None:
        """Create a new application, as a restarted process would."""
        self.app: ApiMiddleware = create_server_app(self.deps(), self.config.api, swagger=self.config.swagger)

    def abort_connections(self) -> None:
        """Abort every connection, as if the server were killed."""
        for connection in [one for one in gc.get_objects() if isinstance(one, HttpProtocol)]:
            connection.transport.abort()

    def deps(self) -> ServerDeps:
        """Return the API's dependencies, wired as in `zlayer.daemon`."""
        runner = WorkRunner(
            node=NODE,
            runtime=self.runtime,
            wake_and_wait=_return_nothing,
            log_path=self.agent.log_path,
            find_data_files=_find_no_data,
            volumes=NodeVolumes(self.paths, self._held),
            copies=VolumeCopies(self.paths),
            builds=NodeBuilds(self.paths.builds, f"zt{os.getpid()}", 4000, 2**34, lambda: True),
        )
        nodes = Nodes(NODE, partial(self._do_work, runner), self._read_logs, NoOtherNodes())
        data_parts = DataParts(
            cache=self.cache,
            clock=self.clock,
            wall_clock=WallClock(),
            config=self.config,
            nodes=nodes,
            images=NodeImages(nodes, self.images, _no_login),
            sealer=self.certificates.sealer,
            secrets=self.secrets,
        )
        data = build_data(self.tables, self.admission, self.backups, data_parts)
        sources = ProblemSources(
            certificates=self.certificates.list,
            state_backup=data.state_backups.problem,
            data=data.schedule.summary,
            standbys=data.standbys.list,
            finders=self.finders,
        )
        return ServerDeps(
            node=NodeDeps(
                view=self.node_view,
                clock=self.clock,
                images=self.images,
                image_use=lambda: ImageUse(self.image_users, is_known=True),
                image_users=self.deployments.images,
                proxy=self.dataplane,
                settings=lambda: SettingsReloader(Settings(config=self.config)).views(self.config),
                confirm=RestoredOrders(self.tables, self.cache, NODE, self.config, self.clock).confirm,
            ),
            revision=lambda: self.cache.revision,
            admission=self.admission,
            deployments=self.deployments,
            decisions=self.decisions,
            diagnostics=self.diagnostics,
            jobs=self.jobs,
            node_changes=NodeChanges(self.tables, self.cache, self.clock),
            certificates=self.certificates,
            secrets=self.secrets,
            secret_values=_no_secrets,
            pull_secrets=self.pull_secrets,
            access=self.access,
            write_log=self.writes,
            data=data,
            problems=Problems(self.tables, self.cache, self.deployments, sources, self.clock),
            notices=NoticeTargets(self.tables, self.cache, self.certificates.sealer, WallClock(), NODE_NAME),
            cluster_nodes=ClusterNodes(self.tables, self.cache, self.clock, self.config, container_range),
            join_tokens=self.enrolling.tokens,
            open_join_listener=_return_nothing,
            api_addresses=_no_addresses,
            cluster=_alone,
            move_leader=_no_other_server,
            rotate_authority=_no_other_server,
            nodes=nodes,
            wake=_return_nothing,
        )

    async def _do_work(
        self, runner: WorkRunner, work: Work, chunks: AsyncIterator[bytes]
    ) -> AsyncGenerator[bytes, None]:
        if self.answer is not None and (answer := await self.answer(work)) is not NotImplemented:
            yield msgspec.json.encode(answer)
            return
        async with contextlib.aclosing(runner.do(work, chunks)) as pieces:
            async for piece in pieces:
                yield piece

    def _read_logs(self, request: LogRequest) -> AsyncGenerator[LogLine, None]:
        path = self.agent.log_path(request.allocation, request.attempt)
        return self.runtime.logs(path, lines=request.lines, follow=request.follow, since=request.since)

    @contextlib.asynccontextmanager
    async def _held(self, allocations: Sequence[AllocationId]) -> AsyncIterator[None]:
        """Record which replicas would be paused; they write no data here."""
        self.held = tuple(allocations)
        yield

    def node_view(self) -> NodeView:
        """Return the status of this node. It is ready while the store can be read."""
        store = "cannot be read" if self.cache.is_stale else "ok"
        return NodeView(
            platform=str(this_platform()),
            node=NODE_NAME,
            id=NODE,
            version="0.0.0-test",
            started_at=self.started_at,
            runtime="mock",
            store="sqlite",
            store_revision=self.cache.revision,
            is_ready=store == "ok",
            checks={"store": store, "agent": "ok"},
            backup_at=0.0,
        )

    def close(self) -> None:
        """Stop the threads that send requests."""
        self._callers.shutdown()

    # -- requests --------------------------------------------------------------------------------------------------

    async def request(
        self, method: str, path: str, body: object = None, headers: dict[str, str] | None = None
    ) -> Answer:
        """Send one request on a new connection. `body`: bytes are sent unchanged, anything else as JSON."""
        sent_headers = dict(headers or {})
        if body is None or isinstance(body, bytes):
            data = body
        else:
            data = msgspec.json.encode(body)
            sent_headers.setdefault("Content-Type", "application/json")
        loop = asyncio.get_running_loop()
        return await loop.run_in_executor(self._callers, _request, self.socket, method, path, data, sent_headers)

    async def get(self, path: str, **headers: str) -> Answer:
        return await self.request("GET", path, headers=headers)

    async def deploy(self, spec: str, **headers: str) -> Answer:
        """POST a deployment file."""
        return await self.request(
            "POST", "/api/v1/deployments", {"spec": spec}, {key.replace("_", "-"): one for key, one in headers.items()}
        )

    async def deployed(self, spec: str) -> Answer:
        """Deploy, and wait until the deployment is ready."""
        answer = await self.deploy(spec)
        assert answer.status in (200, 201), answer.body
        name = answer.json["name"]
        await self.until(lambda: self.deployments.get(name).status == "ready")
        return answer

    async def raw(self, data: bytes) -> bytes:
        """Send bytes to the socket and return everything until the server closes the connection."""
        async with self.connected(data) as (reader, _), asyncio.timeout(DEADLINE_S):
            return await reader.read()

    @contextlib.asynccontextmanager
    async def connected(self, data: bytes) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
        """Open a connection and send `data` on it."""
        reader, writer = await asyncio.open_unix_connection(str(self.socket), limit=1 << 20)
        try:
            writer.write(data)
            yield reader, writer
        finally:
            writer.close()
            with contextlib.suppress(OSError):
                await writer.wait_closed()

    @contextlib.asynccontextmanager
    async def stream(self, path: str) -> AsyncIterator["StreamReader"]:
        """Send a GET and read its response line by line."""
        async with self.connected(f"GET {path} HTTP/1.1\r\nHost: zlayer\r\n\r\n".encode()) as (reader, _):
            head = await asyncio.wait_for(reader.readuntil(b"\r\n\r\n"), DEADLINE_S)
            yield StreamReader(reader, int(head.split()[1]))

    # -- command line ----------------------------------------------------------------------------------------------

    async def zlayer(self, *argv: str, within_s: float = DEADLINE_S, stdin: bytes = b"", **env: str) -> "Ended":
        """Run the command line against this API. Its output is not a terminal."""
        if not env and not stdin and can_be_warm():
            call = partial(run_warm, argv, folder=ROOT, timeout_s=within_s, env={"ZLAYER_SOCKET": str(self.socket)})
            done = await asyncio.to_thread(call)
            return Ended(done.returncode, done.stdout, done.stderr)
        child = await self.spawn(*argv, **env)
        try:
            async with asyncio.timeout(within_s):
                out, err = await child.communicate(stdin)
        except TimeoutError:
            child.kill()
            out, err = await child.communicate()
            raise AssertionError(f"zlayer {argv} still ran after {within_s} s: {out!r} {err!r}") from None
        assert child.returncode is not None
        return Ended(child.returncode, out.decode(), err.decode())

    async def spawn(self, *argv: str, **env: str) -> asyncio.subprocess.Process:
        """Start the command line in the background."""
        return await asyncio.create_subprocess_exec(
            sys.executable,
            "-m",
            "zlayer",
            *argv,
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
            cwd=ROOT,
            env={**os.environ, "ZLAYER_SOCKET": str(self.socket), **env},
        )

    async def use_newest_edition(self) -> None:
        """Let the cluster and its node use the fields of this release."""
        await self.until(lambda: bool(self.cache.snapshot(self.tables.nodes)))
        (node,) = self.cache.snapshot(self.tables.nodes).values()
        writes = (
            self.tables.nodes.op_put(node.key, msgspec.structs.replace(node.value, editions=KNOWN)),
            self.tables.edition.op_put(CLUSTER, EditionRecord(edition=KNOWN.newest)),
        )
        await self.cache.write(self.tables, (), writes)

    # -- waiting ---------------------------------------------------------------------------------------------------

    async def until(self, condition: Callable[[], bool], within_s: float = 0.0) -> None:
        """Wait until a condition over the records holds; checks it after each change."""
        changed, within_s = self.cache.changed(), max(DEADLINE_S, within_s)
        try:
            async with asyncio.timeout(within_s):
                while not condition():
                    await changed.wait()
        except TimeoutError:
            shown = [self.deployments.progress(one.name) for one in self.deployments.list()]
            raise AssertionError(f"not within {within_s} s: {shown}") from None


class Ended(msgspec.Struct, frozen=True):
    """The exit code and output of a command."""

    code: int
    out: str
    err: str


class StreamReader:
    """Reads a chunked body line by line."""

    def __init__(self, reader: asyncio.StreamReader, status: int) -> None:
        self._reader = reader
        self._rest = b""
        self.status = status
        self.is_whole = False  # the final chunk arrived, so the connection was not cut

    async def line(self) -> bytes:
        """Return the next line with its newline. At the end, return the incomplete last line, then nothing."""
        async with asyncio.timeout(DEADLINE_S):
            while b"\n" not in self._rest:
                chunk = await self._chunk()
                if not chunk:
                    left, self._rest = self._rest, b""
                    return left
                self._rest += chunk
        found, _, self._rest = self._rest.partition(b"\n")
        return found + b"\n"

    async def lines(self) -> list[bytes]:
        """Return all lines until the end."""
        found = []
        while line := await self.line():
            found.append(line)
        return found

    async def _chunk(self) -> bytes:
        head = await self._reader.readline()
        if not head:
            return b""
        size = int(head, 16)
        chunk = await self._reader.readexactly(size + 2)
        self.is_whole = size == 0
        return chunk[:-2]


@contextlib.asynccontextmanager
async def serving(
    folder: Path, config: Config = CONFIG, *, controllers: bool = True, store: bool = True
) -> AsyncIterator[ControlPlane]:
    """Run a server that answers on its socket. Without `store`, its cache is never filled; without `controllers`,
    nothing acts on the desired state."""
    plane = ControlPlane(folder, config)
    await plane.store.open()
    await plane.certificates.open()
    listener = bind_unix(plane.socket)
    tasks = []
    try:
        if store:
            tasks.append(asyncio.create_task(plane.cache.run()))
            await plane.until(lambda: plane.cache.revision > 0)
        if controllers:
            scheduler = Scheduler(plane.store, plane.tables, plane.cache, plane.clock, config)
            shell = run_controllers(plane.store, plane.tables, plane.cache, plane.admission, plane.clock, config)
            tasks += [
                asyncio.create_task(shell),
                asyncio.create_task(supervise("scheduler", scheduler.turn, plane.clock, config.loop)),
                asyncio.create_task(supervise("node", plane.agent.run, plane.clock, config.loop)),
            ]
            for name, turn in plane.certificates.loops().items():
                tasks.append(asyncio.create_task(supervise(name, turn, plane.clock, config.loop)))
        plane.api = asyncio.create_task(serve_app(plane.app, listener, config.api))
        yield plane
    finally:
        await _end([task for task in (plane.api,) if task is not None])
        await _end(tasks)
        listener.close()
        await plane.images.close()
        await plane.store.close()
        plane.close()


async def _end(tasks: list[asyncio.Task[None]]) -> None:
    for task in tasks:
        task.cancel()
    async with asyncio.timeout(DEADLINE_S):
        await asyncio.gather(*tasks, return_exceptions=True)


def _request(path: Path, method: str, target: str, data: bytes | None, headers: dict[str, str]) -> Answer:
    connection = http.client.HTTPConnection("zlayer", timeout=DEADLINE_S)
    connection.sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        connection.sock.settimeout(DEADLINE_S)
        connection.sock.connect(str(path))
        connection.request(method, target, data, headers)
        answer = connection.getresponse()
        return Answer(answer.status, {key.lower(): one for key, one in answer.getheaders()}, answer.read())
    finally:
        connection.close()
