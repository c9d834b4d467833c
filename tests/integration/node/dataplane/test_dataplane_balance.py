"""Load balancing with real backends: how requests are distributed, and which backends are ejected for how long."""

import asyncio
import contextlib
import socket
from collections import Counter
from collections.abc import AsyncIterator, Iterator

import msgspec
import pytest
from rig.node.dataplane.proxy import (
    CALL_S,
    HttpBackend,
    Message,
    Plane,
    ask,
    backend,
    connected,
    get,
    http_backend,
    ok,
    read_response,
    route,
    until,
)

from zlayer.model.deployment import Balance, HashOn, Timeouts

GET = b"GET / HTTP/1.1\r\nHost: test\r\n\r\n"
pytestmark = pytest.mark.root


@contextlib.asynccontextmanager
async def backends(count: int) -> AsyncIterator[list[HttpBackend]]:
    """Start backends that respond with their number."""
    async with contextlib.AsyncExitStack() as stack:
        yield [await stack.enter_async_context(http_backend(ok(str(number).encode()))) for number in range(count)]


async def ask_with(port: int, field: str = "") -> str:
    lines = ["GET / HTTP/1.1", "Host: test", *([field] if field else []), "", ""]
    return (await ask(port, "\r\n".join(lines).encode())).body.decode()


@pytest.mark.parametrize("lb", ["round_robin", "least_conn", "p2c_ewma", "random"])
async def test_sequential_requests_reach_every_backend(plane: Plane, lb: Balance) -> None:
    found: Counter[bytes] = Counter()
    async with backends(2) as up:
        plane.serve(route(*(backend(one.port) for one in up), lb=lb))
        async with connected(plane.port) as (reader, writer):
            for _ in range(200):
                writer.write(GET)
                found[(await read_response(reader)).body] += 1
    assert min(found[b"0"], found[b"1"]) >= 20, found


@pytest.mark.parametrize(
    ("hash_on", "field"),
    [
        (HashOn(kind="header", name="x-user"), "X-User: {}"),
        (HashOn(kind="cookie", name="sid"), "Cookie: a=b; sid={}; c=d"),
    ],
)
async def test_equal_keys_stay_on_one_backend_and_few_move_when_one_is_removed(
    plane: Plane, hash_on: HashOn, field: str
) -> None:
    async with backends(5) as up:
        all_of_them = [backend(one.port) for one in up]
        plane.serve(route(*all_of_them, lb="hash", hash_on=hash_on))
        before = {key: await ask_with(plane.port, field.format(key)) for key in range(200)}
        assert {key: await ask_with(plane.port, field.format(key)) for key in range(50)}.items() <= before.items()
        assert min(Counter(before.values()).values()) > 15  # 40 on average
        plane.serve(route(*all_of_them[:-1], lb="hash", hash_on=hash_on))
        after = {key: await ask_with(plane.port, field.format(key)) for key in range(200)}
    moved = [key for key in before if before[key] != "4" and after[key] != before[key]]
    assert len(moved) <= 12, moved  # of 160


@pytest.mark.parametrize("kind", ["ip", "header", "cookie"])
async def test_without_a_key_a_client_stays_on_its_backend(plane: Plane, kind: str) -> None:
    hash_on = msgspec.convert({"kind": kind, "name": "" if kind == "ip" else "x"}, HashOn)
    async with backends(5) as up:
        plane.serve(route(*(backend(one.port) for one in up), lb="hash", hash_on=hash_on))
        assert len({await ask_with(plane.port) for _ in range(20)}) == 1


async def test_a_backend_that_only_returns_errors_is_ejected_and_returns(plane: Plane) -> None:
    status = b"500 Internal Server Error"

    async def answer(_: Message, writer: asyncio.StreamWriter) -> None:
        writer.write(ok(b"0", status=status.decode()))

    async with http_backend(answer) as sick, http_backend(ok(b"1")) as up:
        both = (backend(sick.port), backend(up.port))
        plane.serve(route(*both))
        responses = [(await get(plane.port)).status for _ in range(40)]
        assert responses.count(500) == plane.limits.failures_in_row  # then the backend is ejected
        assert plane.backend_state(both[0])["ejections"] == 1
        status = b"200 OK"
        seen = len(sick.requests)

        async with asyncio.timeout(10):  # the ejection ends after a fixed time
            while len(sick.requests) == seen:
                await get(plane.port)
        assert plane.backend_state(both[0])["failures_in_row"] == 0


async def test_a_request_to_a_hanging_backend_is_retried_and_the_backend_ejected(plane: Plane) -> None:
    async def hang(_: Message, writer: asyncio.StreamWriter) -> None:
        await asyncio.Event().wait()

    plane.limits = msgspec.structs.replace(plane.limits, failures_in_row=3)
    timeouts = msgspec.structs.replace(route().timeouts, request_s=0.1)
    async with http_backend(hang) as stuck, http_backend(ok()) as up:
        both = (backend(stuck.port), backend(up.port))
        plane.serve(route(*both, timeouts=timeouts))
        assert [(await get(plane.port)).status for _ in range(20)] == [200] * 20
        assert (len(stuck.requests), plane.endpoint().timeouts, plane.endpoint().retries) == (3, 3, 3)
        await until(lambda: plane.backend_state(both[0])["open"] == 0)


async def test_retries_are_limited_by_a_budget(plane: Plane) -> None:
    async def break_off(_: Message, writer: asyncio.StreamWriter) -> None:
        writer.close()

    count, loop = 200, asyncio.get_running_loop()
    plane.limits = msgspec.structs.replace(plane.limits, failures_in_row=1000, retry_percent=10)
    async with http_backend(break_off) as one, http_backend(break_off) as two:
        plane.serve(route(backend(one.port), backend(two.port), retries=1))
        begun = loop.time()
        assert {(await get(plane.port)).status for _ in range(count)} == {502}
        passed_s = loop.time() - begun
        counters = plane.endpoint()
    assert counters.retries + counters.retries_denied == count
    assert len(one.requests) + len(two.requests) == count + counters.retries
    # the initial budget, 10 % of the requests, and 10 a second
    assert 20 <= counters.retries <= 20 + count // 10 + 10 * passed_s + 1


async def test_a_request_that_may_have_had_an_effect_is_not_retried_when_its_backend_hangs(plane: Plane) -> None:
    async def hang(_: Message, writer: asyncio.StreamWriter) -> None:
        await asyncio.Event().wait()

    timeouts = msgspec.structs.replace(route().timeouts, request_s=0.1)
    async with http_backend(hang) as stuck, http_backend(ok()) as up:
        plane.serve(route(backend(stuck.port), backend(up.port), timeouts=timeouts))
        post = b"POST / HTTP/1.1\r\nHost: test\r\nContent-Length: 2\r\n\r\nhi"
        assert sorted([(await ask(plane.port, post)).status for _ in range(2)]) == [200, 504]
        assert (len(stuck.requests), len(up.requests), plane.endpoint().retries) == (1, 1, 0)


async def test_only_a_share_of_the_backends_can_be_ejected(plane: Plane) -> None:
    """With 50 % and four backends, two can be ejected. Requests to the third dead one are retried on the last."""
    plane.limits = msgspec.structs.replace(plane.limits, eject_percent=50)
    async with backends(1) as up:
        dead = [backend(1 + number, name=f"dead{number}") for number in range(3)]
        plane.serve(route(*dead, backend(up[0].port), retries=3))
        assert [(await get(plane.port)).status for _ in range(30)] == [200] * 30
    assert sum(plane.backend_state(backend)["ejected_until_ns"] > 0 for backend in dead) == 2


@contextlib.contextmanager
def dead_machine() -> Iterator[int]:
    """Return a port that behaves like a dead machine: connections are neither accepted nor refused."""
    with contextlib.ExitStack() as stack:
        dead = stack.enter_context(socket.socket())
        dead.bind(("127.0.0.1", 0))
        dead.listen(0)
        for _ in range(3):  # fills its queue
            one = stack.enter_context(socket.socket())
            one.setblocking(False)
            one.connect_ex(dead.getsockname())
        yield dead.getsockname()[1]


async def test_another_backend_answers_for_a_dead_machine_within_seconds(plane: Plane) -> None:
    with dead_machine() as port:
        async with http_backend() as up:
            plane.serve(route(backend(port), backend(up.port), lb="round_robin", timeouts=Timeouts(connect_s=3600.0)))
            async with asyncio.timeout(CALL_S):
                answers = await asyncio.gather(*(get(plane.port) for _ in range(20)))
            assert {answer.status for answer in answers} == {200}


async def test_a_backend_that_drops_packets_is_ejected_even_if_clients_disconnect_early(plane: Plane) -> None:
    with dead_machine() as port:
        swallows = backend(port)
        async with http_backend() as up:
            plane.serve(route(swallows, backend(up.port), lb="round_robin"))  # the default connect timeout is 5 s
            answered = []
            for _ in range(30):
                try:
                    async with asyncio.timeout(0.4):
                        answered.append((await get(plane.port)).status == 200)
                except TimeoutError:
                    answered.append(False)
            assert answered.count(False) <= 8, answered  # five in a row, and an occasional probe
        assert plane.backend_state(swallows)["ejections"] >= 1
