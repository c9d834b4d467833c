"""What earlier releases called the API's dependencies, with the parameters of that time. See zlayer/renamed.py."""

import contextlib
from collections.abc import AsyncGenerator, AsyncIterator
from types import SimpleNamespace
from typing import Any, NoReturn

import msgspec

from zlayer.api.app import create_server_app
from zlayer.api.deps import NodeDeps, ServerDeps
from zlayer.api.middleware import ApiMiddleware
from zlayer.config import ApiLimits, SpecLimits
from zlayer.data.databases.seeds import Copied
from zlayer.errors import ImageError, NotServedError
from zlayer.link import LogRequest, Nodes
from zlayer.link.work import Work
from zlayer.link.work_runner import WorkRunner
from zlayer.model.api import ReplicaView
from zlayer.model.ids import NodeId


class ApiDeps(ServerDeps, frozen=True, kw_only=True):
    """`ServerDeps` from the separate parts that `data` and `nodes` have replaced."""

    backups: Any
    data_restores: Any
    data_schedule: Any
    standbys: Any
    volume_moves: Any
    volumes: Any
    do_work: Any
    read_logs: Any
    other_nodes: Any
    reasons: Any
    roster: Any
    nodes: Any = None  # set below, like the next two
    diagnostics: Any = None
    cluster_nodes: Any = None

    def __post_init__(self) -> None:
        backups = self.data.backups if isinstance(self.data, _OldData) else self.data
        data = _OldData(
            backups=backups,
            later_backups=_OldLaterBackups(backups),
            state_backups=self.backups,
            restores=self.data_restores,
            schedule=self.data_schedule,
            standbys=self.standbys,
            moves=self.volume_moves,
            volumes=self.volumes,
            upgrades=_NoUpgrades(),
            seeds=_NoSeeds(),
            previews=_Absent(),
            passwords=_NoPasswords(),
            uploads=None,
            logins=None,
            discover_databases=None,
            folder_losses=None,
            sqlite=None,
            continuous=None,
            moments=None,
            recoveries=None,
            recovery_plans=None,
            update_backups=None,
            ways_back=None,
            parts=_NoParts(),
        )
        derived = {"data": data, "nodes": _OldNodes(self), "diagnostics": self.reasons, "cluster_nodes": self.roster}
        for name, value in derived.items():
            msgspec.structs.force_setattr(self, name, value)

    def work(
        self, replica: ReplicaView, work: Work, chunks: AsyncIterator[bytes] | None = None
    ) -> AsyncGenerator[bytes, None]:
        """Run `work` in a replica, on whichever node it is."""
        return self.work_at(self.node_of(replica), work, chunks)

    def work_at(
        self, node: NodeId | None, work: Work, chunks: AsyncIterator[bytes] | None = None
    ) -> AsyncGenerator[bytes, None]:
        """Run `work` on a node; None: this node."""
        answer: AsyncGenerator[bytes, None] = self.nodes.stream(node or self.nodes.own, work, chunks)
        return answer

    async def work_in_session(self, session: str, work: Work) -> None:
        """Run `work` on the node of a session."""
        await self.nodes.ask(self.node_of_session(session), work)


class _OldData(SimpleNamespace):
    """`Data` for the routes. For the program it is still the `DataBackups` that it has passed as `data`."""

    def __getattr__(self, name: str) -> Any:
        return getattr(self.backups, name)


class _OldLaterBackups:
    """`LaterBackups` of a program that reads the targets only on request."""

    def __init__(self, backups: Any) -> None:
        self._backups = backups

    def is_unread(self, deployment: str) -> bool:
        del deployment
        return False

    async def search(self, deployment: str) -> tuple[int, int]:
        added, errors = await self._backups.search_targets(deployment)
        return added, len(errors)


class _OldNodes:
    """`Nodes`, created at each use: the program may not know its node's id before it serves."""

    def __init__(self, deps: ApiDeps) -> None:
        self._deps = deps

    def __getattr__(self, name: str) -> Any:
        deps = self._deps
        return getattr(Nodes(deps.node.id, deps.do_work, deps.read_logs, deps.other_nodes), name)


class _NoUpgrades:
    """`MajorUpgrades` of a program that does not check the versions of databases."""

    async def plan(self, *_: object) -> tuple[()]:
        return ()

    plan_undo = plan

    async def keep_versions(self, spec: object) -> tuple[object, tuple[()]]:
        return spec, ()

    def find_last(self, *_: object) -> None:
        return None

    async def find_former(self, *_: object) -> None:
        return None


class _NoSeeds:
    """`Seeds` of a program that copies no data for previews."""

    def copied(self, *_: object) -> contextlib.nullcontext[Copied]:
        return contextlib.nullcontext(Copied())

    async def describe(self, *_: object, **__: object) -> Copied:
        return Copied()


class _NoPasswords:
    """`Passwords` of a program that changes no passwords in databases."""

    async def check(self, *_: object, **__: object) -> None:
        return None

    def find_locked_out(self, *_: object) -> tuple[()]:
        return ()


class _Absent:
    """A part of the API that the first release did not have. Using it raises NotServedError."""

    def __getattr__(self, name: str) -> Any:
        raise NotServedError("this program does not serve that", why="it was written for an earlier release")

    def __call__(self, *_: object) -> Any:
        return self.call

    def note(self, entry: object) -> None:
        """Drop an entry of the log of writes."""

    async def check_logins(self, asked: object) -> None:
        """Let a deploy pass: admission refuses one that names a secret."""

    async def stage(self, spec: object, values: object, *_: object) -> Any:
        """Let a deploy without values of secrets pass."""
        return self(spec) if values else ({}, ())

    def generate(self, record: object) -> Any:
        """Raise NotServedError. Admission calls this method only for a file with generated secrets."""
        return self(record)

    def warnings(self, asked: object) -> tuple[()]:
        """Add no warning to a deploy."""
        del asked
        return ()


async def _return_nothing(*_: object) -> Any:
    return frozenset()


def ApiDoors(  # noqa: N802 - it was a class
    *,
    admission: Any,
    certificates: Any,
    clock: Any,
    decisions: Any,
    deployments: Any,
    image_use: Any,
    images: Any,
    log_path: Any,
    node: Any,
    proxy: Any,
    pull_secrets: Any,
    runtime: Any,
    revision: Any = None,
    spec: Any = None,
) -> ApiDeps:
    """Create `ApiDeps` from the parameters that `ApiDoors` had in the first release."""

    def read_logs(request: LogRequest) -> Any:
        path = log_path(request.allocation, request.attempt)
        return runtime.logs(path, lines=request.lines, follow=request.follow, since=request.since)

    def do_work(work: Work, chunks: AsyncIterator[bytes]) -> AsyncGenerator[bytes, None]:
        runner = WorkRunner(node=node().id, runtime=runtime, wake_and_wait=_return_nothing, log_path=log_path)
        return runner.do(work, chunks)

    given = {
        "node": NodeDeps(
            view=node,
            clock=clock,
            images=images,
            image_use=image_use,
            image_users=deployments.images,
            proxy=proxy,
            settings=tuple,
            confirm=_Absent(),
        ),
        "spec": spec if spec is not None else SpecLimits(),
        "revision": revision or int,
        "admission": admission,
        "deployments": deployments,
        "decisions": decisions,
        "certificates": certificates,
        "pull_secrets": pull_secrets,
        "secret_values": _return_nothing,
        "api_addresses": _return_nothing,
        "read_logs": read_logs,
        "do_work": do_work,
        "wake": _return_nothing,
        "ask_sites": None,
    }
    fields: dict[str, Any] = dict.fromkeys(ApiDeps.__struct_fields__, _Absent())
    return ApiDeps(**fields | given)


def create_app(doors: ServerDeps, limits: ApiLimits, *, swagger: bool = True) -> ApiMiddleware:
    """Call `create_server_app`, whose first parameter has another name."""
    return create_server_app(doors, limits, swagger=swagger)


class _NoParts:
    """Stands for `DataParts`, its nodes and its images. Checks of containers' files then report that they have no
    answer, and stop no deploy."""

    def __init__(self) -> None:
        self.nodes = self.images = self.own = self

    async def _refuse(self, *_: object, **__: object) -> NoReturn:
        raise ImageError("these dependencies reach neither the files of containers nor those of images")

    ask = ensure = credential_of = _refuse
