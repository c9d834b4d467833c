"""PostgreSQL standbys with the real controllers and scheduler. The nodes are simulated: a database is a set of rows."""

import asyncio
import contextlib
import random
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

import msgspec
import pytest
from rig.control.fake_nodes import CONFIG, Cluster, running
from rig.waiting import DEADLINE_S

from zlayer.config import Config, NodeLimits, SpecLimits
from zlayer.control import Secrets
from zlayer.control.certificates import Certificates
from zlayer.data import StandbyParts, Standbys
from zlayer.data.databases.running import find_running
from zlayer.data.standby.commits_core import READ_COMMAND
from zlayer.data.standby.standby_core import (
    forget_command,
    inspect_command,
    prepare_command,
    probe_command,
    promote_command,
    unreplicated_command,
    watch_command,
)
from zlayer.errors import ConflictError, HostError, NotFoundError, UnreachableError
from zlayer.link import work as w
from zlayer.model.editions import KNOWN, EditionRecord
from zlayer.model.ids import NodeId
from zlayer.model.security.secrets import SecretRequest
from zlayer.model.storage.data import RestoreRecord
from zlayer.model.storage.standbys import StandbyView
from zlayer.model.storage.volumes import TAKEN_OVER, VolumeKey, VolumeUse
from zlayer.node.runtime import ExecResult
from zlayer.security.keys import KeyringFile
from zlayer.spec import parse
from zlayer.store import CLUSTER

LIMITS = NodeLimits(lease_s=0.4, lost_s=0.8, fence_s=1.0, fence_grace_s=0.1, fence_margin_s=0.1, follow_s=0.3)
QUICK: Config = msgspec.structs.replace(CONFIG, nodes=LIMITS)
TEXT = """\
version: v1
deployment: shop
services:
  db:
    image: {name: "postgres:17"}
    endpoints: [{name: sql, protocol: tcp, port: 5432}]
    volumes: [{name: data, target: /data}]
    placement: {nodes: [NODES]}
    update: {min_healthy_time: 0s}
    standby: {synchronous: false}
"""
DATA: VolumeKey = ("shop", "data")
COPY: VolumeKey = ("shop-db-standby", "data")


class Databases:
    """The data on all nodes, and what the leader does there. Commands fail at random, before or after their effect."""

    def __init__(self, cluster: Cluster, chance: random.Random | None = None) -> None:
        self.cluster = cluster
        self.rows: dict[tuple[NodeId, VolumeKey], set[int]] = {}
        self.promoted: set[NodeId] = set()
        self.has_postgres = True
        self.system_id = "7001"
        self.replied_at = 0
        self._chance = chance

    async def ask(self, node: NodeId, call: w.Work) -> object:
        """Answer as `Nodes` does."""
        match call:
            case w.RunCommand():
                return ExecResult(0, (await self._do(node, lambda: self._answer(node, call.argv))).encode(), b"")
            case w.FinishCopy(step="take over"):
                return await self.take_over(node, call.volume, call.standby)
            case w.ShiftFormer(step="keep volume"):
                kept = (node, (*call.volume, call.former))
                await self._do(node, lambda: self.rows.setdefault(kept, self.rows.pop((node, call.standby), set())))
                return True
            case w.MeasureVolumes():
                await self._do(node, lambda: None)
                return [VolumeUse(folder="", is_empty=(node, volume) not in self.rows) for volume in call.volumes]
            case w.RemoveVolume():
                return await self._do(node, lambda: self.rows.pop((node, call.volume), None))
        raise AssertionError(call)

    async def take_over(self, node: NodeId, volume: VolumeKey, standby: VolumeKey) -> None:
        def rename() -> None:
            if (node, standby) in self.rows:
                self.rows[node, volume] = self.rows.pop((node, standby))
            elif (node, volume) not in self.rows:
                raise NotFoundError("the standby's data is missing")

        await self._do(node, rename)

    async def _do(self, node: NodeId, work: Callable[[], object]) -> str:
        is_reached = (node,) in self.cluster.cache.snapshot(self.cluster.tables.stats)
        if not is_reached or self._fails():
            raise UnreachableError(f"{node} does not answer")
        answer = work()
        if self._fails():
            raise UnreachableError(f"{node} disconnected")
        return str(answer)

    def _fails(self) -> bool:
        return self._chance is not None and self._chance.random() < 0.15

    def _answer(self, home: NodeId, argv: tuple[str, ...]) -> str:
        if not self.has_postgres:
            raise HostError("a command of PostgreSQL failed", why="its image has no psql")
        if argv == prepare_command():
            return "170002 5432 replica 0 /data/db"
        if argv == watch_command():
            if self.system_id != "7001":
                return f"- 0 lost {self.system_id}"
            copies = [node for node in self.cluster.nodes if self.runs("shop-db-standby", node)]
            for copy in copies:
                self.rows[copy, COPY] = set(self.rows.setdefault((home, DATA), set()))
            return f"streaming 0.01 reserved 7001 {self.replied_at}" if copies else "- 0 reserved 7001"
        answers = {READ_COMMAND: "{}", inspect_command(): "7 7 - -", probe_command(): "0 7", forget_command(): ""}
        answers[unreplicated_command()] = ""
        return "1700000000.5 7\n" if argv == promote_command() else answers[argv]

    def runs(self, deployment: str, node: NodeId) -> bool:
        """Return whether a replica of the deployment runs on the node, also if that node is cut off."""
        orders, known = self.cluster.nodes[node].orders, self.cluster.nodes[node].known
        found = orders.assignments if orders is not None else ()
        return any(
            one.allocation.deployment == deployment
            and one.allocation.id in known
            and known[one.allocation.id].phase == "running"
            for one in found
        )


async def create_secrets(cluster: Cluster, folder: Path) -> Secrets:
    keys = KeyringFile(folder / "sealing.keys")
    certificates = Certificates(
        NodeId("n1"), cluster.store, cluster.tables, cluster.cache, keys, cluster.clock, cluster.config
    )
    await certificates.open()
    return Secrets(cluster.tables, cluster.cache, certificates.sealer, cluster.clock)


async def create_standbys(cluster: Cluster, databases: Databases, folder: Path) -> Standbys:
    secrets = await create_secrets(cluster, folder)
    return Standbys(
        StandbyParts(
            tables=cluster.tables,
            cache=cluster.cache,
            clock=cluster.clock,
            services=cluster.admission,
            secrets=secrets,
            volumes=cluster.volumes,
            nodes=databases,
            limits=cluster.config.nodes,
        )
    )


async def until(standbys: Standbys, condition: Callable[[StandbyView], bool]) -> None:
    """Run steps until the condition holds for the only standby."""
    view = None
    try:
        async with asyncio.timeout(DEADLINE_S):
            while True:
                await standbys.run_once()
                view = next(iter(standbys.list()), None)
                if view is not None and condition(view):
                    return
                await asyncio.sleep(0.02)
    except TimeoutError:
        raise AssertionError(f"the standby stays at {view}") from None


async def deploy(cluster: Cluster, nodes: str = "n2, n3") -> None:
    await cluster.tables.edition.put(CLUSTER, EditionRecord(edition=KNOWN.newest))
    spec = parse(TEXT.replace("NODES", nodes), source="shop.yaml", limits=SpecLimits()).require()
    await cluster.admission.admit(spec)
    await cluster.settled("shop")


async def test_what_cannot_work_is_named(tmp_path: Path) -> None:
    async with running(tmp_path, QUICK) as cluster:
        databases = Databases(cluster)
        standbys = await create_standbys(cluster, databases, tmp_path)
        await deploy(cluster, "n1, n2")
        deployed = cluster.cache.snapshot(cluster.tables.deployments)["shop",].value.spec
        assert "waits for a second node" in standbys.warnings(deployed)[0]
        await until(standbys, lambda view: "there is no node for the standby: the cluster has one node" in view.problem)
        await cluster.join("n2")
        databases.has_postgres = False
        await until(standbys, lambda view: "no psql" in view.problem)
        databases.has_postgres = True
        await until(standbys, lambda view: (view.state, view.node) == ("streaming", "n2"))


async def test_a_secret_of_the_user_with_the_standbys_name_is_kept(tmp_path: Path) -> None:
    async with running(tmp_path, QUICK) as cluster:
        await (await create_secrets(cluster, tmp_path)).put("shop-db-standby", SecretRequest(text="mine"))
        standbys = await create_standbys(cluster, Databases(cluster), tmp_path)
        await cluster.join("n2")
        await deploy(cluster, "n1, n2")
        await until(standbys, lambda view: "there is another secret shop-db-standby" in view.problem)
        [secret] = cluster.cache.snapshot(cluster.tables.secrets).values()
        assert (secret.value.version, secret.value.may_use) == (1, ())


async def test_without_its_service_nothing_of_a_standby_remains(tmp_path: Path) -> None:
    async with running(tmp_path, QUICK) as cluster:
        databases = Databases(cluster)
        standbys = await create_standbys(cluster, databases, tmp_path)
        for nodes in ((), ("n2",)):  # the service is deleted first without a standby, then with one
            for name in nodes:
                await cluster.join(name)
            await deploy(cluster, "n1, n2")
            await until(standbys, lambda view: view.state == ("streaming" if nodes else "waiting"))  # noqa: B023
            await cluster.admission.delete("shop")
            async with asyncio.timeout(DEADLINE_S):
                while standbys.list() or cluster.deployments.list():
                    await standbys.run_once()
                    await asyncio.sleep(0.02)
            assert cluster.cache.snapshot(cluster.tables.secrets) == {}
            assert [key for key in cluster.cache.snapshot(cluster.tables.volumes) if key != DATA] == []


async def test_the_database_continues_on_its_node_if_the_standby_is_lost_while_it_takes_over(tmp_path: Path) -> None:
    async with running(tmp_path, QUICK) as cluster:
        for name in ("n2", "n3"):
            await cluster.join(name)
        databases = Databases(cluster)
        standbys = await create_standbys(cluster, databases, tmp_path)
        await deploy(cluster)
        home = NodeId(str(cluster.places("shop")["shop.db.1"]))
        other = NodeId({"n2": "n3", "n3": "n2"}[home])
        await until(standbys, lambda view: view.state == "streaming")
        await power_off(cluster, home)
        await until(standbys, lambda view: view.state == "promoting")
        await cluster.volumes.unlock([DATA], "is being")  # as another operation of a killed leader does
        assert cluster.cache.snapshot(cluster.tables.volumes)[DATA].value.busy == TAKEN_OVER
        await power_off(cluster, other)
        await until(standbys, lambda view: "neither" in view.problem)
        cluster.wake(home)
        await until(standbys, lambda _: databases.runs("shop", home))
        cluster.wake(other)
        await until(standbys, lambda view: (view.state, view.node) == ("streaming", other))


@contextlib.asynccontextmanager
async def streaming(folder: Path) -> AsyncIterator[tuple[Cluster, Databases, Standbys, NodeId, NodeId]]:
    """Yield a database with one row and its standby, with the nodes of both."""
    async with running(folder, QUICK) as cluster:
        for name in ("n2", "n3"):
            await cluster.join(name)
        databases = Databases(cluster)
        standbys = await create_standbys(cluster, databases, folder)
        await deploy(cluster)
        home = NodeId(str(cluster.places("shop")["shop.db.1"]))
        databases.rows[home, DATA] = {1}
        await until(standbys, lambda view: view.state == "streaming")
        yield cluster, databases, standbys, home, NodeId({"n2": "n3", "n3": "n2"}[home])


@pytest.mark.parametrize("change", ["down", "no standby"])
async def test_the_last_copy_of_a_database_is_kept_and_can_take_over(tmp_path: Path, change: str) -> None:
    async with streaming(tmp_path) as (cluster, databases, standbys, home, other):
        with_standby = cluster.cache.snapshot(cluster.tables.deployments)["shop",].value.spec
        await power_off(cluster, home)
        await until(standbys, lambda _: (home,) not in cluster.cache.snapshot(cluster.tables.stats))
        with pytest.raises(ConflictError, match=f"has a standby on {other}"):
            await cluster.volumes.release("shop/data")
        if change == "down":
            await cluster.admission.delete("shop")
        else:
            text = TEXT.replace("NODES", "n2, n3").replace("    standby: {synchronous: false}\n", "")
            await cluster.admission.admit(parse(text, source="shop.yaml", limits=SpecLimits()).require())
        await until(standbys, lambda view: "may have the last copy" in view.problem)
        assert databases.rows[other, COPY] == {1}
        if change == "down":
            await until(standbys, lambda _: ("shop",) not in cluster.cache.snapshot(cluster.tables.deployments))
        await cluster.admission.admit(with_standby)
        await until(standbys, lambda _: databases.runs("shop", other))
        assert databases.rows[other, DATA] == {1}


@pytest.mark.parametrize("has_secret", [True, False])
async def test_a_standby_that_is_deployed_again_during_its_removal_is_built_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_secret: bool
) -> None:
    remove, has_paused = Secrets.remove, asyncio.Event()

    async def interrupt(secrets: Secrets, name: str) -> None:
        if not has_secret:
            await remove(secrets, name)
        has_paused.set()
        raise UnreachableError("the store does not answer")

    async with streaming(tmp_path) as (cluster, databases, standbys, _, other):
        monkeypatch.setattr(Secrets, "remove", interrupt)
        text = TEXT.replace("NODES", "n2, n3").replace("    standby: {synchronous: false}\n", "")
        await cluster.admission.admit(parse(text, source="shop.yaml", limits=SpecLimits()).require())
        await until(standbys, lambda _: has_paused.is_set())
        await deploy(cluster)
        await until(standbys, lambda view: view.state == "streaming" and databases.runs("shop-db-standby", other))
        assert databases.rows[other, COPY] == {1}


async def test_a_standby_that_no_longer_replies_does_not_count_as_current(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("zlayer.data.standby.standby_upkeep.SILENT_S", 0.2)
    async with streaming(tmp_path) as (cluster, databases, standbys, _, _):
        databases.replied_at = 5
        await until(standbys, lambda view: (view.state, view.problem) == ("interrupted", "it does not reply"))
        record = cluster.cache.snapshot(cluster.tables.standbys)["shop", "db"].value
        assert record.current_at < record.since - 0.2
        databases.replied_at = 15
        await until(standbys, lambda view: view.state == "streaming")


async def test_a_database_that_was_created_again_does_not_replace_its_standby(tmp_path: Path) -> None:
    async with streaming(tmp_path) as (cluster, databases, standbys, home, other):
        databases.rows[home, DATA], databases.system_id = set(), "7002"
        await until(standbys, lambda view: "another database" in view.problem)
        await cluster.admission.delete("shop")
        await until(standbys, lambda _: ("shop",) not in cluster.cache.snapshot(cluster.tables.deployments))
        await standbys.run_once()
        assert databases.runs("shop-db-standby", other)
        assert databases.rows[other, COPY] == {1}


async def test_after_a_takeover_passwords_are_changed_only_in_the_new_server(tmp_path: Path) -> None:
    async with streaming(tmp_path) as (cluster, databases, standbys, home, other):
        service = cluster.cache.snapshot(cluster.tables.deployments)["shop",].value.spec.services["db"]

        def find_nodes() -> list[NodeId]:
            return [one.node for one in find_running(cluster.tables, cluster.cache, "shop", service, is_current=False)]

        await power_off(cluster, home)
        await until(standbys, lambda _: databases.runs("shop", other) and other in find_nodes())
        assert find_nodes() == [other]


async def test_a_restore_builds_the_standby_again(tmp_path: Path) -> None:
    async with streaming(tmp_path) as (cluster, databases, standbys, home, other):
        restore = RestoreRecord(volume=DATA, kept=("kept", "data"), node=home, backup="a", at=cluster.clock.now())
        await cluster.cache.write(
            cluster.tables, (), (cluster.tables.data_restores.op_put(("shop", "db", "kept"), restore),)
        )
        await until(standbys, lambda _: (other, COPY) not in databases.rows)
        await until(standbys, lambda view: view.state == "streaming")


@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.long) for seed in (2, 3))])
async def test_whatever_fails_one_database_runs_and_has_every_streamed_row(tmp_path: Path, seed: int) -> None:
    chance = random.Random(seed)
    async with running(tmp_path, QUICK) as cluster:
        for name in ("n2", "n3"):
            await cluster.join(name)
        databases = Databases(cluster, chance)
        standbys = await create_standbys(cluster, databases, tmp_path)
        await deploy(cluster)
        for number in range(3):
            await until(standbys, lambda view: view.state == "streaming")
            (home,) = [node for node in cluster.nodes if databases.runs("shop", node)]
            rows = databases.rows.setdefault((home, DATA), set())
            rows.add(number)
            await until(standbys, lambda view: number in databases.rows.get((NodeId(view.node), COPY), ()))  # noqa: B023
            await power_off(cluster, home)
            steps = chance.randrange(60)
            for _ in range(steps):
                await take_step(standbys, chance)
                assert sum(databases.runs("shop", node) for node in cluster.nodes) <= 1
            if chance.random() < 0.5:  # a new leader, which knows only the records
                standbys = await create_standbys(cluster, databases, tmp_path)
            cluster.wake(home)
            await until(standbys, lambda _: any(databases.runs("shop", node) for node in cluster.nodes))
            running_on = [node for node in cluster.nodes if databases.runs("shop", node)]
            assert len(running_on) == 1
            assert databases.rows[running_on[0], DATA] == set(range(number + 1))


async def take_step(standbys: Standbys, chance: random.Random) -> None:
    """Do one step, or cancel it in the middle as the loss of the leader's lease does."""
    step: Awaitable[None] = standbys.run_once()
    try:
        async with asyncio.timeout(chance.choice([0.002, 0.01, 5])):
            await step
    except TimeoutError:
        pass
    await asyncio.sleep(0.05)  # the pace of the random steps: nodes and scheduler act meanwhile, and nothing is awaited


async def power_off(cluster: Cluster, node: NodeId) -> None:
    await cluster.silence(node)
    cluster.nodes[node].known.clear()


async def test_a_ready_database_is_not_called_unready_while_its_standby_is_prepared(tmp_path: Path) -> None:
    async with running(tmp_path, QUICK) as cluster:
        databases, seen = Databases(cluster), []
        standbys = await create_standbys(cluster, databases, tmp_path)
        await deploy(cluster, "n1, n2")
        await until(standbys, lambda view: bool(view.problem))
        [stored] = cluster.cache.snapshot(cluster.tables.standbys).values()
        earlier = msgspec.structs.replace(stored.value, problem="shop/db is not ready", fix="zlayer volume move")
        await cluster.tables.standbys.put(stored.key, earlier)
        await cluster.join("n2")
        ask = databases.ask

        async def look_and_ask(node: NodeId, call: w.Work) -> object:
            if isinstance(call, w.RunCommand) and call.argv == prepare_command():
                seen.extend(view.problem for view in standbys.list())
            return await ask(node, call)

        databases.ask = look_and_ask
        await until(standbys, lambda view: view.state == "streaming")
        assert seen == [""]
