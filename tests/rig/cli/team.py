"""Several senders of one compose project, with real git repositories, the real command line and the real API over TLS.

Commands run in this process, so a test can act between their requests. No container runs: `Server` applies sent
files with the node's own code.
"""

import asyncio
import contextlib
import io
import os
import threading
from collections.abc import Callable, Coroutine, Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple, TypeVar
from unittest import mock

import click
import msgspec

from rig.api.remote import reached
from rig.cli.git import commit_all, git
from rig.control.control_plane import CONFIG, serving
from rig.waiting import DEADLINE_S
from zlayer.cli.main import cli
from zlayer.client.api_client import ApiClient
from zlayer.client.transport import TlsTransport
from zlayer.errors import ZlayerError
from zlayer.link.work import FindConflicts
from zlayer.model.deployment import Service, Volume
from zlayer.model.records import RevisionRecord
from zlayer.node.agent.volumes import sent_files
from zlayer.node.runtime.workload.process_spec import resolve_env

T = TypeVar("T")
IMAGE = "registry.test/web:1"
SUBMIT = "POST /api/v1/deployments"
PASSWORDS = "environment: {API_TOKEN: $TOKEN, URL: 'postgres://a:${PASSWORD}@db/a', LEVEL: '${LEVEL:-low}'}"
DOTENV = "TOKEN=birch-5521\nPASSWORD=moss-7120\nLEVEL=high\n"


class KilledError(BaseException):
    """Ends a command, which can send no further request."""


class Result(NamedTuple):
    code: int
    said: str


class Server:
    """A control process in a thread. Use it as a context manager."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever)
        self._opened = contextlib.AsyncExitStack()

    def __enter__(self) -> "Server":
        self._thread.start()
        try:
            self.call(self._start())
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        try:
            self.call(self._opened.aclose())
            self.call(self._loop.shutdown_asyncgens())
        finally:
            self._loop.call_soon_threadsafe(self._loop.stop)
            self._thread.join(DEADLINE_S)
            self._loop.close()

    async def _start(self) -> None:
        config = msgspec.structs.replace(CONFIG, api=msgspec.structs.replace(CONFIG.api, requests_per_s=0))
        self.plane = await self._opened.enter_async_context(serving(self.folder, config))
        self.plane.answer = self._answer
        await self.plane.use_newest_edition()
        self.remote = await self._opened.enter_async_context(reached(self.plane))

    async def _answer(self, work: object) -> object:
        if not isinstance(work, FindConflicts):
            return NotImplemented
        image = await self.plane.images.ensure(work.mount.image, digest=work.mount.digest)
        sent, tracked = sent_files.find_sent(image), sent_files.read_tracked(image)
        return sent_files.find_conflicts(self.volume(*work.volume), work.mount, sent, tracked)

    def call(self, work: Coroutine[Any, Any, T]) -> T:
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(2 * DEADLINE_S)

    def read(self, function: Callable[[], T]) -> T:
        """Call a function in the server's thread."""

        async def run() -> T:
            return function()

        return self.call(run())

    def revision(self, name: str) -> int:
        record = self.read(lambda: self.plane.admission.find_record(name))
        return 0 if record is None else record.revision

    def down(self, name: str) -> None:
        self.call(self.plane.admission.delete(name))
        self.call(self.plane.until(lambda: self.plane.admission.find_record(name) is None))

    def service(self, name: str, service: str = "web") -> Service:
        return self.read(lambda: self.plane.deployments.record(name).spec.services[service])

    def secrets(self, name: str) -> dict[str, int]:
        """Return the versions of a deployment's secrets."""
        return {one.name: one.version for one in self.call(self.plane.secrets.list()) if name in one.may_use}

    def env(self, name: str, service: str = "web") -> dict[str, str]:
        """Return the variables that a container would get."""
        spec = self.service(name, service)
        return self.env_of(spec)

    def env_of(self, spec: Service) -> dict[str, str]:
        """Return the variables that the node's code gives a container of this service."""
        values = {name: self.call(self.plane.secrets.read_values(name))[one] for name, one in spec.secrets.items()}
        return resolve_env(spec.container_env, {}, values, filled=spec.filled, replaced=spec.replaced)

    def files(self, name: str, target: str) -> dict[str, str]:
        """Return the files in the image of a mount."""
        [mount] = [one for one in self.service(name).volumes if one.target == target]
        if not mount.image:
            return {}
        top = sent_files.find_sent(self.call(self.plane.images.ensure(mount.image, digest=mount.digest)))
        return {path: one.place.read_text() for path, one in sent_files.walk_sent(top, "") if not one.is_folder}

    def volume(self, name: str, volume: str) -> Path:
        (folder := self.folder / "volumes" / name / volume).mkdir(parents=True, exist_ok=True)
        return folder

    def wait_for_volume(self, name: str, volume: str) -> None:
        """Wait until the volume has a node, which then compares its files at each deploy."""

        def has_node() -> bool:
            record = self.plane.cache.find(self.plane.tables.volumes, name, volume).value
            return record is not None and record.node is not None

        self.call(self.plane.until(has_node))

    def list_revisions(self, name: str) -> dict[int, RevisionRecord]:
        records = self.read(lambda: [*self.plane.cache.snapshot(self.plane.tables.revisions).values()])
        return {one.value.revision: one.value for one in records if one.key[0] == name}

    def roll_back(self, name: str, to: int) -> None:
        """Go back, as the rollout controller does after a failure."""
        record = self.read(lambda: self.plane.cache.snapshot(self.plane.tables.deployments)[name,])
        assert self.call(self.plane.admission.roll_back(record, self.list_revisions(name)[to], "it has crashed"))

    def provide(self, name: str, mount: Volume) -> None:
        """Update a volume, as the start of a container does."""
        image = self.call(self.plane.images.ensure(mount.image, digest=mount.digest))
        sent, tracked = sent_files.find_sent(image), sent_files.read_tracked(image)
        sent_files.update_files(self.volume(name, mount.name), mount, sent, None, tracked)


class _Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


class _Client(ApiClient):
    """Calls `before` with each request, such as `GET /api/v1/node`, and its body."""

    before: Callable[[str, object], None]

    def raw(self, method: str, path: str, **options: Any) -> bytes:
        self.before(f"{method} {path.partition('?')[0]}", options.get("body"))
        return super().raw(method, path, **options)


class Sender:
    """A user with a home folder, and the project `name` in it. `bodies`: all that the user's commands have sent."""

    def __init__(self, server: Server, home: Path, name: str, *, is_deployer: bool = False) -> None:
        self.server, self.home, self.name, self.path = server, home, name, home / name
        self.path.mkdir(parents=True)
        self.bodies: list[bytes] = []
        self.pending: object = None  # the body of the request that is about to be sent
        self.token = server.call(server.remote.token(*(("deployer", name) if is_deployer else ()), name=home.name))

    def write(self, files: Mapping[str, str | None]) -> None:
        """Write files; None removes one."""
        for name, text in files.items():
            (self.path / name).parent.mkdir(parents=True, exist_ok=True)
            (self.path / name).unlink(missing_ok=True)
            if text is not None:
                (self.path / name).write_text(text)

    def clone(self, user: str, *, is_deployer: bool = False) -> "Sender":
        other = Sender(self.server, self.home.with_name(user), self.name, is_deployer=is_deployer)
        git(self.path, "clone", "--template=", ".", str(other.path))
        return other

    def next_job(self, user: str) -> "Sender":
        """Return a fresh clone on another machine, with the same key."""
        other = self.clone(user)
        other.token = self.token
        return other

    def transport(self) -> TlsTransport:
        return TlsTransport([("127.0.0.1", self.server.remote.port)], self.server.remote.authority_pem, self.token)

    def ship(self, *words: str, code: int = 0, **options: Any) -> str:
        """Ship, check the exit code, and return the output."""
        result = self.type("ship", "--detach", *words, **options)
        assert result.code == code, result.said
        return result.said

    def type(
        self,
        *words: str,
        exported: Mapping[str, str] | None = None,
        answers: str | None = None,
        before: Callable[[str], None] = lambda _: None,
    ) -> Result:
        """Run a command. `answers`: typed at a terminal. `before`: gets each request before it is sent."""

        def note(request: str, body: object) -> None:
            self.pending = body
            before(request)
            self.bodies.append(msgspec.json.encode(body))

        client, output = _Client(self.transport()), io.StringIO()
        client.before = note
        with (
            self.at_home(exported or {}),
            contextlib.closing(client),
            contextlib.redirect_stdout(output),
            contextlib.redirect_stderr(output),
            mock.patch("sys.stdin", io.StringIO() if answers is None else _Terminal(answers)),
            mock.patch("signal.signal"),
        ):
            try:
                code = cli.main(words, "zlayer", standalone_mode=False, obj={"client": client}) or 0
            except (ZlayerError, click.UsageError, KilledError) as exc:
                print(exc)
                code = 1 if isinstance(exc, ZlayerError) else 2 if isinstance(exc, click.UsageError) else 137
        return Result(code, output.getvalue())

    @contextlib.contextmanager
    def at_home(self, exported: Mapping[str, str]) -> Iterator[None]:
        """Give this process the user's folder and variables."""
        variables = {"PATH": os.environ["PATH"], "HOME": str(self.home), "DOCKER_HOST": f"unix://{self.home}/none"}
        with mock.patch.dict(os.environ, {**variables, **exported}, clear=True), contextlib.chdir(self.path):
            yield


def compose(keys: str, rest: str = "") -> dict[str, str]:
    return {"compose.yaml": f"services:\n  web: {{image: '{IMAGE}', {keys}}}\n{rest}"}


def start(laptop: Sender, keys: str = PASSWORDS, files: dict[str, str] | None = None, rest: str = "", **options) -> str:
    laptop.write({**compose(keys, rest), ".env": DOTENV, **(files or {})})
    commit_all(laptop.path)
    said = laptop.ship(**options)
    commit_all(laptop.path)
    return said


def state(sender: Sender) -> tuple[object, ...]:
    return sender.server.revision(sender.name), sender.server.secrets(sender.name), sender.server.env(sender.name)
