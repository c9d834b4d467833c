"""Nodes and join tokens of a cluster, over the API and the command line."""

import asyncio
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import msgspec
import pytest
from rig.control.control_plane import NODE, ROOT, ControlPlane, serving
from rig.specs import deployment

from zlayer.daemon.cluster.shared_settings import write_cluster_records
from zlayer.model.cluster_api import ClusterView, ServerView
from zlayer.model.ids import NodeId
from zlayer.model.node import NodeRecord, OutageRecord
from zlayer.model.storage.continuous import ContinuousRecord, Span, TargetChanges
from zlayer.model.storage.data import DataBackup, TargetRecord
from zlayer.security.keys import read_token

WORKER = NodeRecord(
    id=NodeId("nffffffffffff"), name="web-2", version="0.1.0", cpu_millicores=4000, memory_bytes=2**33, role="worker"
)


@pytest.fixture
async def plane(tmp_path: Path) -> AsyncIterator[ControlPlane]:
    async with serving(tmp_path) as plane:
        await write_cluster_records(plane.store, plane.tables, plane.sharing, plane.clock)
        await plane.tables.nodes.put(WORKER.id, WORKER)
        await plane.until(lambda: len(plane.cache.snapshot(plane.tables.nodes)) == 2)
        await plane.until(lambda: (NODE,) in plane.cache.snapshot(plane.tables.stats))  # until the node has reported
        yield plane


async def test_nodes_are_listed_and_found_by_name(plane: ControlPlane) -> None:
    found = (await plane.request("GET", "/api/v1/nodes")).json
    assert [(one["name"], one["role"], one["state"]) for one in found] == [
        ("node-1", "server", "ready"),
        ("web-2", "worker", "joined"),
    ]
    one = (await plane.request("GET", "/api/v1/nodes/WEB-2")).json
    assert one["node"]["id"] == WORKER.id
    missing = await plane.request("GET", "/api/v1/nodes/web-3")
    assert (missing.status, "node-1, web-2" in missing.json["message"]) == (404, True)
    shown = await plane.zlayer("node", "ls")
    assert [line.split()[0] for line in shown.out.splitlines()] == ["NAME", "node-1", "web-2"]
    await plane.tables.outages.put(WORKER.id, OutageRecord(state="unknown", since=plane.clock.now()))
    assert "run `zlayer serve` on it" in (await plane.zlayer("node", "describe", "web-2")).out


async def test_another_node_is_cordoned_drained_and_labelled(plane: ControlPlane) -> None:
    assert (
        await plane.zlayer("node", "cordon", "web-2")
    ).out == "web-2 gets no new replicas; its 0 replicas keep running\n"
    record = (await plane.tables.nodes.get(WORKER.id)).value
    assert record is not None
    assert (record.is_cordoned, record.is_drained) == (True, False)
    await plane.upstream.register(WORKER)  # the node restarts
    record = (await plane.tables.nodes.get(WORKER.id)).value
    assert record is not None
    assert record.is_cordoned
    assert (await plane.zlayer("node", "drain", "web-2")).out == "web-2 is drained\n"
    assert (await plane.zlayer("node", "undrain", "web-2")).out == "web-2 accepts replicas again\n"
    record = (await plane.tables.nodes.get(WORKER.id)).value
    assert record is not None
    assert (record.is_cordoned, record.is_drained) == (False, False)
    assert (await plane.zlayer("node", "label", "web-2", "disk=ssd")).out == "web-2: disk=ssd\n"
    own = (await plane.tables.nodes.get(NODE)).value
    assert own is not None
    assert (own.is_drained, own.labels) == (False, {})


async def test_a_removed_node_loses_its_keys_and_the_only_server_cannot_be_removed(plane: ControlPlane) -> None:
    done = await plane.zlayer("node", "rm", "web-2", "--yes")
    assert (done.code, done.out.partition(";")[0]) == (0, "web-2 removed")
    assert (await plane.tables.nodes.get(WORKER.id)).value is None
    refused = await plane.zlayer("node", "rm", "node-1", "--yes")
    assert (refused.code, "it is the only server" in refused.err) == (1, True)


@pytest.mark.parametrize("members", [("node-1", "s2", "s3"), ()], ids=["three servers", "after a recovery"])
async def test_removing_one_of_three_members_warns_before_it_asks(
    plane: ControlPlane, monkeypatch: pytest.MonkeyPatch, members: tuple[str, ...]
) -> None:
    servers = tuple(ServerView(name=name, id=name, host=name, state="votes") for name in members)
    monkeypatch.setattr(
        "rig.control.control_plane.SINGLE_SERVER", ClusterView(store="sqlite", may_fail=0, servers=servers)
    )
    for name in ("s2", "s3"):
        await plane.tables.nodes.put(name, msgspec.structs.replace(WORKER, id=name, name=name, role="server"))
    asked = await plane.zlayer("node", "rm", "s3")
    assert (asked.code, "the cluster needs both node-1 and s2" in asked.err) == (2, bool(members))


async def test_a_prediction_counts_the_backups_and_moments_at_present_targets(plane: ControlPlane) -> None:
    async def predict(*writes: object) -> str:
        await plane.cache.write(tables, (), writes)
        return str((await plane.get("/api/v1/cluster?dependents=true")).json["dependents"])

    tables, now, key = plane.tables, plane.clock.now(), ("shop", "db")
    await plane.deployed(deployment("shop", db={"image": {"name": "db:1"}, "volumes": [{"name": "a", "target": "/a"}]}))
    backup = DataBackup(id="a", deployment="shop", service="db", method="files", made_at=now - 9 * 3600, target="nas")
    assert "it has no backup" in await predict(tables.data_backups.op_put((*key, "a"), backup))
    assert "is 9h old" in await predict(tables.data_targets.op_put("nas", TargetRecord(address="/nas", added_at=now)))
    span = Span(history="h", number=1, since=1.0, until=now - 3 * 3600, end=1)
    changes = ContinuousRecord(targets=(TargetChanges(target="nas", spans=(span,)),))
    assert "is 3h old" in await predict(tables.data_continuous.op_put(key, changes))


async def test_a_join_token_is_shown_once_and_revoked_by_its_id(plane: ControlPlane) -> None:
    made = await plane.zlayer("token", "create", "--ttl", "10m")
    token = read_token(made.out).token
    own = await plane.zlayer("token", "create", "--service", "Shop.web")
    assert read_token(own.out).token.service == "shop/web"
    assert token.servers == ("127.0.0.1:3669",)
    listed = await plane.zlayer("token", "ls", "-o", "json")
    assert made.out.strip() not in listed.out
    assert token.id in listed.out
    assert (await plane.zlayer("token", "rm", token.id)).out == f"{token.id} revoked\n"
    again = await plane.zlayer("token", "rm", token.id)
    assert (again.code, "zlayer token ls" in again.err) == (1, True)


async def test_devctl_creates_the_same_join_token(plane: ControlPlane) -> None:
    argv = ("-m", "zlayer.cli.devctl.devctl", "generate", "join-token", "--socket", str(plane.socket))
    child = await asyncio.create_subprocess_exec(sys.executable, *argv, stdout=asyncio.subprocess.PIPE, cwd=ROOT)
    out, _ = await child.communicate()
    assert read_token(out.decode()).token.servers == ("127.0.0.1:3669",)


@pytest.mark.parametrize("ttl", [0, -1, 1e12])
async def test_an_invalid_token_lifetime_is_refused(plane: ControlPlane, ttl: float) -> None:
    assert (await plane.request("POST", "/api/v1/tokens", {"ttl_s": ttl})).status == 400
