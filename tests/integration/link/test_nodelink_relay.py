"""Requests to a node that follows another server are relayed by that server: over real TLS, with one state for both
servers."""

import asyncio
import contextlib
from collections.abc import AsyncGenerator, AsyncIterator, Collection
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import grpc
import pytest
from rig.link import CLOCK, LIMITS, Follower, Hub, Member, following, serving
from rig.waiting import DEADLINE_S, until

from zlayer.base.aio import supervise
from zlayer.config import LoopLimits
from zlayer.daemon.cluster.node_link import NodeDirectory
from zlayer.errors import ConflictError, ForbiddenError, NotFoundError, StoreUnavailableError, UnreachableError
from zlayer.link import LocalNode, LogRequest, Relay
from zlayer.link.forwarded_calls import ForwardedCall, answer_forwarded_call
from zlayer.link.wire_core import ImageName
from zlayer.link.work import Attach, ContainerRef, ReadFiles, Work, WriteFiles
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.image import ServerImage
from zlayer.model.node import NodeRecord, NodeStats
from zlayer.node.runtime import LogLine

LOOP = LoopLimits(pause_s=0.05)
PLACE = ContainerRef(container="zl-0", allocation=AllocationId("a1"))
LONG = "." * 2000  # several of them exceed one message
LOGS = LogRequest(allocation=AllocationId("a1"), attempt=1, lines=1000)


class FakeNode:
    """Does the work that is requested from a node, and records what is running."""

    def __init__(self) -> None:
        self.under_way: list[Work] = []
        self.roused: list[str] = []
        self.ended_well: list[bool] = []

    async def do(self, work: Work, pieces: AsyncIterator[bytes]) -> AsyncGenerator[bytes, None]:
        self.under_way.append(work)
        try:
            match work:
                case WriteFiles():
                    is_whole = False
                    try:
                        size = sum([len(piece) async for piece in pieces])
                        is_whole = True
                    finally:
                        self.ended_well.append(is_whole)
                    yield str(size).encode()
                case ReadFiles(path="/missing"):
                    raise ConflictError("there is no /missing", why="nobody made it")
                case ReadFiles(path="/short"):
                    yield b"short"
                case ReadFiles():
                    yield bytes(3_000_000)
                case _:
                    yield b"begun"
                    await asyncio.Event().wait()
        finally:
            self.under_way.remove(work)

    async def read(self, asked: LogRequest) -> AsyncGenerator[LogLine, None]:
        if asked.attempt == 2:
            raise NotFoundError("there is no log")
        for number in range(asked.lines or 0):
            yield LogLine(float(number), "stdout", f"line {number}{LONG}")

    def wake_replica(self, allocation: AllocationId) -> None:
        self.roused.append(allocation)

    async def places(self) -> tuple[str, ...]:
        return ("192.0.2.2:3669",)

    async def share(self, image: ImageName) -> ServerImage | None:
        return ServerImage(digest="sha256:1", peer="there") if image.reference == "oci:/srv/app" else None


class LocalDirectory(NodeDirectory):
    """A directory whose servers listen at separate ports of 127.0.0.1."""

    def __init__(self, hub: Hub, ports: dict[NodeId, int]) -> None:
        super().__init__(hub.tables, hub.cache)
        self._ports = ports

    def link_addresses(self, server: NodeId) -> tuple[str, ...]:
        return tuple(f"127.0.0.1:{port}" for port in self._ports.values())  # includes the ports of the other servers


class Pair:
    """Two servers, and the relay through which the first one reaches all nodes."""

    def __init__(self, first: Hub, second: Hub) -> None:
        self.first, self.second = first, second
        self.fake_node = FakeNode()  # the second server's own node
        for hub in (first, second):
            hub.link.local_node = LocalNode(
                node=hub.node,
                read_logs=self.fake_node.read,
                do=self.fake_node.do,
                wake_replica=self.fake_node.wake_replica,
                share=self.fake_node.share,
                api_addresses=self.fake_node.places,
            )
        self.ports = {first.node: first.port, second.node: second.port}
        self.relay = Relay(
            first.node, first.link.reverse_calls, LocalDirectory(first, self.ports), lambda: first.shown, LIMITS
        )

    async def follows(self, node: NodeId, server: NodeId) -> None:
        """Write the report that says which server the node follows."""
        await self.first.tables.stats.put(node, NodeStats(node=node, at=CLOCK.now(), server=server))
        await self.first.known()

    async def work(self, node: NodeId, work: Work, pieces: AsyncIterator[bytes] | None = None) -> bytes:
        async with contextlib.aclosing(self.relay.work(node, work, pieces)) as found:
            return b"".join([piece async for piece in found])


@contextlib.asynccontextmanager
async def two_servers(folder: Path) -> AsyncIterator[Pair]:
    async with serving(folder / "store") as first, asyncio.TaskGroup() as group:
        second = Hub(first.store, first.cluster, beside=first)
        reading = group.create_task(second.cache.run())
        for hub in (first, second):
            record = NodeRecord(id=hub.node, name=f"{hub.node}.test", version="1", cpu_millicores=1, memory_bytes=1)
            await first.tables.nodes.put(hub.node, record)
        await second.open()
        pair = Pair(first, second)
        try:
            for hub in (first, second):
                await hub.known()
            yield pair
        finally:
            await pair.relay.close()
            await second.link.close()
            reading.cancel()


@contextlib.asynccontextmanager
async def answering(
    hub: Hub, member: Member, fake_node: FakeNode, others: Collection[Hub] = ()
) -> AsyncIterator[Follower]:
    """Run a node that follows this server and answers its requests."""
    await hub.known()
    async with following(hub, member, others=others) as node:
        turn = lambda: node.upstream.answer(fake_node.read, fake_node.do, fake_node.wake_replica)  # noqa: E731
        task = asyncio.create_task(supervise("questions", turn, CLOCK, LOOP))
        try:
            await until(lambda: hub.link.reverse_calls.has(member.record.id))
            yield node
        finally:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)


async def archive(pieces: int = 100, fake_node: FakeNode | None = None) -> AsyncIterator[bytes]:
    """Yield parts of an archive. With `fake_node`, fail as soon as the node has started its work."""
    for _ in range(pieces):
        yield bytes(70_000)
    if fake_node is not None:
        await until(lambda: fake_node.under_way)
        raise ConnectionResetError("the caller left")


async def check_everything(pair: Pair, node: NodeId, fake_node: FakeNode) -> None:
    """Check that every kind of request gets the same response as from the node's own server."""
    assert [line.text async for line in pair.relay.logs(node, LOGS)] == [f"line {n}{LONG}" for n in range(1000)]
    with pytest.raises(NotFoundError, match="there is no log"):
        await anext(pair.relay.logs(node, LogRequest(allocation=AllocationId("a1"), attempt=2)))
    assert await pair.work(node, WriteFiles(place=PLACE, path="/a"), archive()) == b"7000000"
    assert len(await pair.work(node, ReadFiles(place=PLACE, path="/a"))) == 3_000_000
    for _ in range(100):  # short responses, whose call ends before they are read
        assert await pair.work(node, ReadFiles(place=PLACE, path="/short")) == b"short"
    with pytest.raises(ConflictError, match="there is no /missing: nobody made it"):
        await pair.work(node, ReadFiles(place=PLACE, path="/missing"))
    await pair.relay.wake_replica(node, AllocationId("a1"))
    await until(lambda: fake_node.roused == ["a1"])
    async with contextlib.aclosing(pair.relay.work(node, Attach(place=PLACE))) as followed:
        assert await anext(followed) == b"begun"
        assert fake_node.under_way
    await until(lambda: not fake_node.under_way)
    assert fake_node.ended_well == [True]
    with pytest.raises(ConnectionResetError):
        await pair.work(node, WriteFiles(place=PLACE, path="/a"), archive(3, fake_node))
    await until(lambda: not fake_node.under_way)
    assert fake_node.ended_well == [True, False]


async def test_a_node_of_another_server_is_reached_through_that_server(tmp_path: Path) -> None:
    async with two_servers(tmp_path) as pair:
        member, fake_node = await pair.second.join("n2"), FakeNode()
        async with answering(pair.second, member, fake_node):
            await pair.follows(member.record.id, pair.second.node)
            await check_everything(pair, member.record.id, fake_node)


async def test_another_servers_own_node_is_reached_directly(tmp_path: Path) -> None:
    async with two_servers(tmp_path) as pair:
        await check_everything(pair, pair.second.node, pair.fake_node)


async def test_a_response_ends_when_the_relaying_server_stops(tmp_path: Path) -> None:
    async with two_servers(tmp_path) as pair:
        member, fake_node = await pair.second.join("n2"), FakeNode()
        async with answering(pair.second, member, fake_node):
            await pair.follows(member.record.id, pair.second.node)
            async with contextlib.aclosing(pair.relay.work(member.record.id, Attach(place=PLACE))) as followed:
                await anext(followed)
                await pair.second.link.close()
                with pytest.raises(UnreachableError, match="disconnected"):
                    await anext(followed)
            await until(lambda: not fake_node.under_way)
        with pytest.raises(UnreachableError, match=r"n2 does not answer.*it follows server-2\.test; no answer from"):
            await pair.work(member.record.id, Attach(place=PLACE))
        with pytest.raises(UnreachableError, match=r"node server-2\.test does not answer"):
            await pair.work(pair.second.node, Attach(place=PLACE))


async def test_a_node_that_changes_its_server_is_found_there(tmp_path: Path) -> None:
    async with two_servers(tmp_path) as pair:
        member, fake_node = await pair.first.join("n2"), FakeNode()
        node = member.record.id
        pair.second.members[node] = member
        await pair.follows(node, pair.second.node)
        asked = asyncio.create_task(pair.work(node, WriteFiles(place=PLACE, path="/a"), archive(1)))
        async with answering(pair.second, member, fake_node):
            await pair.follows(node, pair.second.node)
            assert await asked == b"70000"
        await until(lambda: not pair.second.link.reverse_calls.has(node))  # else it would accept the next call
        asked = asyncio.create_task(pair.work(node, WriteFiles(place=PLACE, path="/a"), archive(1)))
        async with answering(pair.first, member, fake_node):
            await pair.follows(node, pair.first.node)
            assert await asked == b"70000"


async def test_a_server_of_an_older_release_is_distinguished_from_a_failing_one(tmp_path: Path) -> None:
    async with two_servers(tmp_path) as pair:
        await pair.second.link.close()
        shown = pair.second.shown
        # A server without calls between servers. Like every release, it accepts any number of pings
        older = grpc.server(ThreadPoolExecutor(1), options=[("grpc.http2.max_ping_strikes", 0)])
        credentials = grpc.ssl_server_credentials([(shown.key, shown.chain)], shown.authority, True)
        pair.ports[pair.second.node] = older.add_secure_port("127.0.0.1:0", credentials)
        older.start()
        try:
            for _ in range(100):  # some calls are refused while their request is still being sent
                with pytest.raises(UnreachableError, match="it runs an older release"):
                    await pair.work(pair.second.node, ReadFiles(place=PLACE, path="/a"))
        finally:
            older.stop(None).wait()


async def test_a_temporarily_busy_server_interrupts_no_call(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def busy(passed: ForwardedCall, *given: Any) -> None:
        if passed.work == ReadFiles(place=PLACE, path="/late"):
            await asyncio.Event().wait()
        await answer_forwarded_call(passed, *given)

    monkeypatch.setattr("zlayer.link.link_server.answer_forwarded_call", busy)
    async with two_servers(tmp_path) as pair:
        attach = Attach(place=PLACE)
        async with contextlib.aclosing(pair.relay.work(pair.second.node, attach)) as followed:
            assert await anext(followed) == b"begun"
            with pytest.raises(UnreachableError, match="it does not answer"):
                await pair.work(pair.second.node, ReadFiles(place=PLACE, path="/late"))
            assert await pair.work(pair.second.node, ReadFiles(place=PLACE, path="/short")) == b"short"
            assert pair.fake_node.under_way == [attach]


async def test_other_servers_report_their_api_addresses(tmp_path: Path) -> None:
    async with two_servers(tmp_path) as pair:
        assert await pair.relay.api_addresses() == [("192.0.2.2:3669",)]
        await pair.second.link.close()
        assert await pair.relay.api_addresses() == []


async def test_an_image_that_only_another_server_has_is_found_there(tmp_path: Path) -> None:
    async with two_servers(tmp_path) as pair:
        found = await pair.relay.image("oci:/srv/app", "if_not_present")
        assert found == ServerImage(digest="sha256:1", peer="there")
        assert await pair.relay.image("oci:/srv/none", "if_not_present") is None
        await pair.second.link.close()
        assert await pair.relay.image("oci:/srv/app", "if_not_present") is None


async def test_a_node_that_does_not_report_is_unreachable_at_once(tmp_path: Path) -> None:
    async with two_servers(tmp_path) as pair:
        member = await pair.first.join("n2")
        begun = CLOCK.now()
        with pytest.raises(UnreachableError, match="node n2 does not answer: it does not report"):
            await pair.work(member.record.id, Attach(place=PLACE))
        assert CLOCK.now() - begun < LIMITS.connect_s


async def test_a_worker_cannot_make_calls_between_servers(tmp_path: Path) -> None:
    async with two_servers(tmp_path) as pair:
        member = await pair.second.join("n2")
        pair.first.shown = member.credentials
        with pytest.raises(ForbiddenError, match="only servers may call this"):
            await pair.work(pair.second.node, Attach(place=PLACE))


def lose_store(hub: Hub, monkeypatch: pytest.MonkeyPatch) -> list[object]:
    """Let reads and writes of the store fail, as on a server that reaches no other server. Returns the failed calls."""
    failed: list[object] = []

    async def fail(*asked: object) -> None:
        failed.append(asked)
        raise StoreUnavailableError("the store does not answer")

    monkeypatch.setattr(hub, "rewrap", fail)
    monkeypatch.setattr(hub.upstream, "report_stats", fail)
    return failed


async def test_a_node_leaves_a_server_that_lost_the_store(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with two_servers(tmp_path) as pair:
        member = await pair.second.join("n2")
        pair.first.members[member.record.id] = member
        async with following(pair.second, member, others=[pair.first]) as node:
            await until(lambda: node.newest)
            assert node.upstream.server == f"127.0.0.1:{pair.second.port}"
            lose_store(pair.second, monkeypatch)
            async with asyncio.timeout(DEADLINE_S):
                await node.upstream.report_stats(NodeStats(node=member.record.id, at=CLOCK.now()))
            assert node.upstream.server == f"127.0.0.1:{pair.first.port}"


async def test_a_node_keeps_its_server_while_no_server_has_the_store(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with two_servers(tmp_path) as pair:
        member = await pair.second.join("n2")
        pair.first.members[member.record.id] = member
        async with answering(pair.second, member, FakeNode(), others=[pair.first]) as node:
            with monkeypatch.context() as lost:
                failed = [lose_store(hub, lost) for hub in (pair.first, pair.second)]
                report = asyncio.create_task(
                    node.upstream.report_stats(NodeStats(node=member.record.id, at=CLOCK.now()))
                )
                await until(lambda: min(map(len, failed)) >= 3)
                await until(lambda: pair.second.link.reverse_calls.has(member.record.id))  # it may reconnect just now
                assert not report.done()
            async with asyncio.timeout(DEADLINE_S):
                await report
            assert node.upstream.server == f"127.0.0.1:{pair.second.port}"
