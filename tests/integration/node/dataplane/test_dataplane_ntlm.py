"""Authentication that belongs to a connection (NTLM, Negotiate) applies only to the client that has logged in."""

import asyncio
import base64
import struct
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import h2.events
import msgspec
import pytest
from rig.node.dataplane.h2_backend import H2Peer, h2_backend
from rig.node.dataplane.h2_client import h2_client
from rig.node.dataplane.proxy import (
    HttpBackend,
    Message,
    Plane,
    backend,
    connected,
    http_backend,
    ok,
    read_response,
    route,
    until,
)
from rig.node.dataplane.tls import Authority, serve_tls
from rig.waiting import PROXY_DEADLINE_S

pytestmark = pytest.mark.root
Client = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class NtlmBackend:
    """Authenticates a connection after `SCHEME one` and `SCHEME three`, as Windows servers do."""

    def __init__(self, scheme: str = "NTLM") -> None:
        self.scheme = scheme
        self.steps: dict[asyncio.StreamWriter, str] = {}

    async def __call__(self, request: Message, writer: asyncio.StreamWriter) -> None:
        given = (request.header("authorization") or "").partition(" ")[2]
        before = self.steps.get(writer, "")
        if request.first.startswith("GET /leave"):
            writer.close()
        elif request.first.startswith("GET /last"):
            writer.write(ok(b"goodbye", "Connection: close"))
            writer.close()
        elif given == "one":
            self.steps[writer] = "one"
            writer.write(ok(b"go on", f"WWW-Authenticate: {self.scheme} two", status="401 Unauthorized"))
        elif before == "in" or (given == "three" and before == "one"):
            self.steps[writer] = "in"
            writer.write(ok(b"hello alice"))
        else:
            fields = ('WWW-Authenticate: Basic realm="a, b", ' + self.scheme,)
            writer.write(ok(b"who are you?", *fields, status="401 Unauthorized"))


async def ask(client: Client, authorization: str = "", path: str = "/") -> bytes:
    """Return the body of the response, or an empty one if the connection was closed."""
    reader, writer = client
    line = f"Authorization: {authorization}\r\n" if authorization else ""
    writer.write(f"GET {path} HTTP/1.1\r\nHost: t\r\n{line}\r\n".encode())
    try:
        return (await read_response(reader)).body
    except (asyncio.IncompleteReadError, ConnectionError):
        return b""


async def log_in(client: Client, scheme: str = "NTLM") -> None:
    """Run all three steps of the login."""
    assert await ask(client) == b"who are you?"
    assert await ask(client, f"{scheme} one") == b"go on"
    assert await ask(client, f"{scheme} three") == b"hello alice"


@asynccontextmanager
async def guarded(plane: Plane, ntlm_backend: NtlmBackend) -> AsyncIterator[tuple[HttpBackend, HttpBackend]]:
    """Serve two replicas in turns."""
    async with http_backend(ntlm_backend) as one, http_backend(ntlm_backend) as two:
        plane.serve(route(backend(one.port), backend(two.port)))
        yield one, two


@pytest.mark.parametrize("scheme", ["NTLM", "negotiate"])
async def test_other_clients_do_not_use_an_authenticated_connection(plane: Plane, scheme: str) -> None:
    async with guarded(plane, NtlmBackend(scheme)) as replicas, connected(plane.port) as alice:
        await log_in(alice, scheme)
        for _ in range(6):
            async with connected(plane.port) as stranger:
                assert await ask(stranger) == b"who are you?"
            # all of her requests reach the replica that has authenticated her
            assert await ask(alice) == b"hello alice"
        assert sum(backend.connections for backend in replicas) <= 8


@pytest.mark.parametrize("version", ["--http1.1", "--http2"])
async def test_curl_logs_in_by_ntlm(plane: Plane, version: str) -> None:
    challenge = struct.pack("<8sI8sI8s8s", b"NTLMSSP", 2, b"", 0x201, b"12345678", b"")  # [MS-NLMP] 2.2.1.2
    steps: dict[asyncio.StreamWriter, int] = {}

    async def check(request: Message, writer: asyncio.StreamWriter) -> None:
        said = base64.b64decode((request.header("authorization") or "").partition(" ")[2])
        step = said[8] if said else 0
        if step == 3 and steps.get(writer) != 1:
            step = 0
        steps[writer] = step or steps.get(writer, 0)
        if steps[writer] == 3:
            writer.write(ok(b"in"))
        else:
            two = " " + base64.b64encode(challenge).decode() if step == 1 else ""
            writer.write(ok(b"", "WWW-Authenticate: NTLM" + two, status="401 Unauthorized"))

    ca = Authority()
    async with http_backend(check) as one, http_backend(check) as two:
        guarded = route(backend(one.port), backend(two.port), hosts=("www.test",))
        serve_tls(plane, guarded, materials=(ca.issue("www.test"),))
        url = f"https://www.test:{plane.port}/"
        here = ("-ksS", "--max-time", "20", "--resolve", f"www.test:{plane.port}:127.0.0.1")
        argv = ("curl", *here, version, "--ntlm", "-u", "alice:secret", "-w", " %{http_code} %{http_version}\n")
        child = await asyncio.create_subprocess_exec(*argv, url, url, url, stdout=subprocess.PIPE)
        assert (await child.communicate())[0] == b"in 200 1.1\n" * 3


async def test_the_backend_connection_closes_with_its_client(plane: Plane) -> None:
    ntlm_backend = NtlmBackend()
    async with guarded(plane, ntlm_backend) as (one, two):
        async with connected(plane.port) as alice:
            await log_in(alice)
            known = next(writer for writer, step in ntlm_backend.steps.items() if step == "in")
            assert known in one.writers | two.writers
        await until(lambda: known not in one.writers | two.writers)


async def test_the_client_connection_closes_with_its_backend_connection(plane: Plane) -> None:
    ntlm_backend = NtlmBackend()
    async with guarded(plane, ntlm_backend), connected(plane.port) as alice, connected(plane.port) as other:
        await log_in(alice)
        next(writer for writer, step in ntlm_backend.steps.items() if step == "in").close()
        assert await asyncio.wait_for(alice[0].read(), PROXY_DEADLINE_S) == b""
        await log_in(other)
        # the request is not sent to a replica that does not know the login
        assert await ask(other, path="/leave") == b""


async def test_a_client_is_disconnected_when_its_replica_is_removed(plane: Plane) -> None:
    ntlm_backend = NtlmBackend()
    async with (
        guarded(plane, ntlm_backend) as (one, two),
        connected(plane.port) as alice,
        connected(plane.port) as other,
    ):
        assert await ask(other) == b"who are you?"
        await log_in(alice)
        known = next(writer for writer, step in ntlm_backend.steps.items() if step == "in")
        plane.serve(route(backend((two if known in one.writers else one).port)))
        assert await asyncio.wait_for(alice[0].read(), PROXY_DEADLINE_S) == b""
        assert await ask(other) == b"who are you?"


async def test_a_replica_that_closes_after_its_response_closes_the_client_connection(plane: Plane) -> None:
    async with guarded(plane, NtlmBackend()), connected(plane.port) as alice, connected(plane.port) as other:
        await log_in(alice)
        assert await ask(alice, path="/last") == b"goodbye"
        assert await asyncio.wait_for(alice[0].read(), PROXY_DEADLINE_S) == b""
        assert await ask(other, path="/last") == b"goodbye"
        assert await ask(other) == b"who are you?"  # there was no login to lose


async def test_basic_digest_and_bearer_logins_share_connections(plane: Plane) -> None:
    async with http_backend(ok(b"in", "WWW-Authenticate: Digest realm=ntlm")) as up:
        plane.serve(route(backend(up.port)))
        for login in ("Basic bnRsbQ==", "Bearer NTLM", 'Digest username="ntlm", realm="a, NTLM b"', ""):
            async with connected(plane.port) as client:
                assert await ask(client, login) == b"in"
                async with connected(plane.port) as another:
                    assert await ask(another, login) == b"in"
        assert up.connections == 1


async def test_a_client_that_ignores_the_ntlm_offer_shares_connections(plane: Plane) -> None:
    async def either(request: Message, writer: asyncio.StreamWriter) -> None:
        is_in = request.header("authorization") == "Basic eA=="
        writer.write(ok(b"in") if is_in else ok(b"no", "WWW-Authenticate: NTLM", status="401 Unauthorized"))

    async with http_backend(either) as up:
        plane.serve(route(backend(up.port)))
        async with connected(plane.port) as first, connected(plane.port) as second:
            for client in (first, second):
                assert await ask(client) == b"no"
                assert await ask(client, "Basic eA==") == b"in"
        assert up.connections == 1


async def test_an_authenticated_connection_does_not_block_others_at_the_connection_limit(plane: Plane) -> None:
    async with http_backend(NtlmBackend()) as up:
        plane.limits = msgspec.structs.replace(plane.limits, backend_connections=1)
        plane.serve(route(backend(up.port)))
        async with connected(plane.port) as alice, connected(plane.port) as stranger:
            await log_in(alice)
            assert await asyncio.wait_for(ask(stranger), PROXY_DEADLINE_S) == b"who are you?"


async def test_over_http_2_a_login_applies_to_one_request(plane: Plane) -> None:
    ntlm_backend = NtlmBackend()
    async with http_backend(ntlm_backend) as up:
        plane.serve(route(backend(up.port)))
        async with h2_client(plane.port) as client:
            assert (await client.ask("GET", "/", [("authorization", "NTLM one")])).body == b"go on"
            await until(lambda: not up.writers)
            response = await client.ask("GET", "/", [("authorization", "NTLM three")])
            assert (response.status, response.body) == (401, b"who are you?")


async def test_an_http_2_backend_gets_a_separate_connection_for_each_login(plane: Plane) -> None:
    async def react(peer: H2Peer, event: h2.events.Event) -> None:
        if isinstance(event, h2.events.StreamEnded):
            await peer.answer(event.stream_id or 0, b"ok")

    async with h2_backend(react) as up:
        plane.serve(route(backend(up.port), upstream="h2c"))
        async with connected(plane.port) as client:
            for login in ("", "Negotiate YII=", "", "Basic eA==", "Negotiate YII=", ""):
                assert await ask(client, login) == b"ok"
    assert [len(peer.heads) for peer in up.peers] == [4, 1, 1]
