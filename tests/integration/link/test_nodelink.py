"""The link between nodes and servers over real TLS: who gets which orders, who may report what, and what a lost server
causes."""

import asyncio
import contextlib
from collections.abc import AsyncGenerator, AsyncIterator
from pathlib import Path
from unittest.mock import Mock

import grpc
import grpc.aio
import msgspec
import pytest
from rig.link import CLOCK, SERVER, following, replaced, serving
from rig.waiting import DEADLINE_S, until

from zlayer.base.aio import supervise
from zlayer.config import LoopLimits
from zlayer.errors import (
    ConflictError,
    NotFoundError,
    NotServedError,
    StoreError,
    StoreUnavailableError,
    UnreachableError,
)
from zlayer.link import Credentials, FollowedState, LinkUpstream, LogRequest
from zlayer.link.reverse_calls import ReadLogs
from zlayer.link.stream_core import ReceivedOrders
from zlayer.link.wire_core import ORDERS, SERVICE, Greeting, encode
from zlayer.link.work import Attach, ContainerRef, DoWork, ReadFiles, Work, WriteFiles
from zlayer.model.allocation import AllocationStatus, ExitRecord
from zlayer.model.deployment import ImageSpec, Service
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.node import NodeStats
from zlayer.model.security.certificate_records import place_of
from zlayer.model.security.registry_secrets import RegistrySecret
from zlayer.node.images import Credential
from zlayer.node.runtime import LogLine
from zlayer.security.keys import Authority, create_authority, request_certificate
from zlayer.store import CLUSTER

LOOP = LoopLimits(pause_s=0.05)
WEB = Service(name="web", image=ImageSpec(name="web:1", pull_secret="mine"))
RUNS = AllocationStatus(id=AllocationId("shop-web"), node=NodeId("n2"), attempt=1, phase="running")


async def test_each_node_gets_its_own_orders_and_the_common_routing(tmp_path: Path) -> None:
    async with serving(tmp_path / "store") as hub:
        two, three = await hub.join("n2"), await hub.join("n3")
        async with following(hub, two) as first, following(hub, three) as second:
            await hub.deploy(WEB, "n2")
            await until(lambda: first.has("shop-web") and second.newest and second.newest.revision)
            await until(lambda: second.newest == msgspec.structs.replace(first.newest, assignments=()))
            assert first.upstream.problem == ""


async def test_a_node_of_an_earlier_release_gets_complete_orders_each_time(tmp_path: Path) -> None:
    async with serving(tmp_path / "store") as hub:
        two = await hub.join("n2")
        async with following(hub, two) as node, asyncio.timeout(DEADLINE_S):
            await until(lambda: node.newest)
            greeting = Greeting(cluster="c1", epoch=1, node=two.record)
            ask = node.upstream._connection.channel().unary_stream(f"/{SERVICE}/{ORDERS}")
            stream = ask(encode(greeting))
            for name in ("one", "two"):
                await hub.deploy(WEB, "n2", name)
                orders = ReceivedOrders().take(await stream.read())
                while f"{name}-web" not in [assignment.allocation.id for assignment in orders.assignments]:
                    orders = ReceivedOrders().take(await stream.read())
            stream.cancel()


async def test_reports_are_stored_and_a_node_cannot_report_for_another(tmp_path: Path) -> None:
    async with serving(tmp_path / "store") as hub:
        two, three = await hub.join("n2"), await hub.join("n3")
        await hub.deploy(WEB, "n2")
        async with following(hub, two) as first, following(hub, three) as second:
            await first.upstream.report_status([RUNS])
            await first.upstream.report_stats(NodeStats(node=NodeId("n2"), at=CLOCK.now(), routing_revision=3))
            assert (await hub.tables.status.get("shop-web")).value == RUNS
            assert (await hub.tables.stats.get("n2")).value is not None
            with pytest.raises(StoreError, match="node n3 cannot report for n2"):
                await second.upstream.report_status([RUNS])
            with pytest.raises(StoreError, match="node n3 cannot report for n2"):
                await second.upstream.report_stats(NodeStats(node=NodeId("n2"), at=0.0))
            async with asyncio.timeout(DEADLINE_S):
                while not hub.missing:  # a notice is dropped if the server does not answer in time
                    await first.upstream.note_missing("a.example")
            assert set(hub.missing) == {"a.example"}


async def test_a_node_that_missed_two_ca_rotations_reconnects(tmp_path: Path) -> None:
    async with serving(tmp_path / "store") as hub:
        away = await hub.join("n2")
        hub.follow_authority()
        between = await hub.join("n3")
        hub.follow_authority()
        new = await hub.join("n4")
        async with following(hub, away) as one, following(hub, between) as two, following(hub, new) as three:
            await until(lambda: one.newest and two.newest and three.newest)


async def test_a_server_of_another_ca_is_not_followed(tmp_path: Path) -> None:
    async with serving(tmp_path / "store") as hub:
        member = await hub.join("n2")
        hub.authority = Authority(*create_authority("test", CLOCK.now()))
        hub.shown = hub.credentials(SERVER, is_server=True)
        async with following(hub, member) as node:
            await until(lambda: node.upstream.problem)
            assert node.newest is None


async def test_a_slow_clock_does_not_make_a_replica_healthy_for_longer(tmp_path: Path) -> None:
    """A rollout must not continue before its replicas have proved stable."""
    async with serving(tmp_path / "store") as hub:
        two = await hub.join("n2")
        await hub.deploy(WEB, "n2")
        async with following(hub, two) as node:
            for _ in range(2):
                await node.upstream.report_stats(NodeStats(node=NodeId("n2"), at=CLOCK.now() - 60))
            await node.upstream.report_status([msgspec.structs.replace(RUNS, healthy_since=CLOCK.now() - 60)])
        stored = (await hub.tables.status.get("shop-web")).value
        assert stored is not None
        assert stored.healthy_since == pytest.approx(CLOCK.now(), abs=5)


async def test_a_slightly_fast_clock_reports_no_time_in_the_future(tmp_path: Path) -> None:
    """Controllers ignore timestamps in the future, and a rollout would continue at once."""
    async with serving(tmp_path / "store") as hub:
        two = await hub.join("n2")
        await hub.deploy(WEB, "n2")
        async with following(hub, two) as node:
            ahead = CLOCK.now() + 60  # far enough ahead for a slow test, but not yet reported as a wrong clock
            ended = ExitRecord(code=1, at=ahead)
            await node.upstream.report_status([msgspec.structs.replace(RUNS, healthy_since=ahead, last_exit=ended)])
        stored = (await hub.tables.status.get("shop-web")).value
        assert stored is not None
        assert stored.healthy_since is not None
        assert stored.last_exit is not None
        assert max(stored.healthy_since, stored.last_exit.at) <= CLOCK.now()


async def test_a_server_uses_the_pull_secret_of_the_service_on_that_node(tmp_path: Path) -> None:
    async with serving(tmp_path / "store") as hub:
        two, three = await hub.join("n2"), await hub.join("n3")
        await hub.deploy(
            msgspec.structs.replace(WEB, image=ImageSpec(name="127.0.0.1:5000/a:1", pull_secret="s")), "n2"
        )
        async with following(hub, two) as first, following(hub, three) as second:
            await until(lambda: first.has("shop-web") and second.newest)
            for node in (first, second):
                assert await node.upstream.given_image("127.0.0.1:5000/a:1", "always") is None
        assert hub.images == [("127.0.0.1:5000/a:1", "s"), ("127.0.0.1:5000/a:1", "")]


async def test_a_node_cannot_change_its_name_role_or_subnet(tmp_path: Path) -> None:
    async with serving(tmp_path / "store") as hub:
        two = await hub.join("n2")
        two.record = replaced(two.record, name="other", role="server", slice=9, cpu_millicores=4000)
        async with following(hub, two) as node:
            await until(lambda: node.newest)
            stored = (await hub.tables.nodes.get("n2")).value
            assert stored is not None
            assert (stored.name, stored.role, stored.slice, stored.cpu_millicores) == ("n2", "worker", 2, 4000)


async def test_a_pull_secret_is_sent_only_to_the_node_that_needs_it(tmp_path: Path) -> None:
    async with serving(tmp_path / "store") as hub:
        records = hub.tables.registry_secrets
        place = place_of(records.store_key("mine"), "credential")
        sealed = hub.ring.seal(msgspec.json.encode(Credential(username="u", password="p")), place)
        await records.put(
            "mine", RegistrySecret(name="mine", registry="r", username="u", credential=sealed, made_at=0.0)
        )
        two, three = await hub.join("n2"), await hub.join("n3")
        await hub.deploy(WEB, "n2")
        async with following(hub, two) as first, following(hub, three) as second:
            await until(lambda: first.has("shop-web") and second.newest)
            found = await first.upstream.registry_secret("mine")
            assert found is not None
            assert b'"p"' in two.ring.unseal(found.credential, found.place)
            with pytest.raises(StoreError):
                await second.upstream.registry_secret("mine")


async def test_a_restarted_server_is_followed_again_within_seconds(tmp_path: Path) -> None:
    async with serving(tmp_path / "store") as hub:
        two = await hub.join("n2")
        await hub.deploy(WEB, "n2")
        async with following(hub, two) as node:
            await until(lambda: node.has("shop-web"))
            await hub.link.close()
            await until(lambda: node.upstream.problem)
            report = asyncio.create_task(node.upstream.report_status([RUNS]))
            with pytest.raises(StoreUnavailableError, match="no server answers this node"):
                await node.upstream.registry_secret("mine")
            assert not report.done()
            await hub.deploy(WEB, "n2", "late")
            await hub.open()
            await until(lambda: node.has("late-web"))
            async with asyncio.timeout(DEADLINE_S):
                await report
            assert (await hub.tables.status.get("shop-web")).value == RUNS


async def test_a_removed_node_is_refused_at_every_call(tmp_path: Path) -> None:
    async with serving(tmp_path / "store") as hub:
        two = await hub.join("n2")
        async with following(hub, two) as node:
            await until(lambda: node.newest)
            await hub.tables.nodes.delete("n2")
            await until(lambda: "removed from the cluster" in node.upstream.problem)
            with pytest.raises(StoreError):
                await node.upstream.certify(request_certificate("n2")[0])
            await hub.known()
            assert (await hub.tables.nodes.get("n2")).value is None  # another call does not restore the record


async def test_a_node_gets_a_new_certificate(tmp_path: Path) -> None:
    async with serving(tmp_path / "store") as hub:
        two = await hub.join("n2")
        async with following(hub, two) as node:
            request, key = request_certificate("n2")
            chain = await node.upstream.certify(request)
            two.credentials = Credentials(authority=two.credentials.authority, chain=chain.encode(), key=key.encode())
        async with following(hub, two) as node:
            await until(lambda: node.newest)


async def test_the_server_gives_grpc_each_certificate_once(tmp_path: Path, monkeypatch) -> None:
    configure = Mock(wraps=grpc.ssl_server_certificate_configuration)
    monkeypatch.setattr(grpc, "ssl_server_certificate_configuration", configure)
    async with serving(tmp_path / "store") as hub:
        for count in (1, 2):
            for name in ("a", "b", "c"):
                async with following(hub, await hub.join(f"{name}{count}")) as node:
                    await until(lambda: node.newest)
            assert configure.call_count == count
            hub.follow_authority()


async def test_a_client_without_a_node_certificate_is_refused(tmp_path: Path) -> None:
    async with serving(tmp_path / "store") as hub, serving(tmp_path / "other", "c2") as other:
        two = await hub.join("n2")
        leaf = hub.authority.issue(["n2"], now=CLOCK.now(), life_s=60.0)  # the certificate of a service
        service = Credentials(authority=two.credentials.authority, chain=leaf.chain_pem.encode(), key=leaf.key_pem)
        foreign = (await other.join("n2")).credentials
        for wrong in (service, foreign, msgspec.structs.replace(foreign, authority=two.credentials.authority)):
            two.credentials = wrong
            async with following(hub, two) as node:
                await until(lambda node=node: node.upstream.problem != "no server has answered yet")
                assert not node.seen


async def test_a_worker_cannot_impersonate_a_server(tmp_path: Path) -> None:
    async with serving(tmp_path / "store") as hub:
        two, three = await hub.join("n2"), await hub.join("n3")
        hub.shown = three.credentials
        async with following(hub, two) as node:
            await until(lambda: node.upstream.problem != "no server has answered yet")
            assert not node.seen


async def test_an_older_state_is_followed_only_after_an_operator_confirms(tmp_path: Path) -> None:
    async with serving(tmp_path / "store") as hub:
        two = await hub.join("n2")
        before = FollowedState(cluster="c1", epoch=1, revision=1000)
        async with following(hub, two, before) as node:
            await until(lambda: "went back from revision 1000" in node.upstream.problem)
            assert not node.seen
            node.upstream.confirm()
            await until(lambda: node.newest)
            assert node.newest is not None
            assert node.newest.revision > 1000
            assert node.newest.routing.revision == node.newest.revision
            stats = NodeStats(node=NodeId("n2"), at=CLOCK.now(), routing_revision=node.newest.revision)
            await node.upstream.report_stats(stats)
            stored = (await hub.tables.stats.get("n2")).value
            assert stored is not None
            assert 0 < stored.routing_revision < 100  # counted in the restored store's revisions
            with pytest.raises(ConflictError, match="nothing to confirm"):
                node.upstream.confirm()
        async with following(hub, two, node.saved[-1]) as again:
            await until(lambda: again.newest)
            assert again.newest is not None
            assert again.newest.revision > 1000


async def test_a_node_that_joined_again_follows_its_new_server(tmp_path: Path) -> None:
    """`followed.json` still names the destroyed servers."""
    async with serving(tmp_path / "store") as hub:
        two = await hub.join("n2")
        before = FollowedState(cluster="c1", epoch=1, servers=("127.0.0.1:1", "127.0.0.1:2"))
        async with following(hub, two, before) as node:
            await until(lambda: node.newest)


async def test_a_new_epoch_is_followed_only_after_confirmation(tmp_path: Path) -> None:
    async with serving(tmp_path / "store") as hub:
        two = await hub.join("n2")
        async with following(hub, two) as node:
            await until(lambda: node.newest)
            identity = (await hub.tables.identity.get(CLUSTER)).value
            assert identity is not None
            await hub.tables.identity.put(CLUSTER, msgspec.structs.replace(identity, epoch=2))
            await until(lambda: "restored: epoch 2" in node.upstream.problem)
            seen = len(node.seen)
            await hub.deploy(WEB, "n2")
            node.upstream.confirm()
            await until(lambda: node.has("shop-web"))
            assert {one.epoch for one in node.seen[seen:]} == {2}


async def test_malformed_calls_are_refused(tmp_path: Path) -> None:
    async with serving(tmp_path / "store") as hub:
        two = await hub.join("n2")
        async with following(hub, two) as node:
            await until(lambda: node.newest)
            channel = node.upstream._connection.channel()
            for name in ("report_status", "secret"):
                with pytest.raises(grpc.aio.AioRpcError, match="cannot be decoded"):
                    await channel.unary_unary(f"/zlayer.NodeLink/{name}")(b"{", timeout=2)
            with contextlib.suppress(grpc.aio.AioRpcError):
                await channel.unary_unary("/zlayer.NodeLink/nothing")(b"{}", timeout=2)
            assert node.upstream.problem == ""


def answering_by(upstream: LinkUpstream, read: ReadLogs, do: DoWork) -> "asyncio.Task[None]":
    return asyncio.create_task(supervise("questions", lambda: upstream.answer(read, do, str), CLOCK, LOOP))


async def do_nothing(_: Work, pieces: AsyncIterator[bytes]) -> AsyncGenerator[bytes, None]:
    async for piece in pieces:
        yield piece


async def test_logs_are_read_on_their_node_until_the_reader_leaves(tmp_path: Path) -> None:
    open_readers: list[int] = []

    async def read(asked: LogRequest) -> AsyncGenerator[LogLine, None]:
        open_readers.append(1)
        try:
            for number in range(asked.lines or 0):
                yield LogLine(float(number), "stdout", f"line {number}")
            if asked.follow:
                await asyncio.Event().wait()
            if asked.attempt == 2:
                raise NotFoundError("there is no log")
        finally:
            open_readers.pop()

    async with serving(tmp_path / "store") as hub:
        two = await hub.join("n2")
        reverse_calls = hub.link.reverse_calls
        asked = LogRequest(allocation=AllocationId("a1"), attempt=1, lines=5000)
        with pytest.raises(UnreachableError, match="n2 does not answer"):
            await anext(reverse_calls.logs(two.record.id, asked))
        async with following(hub, two) as node:
            answering = asyncio.create_task(
                supervise("questions", lambda: node.upstream.answer(read, do_nothing, str), CLOCK, LOOP)
            )
            await until(lambda: two.record.id in reverse_calls._queues)
            assert [line.text async for line in reverse_calls.logs(two.record.id, asked)] == [
                f"line {number}" for number in range(5000)
            ]
            with pytest.raises(NotFoundError, match="there is no log"):
                [line async for line in reverse_calls.logs(two.record.id, msgspec.structs.replace(asked, attempt=2))]
            followed = msgspec.structs.replace(asked, follow=True)
            async with contextlib.aclosing(reverse_calls.logs(two.record.id, followed)) as lines:
                assert (await anext(lines)).text == "line 0"
                assert open_readers == [1]
            await until(lambda: not open_readers)
            async with contextlib.aclosing(reverse_calls.logs(two.record.id, followed)) as lines:
                await anext(lines)
                answering.cancel()
                with pytest.raises(UnreachableError, match="the node disconnected"):
                    async for _ in lines:
                        pass
            await until(lambda: not open_readers)
            await asyncio.gather(answering, return_exceptions=True)


async def test_work_runs_on_the_node_and_ends_when_either_side_leaves(tmp_path: Path) -> None:
    place = ContainerRef(container="zl-0", allocation=AllocationId("a1"))
    under_way: list[Work] = []

    async def do(work: Work, pieces: AsyncIterator[bytes]) -> AsyncGenerator[bytes, None]:
        under_way.append(work)
        try:
            match work:
                case WriteFiles():
                    yield str(sum([len(piece) async for piece in pieces])).encode()
                case ReadFiles(path="/missing"):
                    raise ConflictError("there is no /missing", why="nobody made it")
                case ReadFiles():
                    yield bytes(3_000_000)
                case _:
                    yield b"begun"
                    await asyncio.Event().wait()
        finally:
            under_way.remove(work)

    async def read(_: LogRequest) -> AsyncGenerator[LogLine, None]:
        yield LogLine(0.0, "stdout", "")

    async def archive() -> AsyncIterator[bytes]:
        for _ in range(100):
            yield bytes(70_000)

    async with serving(tmp_path / "store") as hub:
        two = await hub.join("n2")
        reverse_calls, name = hub.link.reverse_calls, two.record.id
        async with following(hub, two) as node:
            answering = answering_by(node.upstream, read, do)
            await until(lambda: name in reverse_calls._queues)
            sent = reverse_calls.work(name, WriteFiles(place=place, path="/a"), archive())
            assert [piece async for piece in sent] == [b"7000000"]
            got = reverse_calls.work(name, ReadFiles(place=place, path="/a"))
            assert sum([len(piece) async for piece in got]) == 3_000_000
            with pytest.raises(ConflictError, match="there is no /missing: nobody made it"):
                await anext(reverse_calls.work(name, ReadFiles(place=place, path="/missing")))
            async with contextlib.aclosing(reverse_calls.work(name, Attach(place=place))) as followed:
                assert await anext(followed) == b"begun"
                assert under_way
            await until(lambda: not under_way)
            async with contextlib.aclosing(reverse_calls.work(name, Attach(place=place))) as followed:
                await anext(followed)
                answering.cancel()
                with pytest.raises(UnreachableError, match="the node disconnected"):
                    await anext(followed)
            await until(lambda: not under_way)
            await asyncio.gather(answering, return_exceptions=True)


class FutureWork(msgspec.Struct, frozen=True, tag=True):
    """A type of work that only the next release knows."""


async def test_unknown_work_from_a_newer_server_is_refused_and_other_work_continues(tmp_path: Path) -> None:
    async def do(_: Work, __: AsyncIterator[bytes]) -> AsyncGenerator[bytes, None]:
        yield b"begun"
        await go_on.wait()
        yield b"done"

    async def read(_: LogRequest) -> AsyncGenerator[LogLine, None]:
        yield LogLine(0.0, "stdout", "")

    go_on = asyncio.Event()
    async with serving(tmp_path / "store") as hub:
        two = await hub.join("n2")
        reverse_calls, name = hub.link.reverse_calls, two.record.id
        async with following(hub, two) as node:
            answering = answering_by(node.upstream, read, do)
            await until(lambda: reverse_calls.has(name))
            place = ContainerRef(container="zl-0", allocation=AllocationId("a1"))
            async with contextlib.aclosing(reverse_calls.work(name, Attach(place=place))) as followed:
                assert await anext(followed) == b"begun"
                with pytest.raises(NotServedError, match="the node cannot do this yet: its zlayer is older"):
                    await anext(reverse_calls.work(name, FutureWork()))  # this release has no such type
                go_on.set()
                assert await anext(followed) == b"done"
            answering.cancel()
            await asyncio.gather(answering, return_exceptions=True)
