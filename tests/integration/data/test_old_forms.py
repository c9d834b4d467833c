"""Programs of an earlier release pass their own `nodes` object, with a method for each operation, and separate
dependencies of the API."""

import asyncio
import contextlib
import importlib
import re
import warnings
from functools import partial
from pathlib import Path
from typing import Any

import httpx
import msgspec
import pytest
from rig.control.control_plane import NODE, ROOT, NoOtherNodes, serving, shop

from zlayer.api import ServerDeps, create_server_app
from zlayer.api.auth.callers import PEER, Peer
from zlayer.base.clock import WallClock
from zlayer.data import DataTargets
from zlayer.data.node_calls import run_command, write_checkpoints
from zlayer.data.old_forms import NodeMethods
from zlayer.data.volumes.transfer import copy_changes, held
from zlayer.errors import NotServedError
from zlayer.link import work as w
from zlayer.model.storage.data import BackupContent, DataPart, TargetRequest
from zlayer.model.storage.volume_moves import PassStart
from zlayer.model.storage.volumes import VolumeUse
from zlayer.node.runtime import ExecResult

DATA = ("shop", "data")
SPEC = shop(replicas=1) + "    volumes: [{name: data, target: /data}]\n"


def old(name: str) -> Any:
    module, _, attribute = f"zlayer.{name}".rpartition(".")
    with warnings.catch_warnings(category=DeprecationWarning, action="ignore"):
        return getattr(importlib.import_module(module), attribute)


class OwnNodes:
    """A program's nodes, with the methods and parameters of the earlier release. A volume is a text."""

    def __init__(self) -> None:
        self.volumes = {DATA: "saved"}
        self.content: BackupContent | None = None
        self.text = ""
        self.calls: list[tuple[object, ...]] = []

    async def check(self, repository):
        return 0.1

    async def create(self, repository):
        pass

    async def save(self, replica, request):
        parts = (DataPart(name="data", file="data", snapshot="1"),)
        backup = msgspec.structs.replace(request.backup, method="files", parts=parts, content="2", node=replica.node)
        self.text, self.content = self.volumes[DATA], BackupContent(backup=backup, spec=request.spec)
        return backup

    async def read(self, repository, snapshot):
        return self.content

    async def read_file(self, repository, snapshot, path):
        yield path.encode()

    async def clean(self, replica, repository, snapshots):
        self.calls.append(("clean", replica.node, *snapshots))

    async def restore_volume(self, node, repository, part, volume, size_bytes):
        self.volumes[volume] = self.text

    async def measure_volume(self, node, volume):
        return VolumeUse(folder="")

    async def identify_volume(self, node, volume):
        return self.volumes[volume]

    async def exchange_volumes(self, node, one, other, *, keeps_settings):
        self.volumes[one], self.volumes[other] = self.volumes[other], self.volumes[one]

    async def write_checkpoint(self, replica):
        self.calls.append(("checkpoint", replica.id))

    async def run(self, replica, argv, env, timeout_s):
        return f"{argv[0]} in {replica.id}"

    async def take_over(self, node, volume, standby):
        self.calls.append(("take over", node, volume, standby))

    async def read_copy(self, node, volume):
        pass

    async def copy_changes(self, volume, source, target, since, note, *, is_last):
        self.calls.append(("copy", volume, source, target, since, is_last))
        note(300_000)
        return PassStart(started_at=2.0, files=1)

    @contextlib.asynccontextmanager
    async def held(self, node, replicas):
        self.calls.append(("pause", node, *replicas))
        yield
        self.calls.append(("continue",))


async def test_backups_and_restores_use_the_programs_nodes(tmp_path: Path) -> None:
    async with serving(tmp_path) as plane:
        await plane.deployed(SPEC)
        nodes, state, clock = OwnNodes(), (plane.tables, plane.cache), WallClock()
        targets = DataTargets(*state, plane.certificates.sealer, clock, plane.backups.recovery_keys, nodes.check)
        await targets.put("nas", TargetRequest(address="/nas"))
        backups = old("backup.DataBackups")(*state, targets, clock, nodes)
        volumes = old("scheduler.Volumes")(*state, plane.clock, plane.config)
        restores = old("backup.DataRestores")(*state, backups, clock, nodes, plane.admission, volumes, NODE)
        backup = await backups.create("shop", "web")
        nodes.volumes[DATA] = "damaged"
        await restores.restore("shop", "web", is_beside=False)
        assert nodes.volumes[DATA] == "saved"
        beside = await restores.restore("shop", "web", is_beside=True)
        assert nodes.volumes[beside.deployment, "data"] == "saved"
        assert [piece async for piece in restores.read_file("shop", "web", "", "/data/a")] == [b"data/a"]
        await backups.remove([backup])
        assert nodes.calls == [("clean", NODE, "1", "2")]


async def test_the_steps_of_moves_and_standbys_use_the_programs_nodes(tmp_path: Path) -> None:
    async with serving(tmp_path) as plane:
        await plane.deployed(SPEC)
        own, state = OwnNodes(), (plane.tables, plane.cache, plane.clock, plane.config)
        volumes = old("scheduler.Volumes")(*state)
        parts = {"tables": plane.tables, "cache": plane.cache, "clock": plane.clock, "limits": plane.config.nodes}
        parts |= {"services": plane.admission, "secrets": plane.secrets, "volumes": volumes, "nodes": own}
        users = [old(f"scheduler.{name}")(*state, volumes, own)._nodes for name in ("VolumeMoves", "StandbyCopies")]
        nodes = old("backup.Standbys")(old("backup.StandbyParts")(**parts))._parts.nodes
        assert {type(one) for one in (*users, nodes)} == {NodeMethods}

        (replica,), sent = volumes.running_users([DATA]), []
        await write_checkpoints(nodes, [replica])
        async with held(nodes, NODE, [replica.id]):
            start = await copy_changes(nodes, DATA, NODE, "n2", 1.0, sent.append, is_last=True)
        await nodes.ask("n2", w.FinishCopy(volume=DATA, step="take over", standby=("copy", "data")))
        assert (start.started_at, sent[-1]) == (2.0, 300_000)
        assert own.calls == [
            ("checkpoint", replica.id),
            ("pause", NODE, replica.id),
            ("copy", DATA, NODE, "n2", 1.0, True),
            ("continue",),
            ("take over", "n2", DATA, ("copy", "data")),
        ]
        assert await run_command(nodes, replica, ["psql"], {}, 1.0) == f"psql in {replica.id}"
        with pytest.raises(NotServedError):  # as from an older node, which the callers know how to handle
            await nodes.ask(NODE, w.ShiftFormer(volume=DATA, former="a", step="check"))


def as_old_deps(present: ServerDeps) -> Any:
    """Return the dependencies as a program for d4f9d75b passes them."""
    fields, data = msgspec.structs.asdict(present), present.data
    nodes = fields.pop("nodes")
    fields |= {"reasons": fields.pop("diagnostics"), "roster": fields.pop("cluster_nodes")}
    fields |= {"data": data.backups, "backups": data.state_backups, "volumes": data.volumes}
    fields |= {"data_restores": data.restores, "data_schedule": data.schedule}
    fields |= {"volume_moves": data.moves, "standbys": data.standbys, "other_nodes": NoOtherNodes()}
    return old("api.ApiDeps")(**fields, do_work=partial(nodes.stream, NODE), read_logs=partial(nodes.logs, NODE))


async def test_the_api_is_served_with_the_separate_dependencies(tmp_path: Path) -> None:
    async with serving(tmp_path) as plane:
        deps = as_old_deps(plane.deps())
        app = create_server_app(deps, plane.config.api)
        plane.runtime.on_exec = lambda container, argv: ExecResult(3, b"", b"")

        async def as_root(scope: Any, receive: Any, send: Any) -> None:
            await app({**scope, PEER: Peer(pid=1, uid=0, gid=0)}, receive, send)

        async with httpx.AsyncClient(transport=httpx.ASGITransport(app=as_root), base_url="http://n/api/v1") as client:
            assert (await client.post("/deployments", json={"spec": SPEC})).status_code == 201
            await plane.until(lambda: plane.deployments.get("shop").status == "ready")
            answer = await client.post("/deployments/shop/services/web/exec", json={"command": ["ls"], "timeout_s": 5})
            assert answer.json()["code"] == 3
            assert [volume["name"] for volume in (await client.get("/volumes")).json()] == ["shop/data"]
            answers = await asyncio.gather(*map(client.get, ("/backups", "/nodes", "/standbys")))
            assert [answer.status_code for answer in answers] == [200] * 3
        assert deps.data.is_running("shop", "web")
        replica = plane.deployments.service("shop", "web").instances[0]
        place = w.ContainerRef(container=replica.container, allocation=replica.allocation)
        chunks = [chunk async for chunk in deps.work(replica, w.RunCommand(place=place, argv=("ls",), timeout_s=5.0))]
        assert msgspec.json.decode(b"".join(chunks))["code"] == 3


async def test_the_separate_dependencies_have_every_part_of_data_that_routes_use(tmp_path: Path) -> None:
    """Also finds uses in branches that no request above reaches."""
    source = "".join(path.read_text() for path in (ROOT / "zlayer" / "api").rglob("*.py"))
    async with serving(tmp_path) as plane:
        assert set(re.findall(r"deps\.data\.(\w+)", source)) - vars(as_old_deps(plane.deps()).data).keys() == set()
