"""TLS at the data plane, tested with Python's ssl module (OpenSSL) and curl."""

import asyncio
import contextlib
import os
import shutil
import socket
import ssl
import subprocess
from collections.abc import AsyncIterator
from pathlib import Path

import msgspec
import pytest
from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from rig.node.dataplane.proxy import (
    HttpBackend,
    Message,
    Plane,
    backend,
    http_backend,
    is_sanitized,
    listening,
    ok,
    raw_backend,
    read_response,
    route,
    running_plane,
    until,
)
from rig.node.dataplane.proxy import ask as rig_ask
from rig.node.dataplane.tls import (
    Authority,
    client_context,
    pem_file,
    serve_tls,
    ticket_key,
    tls_ask,
    tls_connection,
    tls_listener,
    tls_read,
)

from zlayer.model.edge.routing import ClientCertificates, Listener, Route, TlsEnd, UpstreamTls
from zlayer.model.security.certificates import (
    CertificateMaterial,
    ClientAuthorities,
    HttpChallenge,
    NodeCertificates,
    TicketKeys,
)

pytestmark = pytest.mark.usefixtures("tls_records")
VERSIONS = (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3)
GET = b"GET / HTTP/1.1\r\nHost: www.test\r\n\r\n"


@contextlib.asynccontextmanager
async def tls_plane(
    *, threads: int = 1, answer: bytes = ok(b"hello")
) -> AsyncIterator[tuple[Plane, HttpBackend, Authority]]:
    """Serve www.test over TLS, with a backend that sends `answer`."""
    ca = Authority()
    async with http_backend(answer) as origin:
        with running_plane(threads=threads) as plane:
            serve_tls(plane, route(backend(origin.port), hosts=("www.test",)), materials=(ca.issue("www.test"),))
            yield plane, origin, ca


async def ask(
    plane: Plane, context: ssl.SSLContext, name: str | None = "www.test", raw: bytes | None = None
) -> Message:
    """Send one request on a new connection."""
    return await asyncio.to_thread(tls_ask, plane.port, context, name, raw)


@pytest.mark.parametrize("version", VERSIONS)
async def test_requests_are_served_with_tls_1_2_and_1_3(version: ssl.TLSVersion) -> None:
    async with tls_plane() as (plane, origin, ca):
        response = await ask(plane, client_context(ca, version=version))
        assert (response.status, response.body) == (200, b"hello")
        assert origin.requests[0].header("x-forwarded-proto") == "https"


async def test_the_server_name_selects_the_certificate() -> None:
    ca = Authority()
    async with http_backend() as origin:
        with running_plane() as plane:
            one = backend(origin.port)
            routes = [route(one, service=f"s{i}", hosts=(host,)) for i, host in enumerate(("a.test", "*.wild.test"))]
            wild = msgspec.structs.replace(ca.issue("*.wild.test"), id="*.wild.test")
            materials = (ca.issue("a.test"), wild, ca.issue("fallback.test"))
            serve_tls(plane, *routes, materials=materials, default="fallback.test")
            context = client_context(ca)
            assert (await ask(plane, context, "a.test")).status == 200
            assert (await ask(plane, context, "x.wild.test")).status == 200
            # the certificate exists, but no route for this host
            assert (await ask(plane, context, "fallback.test")).status == 404
            with pytest.raises(ssl.SSLCertVerificationError):
                await ask(plane, context, "unknown.test")


async def test_without_a_matching_server_name_the_host_field_selects_the_route() -> None:
    async with tls_plane() as (plane, _, ca):
        with pytest.raises(ssl.SSLCertVerificationError):
            await ask(plane, client_context(ca), "unknown.test")
        for name in (None, "unknown.test"):
            for host, status in (("www.test", 200), ("unknown.test", 404)):
                raw = f"GET / HTTP/1.1\r\nHost: {host}\r\n\r\n".encode()
                assert (await ask(plane, client_context(), name, raw)).status == status


async def test_without_any_certificate_the_handshake_is_refused_by_an_alert() -> None:
    async with http_backend() as origin:
        with running_plane() as plane:
            serve_tls(plane, route(backend(origin.port), hosts=("www.test",)), materials=())
            for name in (None, "www.test"):
                with pytest.raises(ssl.SSLError, match="UNRECOGNIZED_NAME"):
                    await ask(plane, client_context(), name)


async def test_alpn_selects_a_supported_protocol() -> None:
    async with tls_plane() as (plane, _, ca):

        def agreed(*offered: str) -> str | None:
            with tls_connection(plane.port, client_context(ca, alpn=offered)) as connection:
                return connection.selected_alpn_protocol()

        assert await asyncio.to_thread(agreed, "http/1.1", "h2") == "h2"
        assert await asyncio.to_thread(agreed, "http/1.1") == "http/1.1"
        assert await asyncio.to_thread(agreed) is None
        with pytest.raises(ssl.SSLError, match="no application protocol"):
            await asyncio.to_thread(agreed, "smtp")


@pytest.mark.parametrize("version", VERSIONS)
async def test_large_bodies_arrive_completely_in_both_directions(version: ssl.TLSVersion) -> None:
    body = os.urandom(3_000_000)
    async with tls_plane(answer=ok(body)) as (plane, origin, ca):
        head = f"POST /up HTTP/1.1\r\nHost: www.test\r\nContent-Length: {len(body)}\r\n\r\n".encode()
        response = await ask(plane, client_context(ca, version=version), raw=head + body)
        assert response.body == body
        assert origin.requests[0].body == body


@pytest.mark.parametrize("version", VERSIONS)
async def test_one_connection_serves_many_and_pipelined_requests(version: ssl.TLSVersion) -> None:
    async with tls_plane() as (plane, origin, ca):

        def talk() -> list[int]:
            with tls_connection(plane.port, client_context(ca, version=version)) as connection:
                found = []
                for _ in range(50):
                    connection.sendall(GET)
                    found.append(tls_read(connection).status)
                connection.sendall(GET * 3000)  # more than the proxy reads at once
                got = b""
                while got.count(b"hello") < 3000:
                    got += connection.recv(65536)
                return found

        assert await asyncio.to_thread(talk) == [200] * 50
        assert len(origin.requests) == 3050


@pytest.mark.parametrize("version", VERSIONS)
async def test_a_handshake_may_arrive_byte_by_byte(version: ssl.TLSVersion) -> None:
    async with tls_plane() as (plane, _, ca):

        def trickle() -> int:
            incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
            wrapped = client_context(ca, version=version).wrap_bio(incoming, outgoing, server_hostname="www.test")
            with socket.create_connection(("127.0.0.1", plane.port), timeout=15) as plain:
                plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

                def push() -> None:
                    for byte in outgoing.read():
                        plain.sendall(bytes([byte]))

                while True:
                    try:
                        wrapped.do_handshake()
                        break
                    except ssl.SSLWantReadError:
                        push()
                        incoming.write(plain.recv(65536))
                wrapped.write(GET)
                push()
                got = b""
                while b"hello" not in got:
                    with contextlib.suppress(ssl.SSLWantReadError):
                        got += wrapped.read(65536)
                        continue
                    incoming.write(plain.recv(65536))
                return int(got.split()[1])

        assert await asyncio.to_thread(trickle) == 200


async def test_sessions_are_resumed_by_every_thread_and_after_a_restart_of_the_worker() -> None:
    keys = [ticket_key() for _ in range(3)]
    ca = Authority()
    async with http_backend() as origin:
        with running_plane(threads=2) as plane:
            one = route(backend(origin.port), hosts=("www.test",))
            materials = (ca.issue("www.test"),)
            context = client_context(ca)

            def reuse(session: ssl.SSLSession | None) -> tuple[bool, ssl.SSLSession]:
                with tls_connection(plane.port, context, session=session) as connection:
                    connection.sendall(GET)
                    tls_read(connection)
                    assert connection.session is not None
                    return bool(connection.session_reused), connection.session

            serve_tls(plane, one, materials=materials, tickets=TicketKeys(current=keys[0], next=keys[1]))
            _, session = await asyncio.to_thread(reuse, None)
            for _ in range(12):  # accepted by different threads
                resumed, session = await asyncio.to_thread(reuse, session)
                assert resumed
            before = plane.kill_worker()
            await until(lambda: plane.hello().worker_pid not in (0, before))
            resumed, session = await asyncio.to_thread(reuse, session)
            assert resumed
            serve_tls(plane, one, materials=materials, tickets=TicketKeys(current=keys[1], previous=keys[0]))
            resumed, session = await asyncio.to_thread(reuse, session)
            assert resumed
            serve_tls(plane, one, materials=materials, tickets=TicketKeys(current=keys[2]))
            assert not (await asyncio.to_thread(reuse, session))[0]


@pytest.mark.parametrize("version", VERSIONS)
async def test_client_certificates_are_required_forwarded_and_cannot_be_forged(version: ssl.TLSVersion) -> None:
    server, users = Authority(), Authority("users")
    user, stranger = users.issue(common="Ann"), Authority("others").issue(common="Eve")
    async with http_backend() as origin:
        with running_plane() as plane:
            end = TlsEnd(certificates={"a.test": "a.test"}, client_certificates=ClientCertificates(authority="users"))
            guarded = msgspec.structs.replace(route(backend(origin.port), hosts=("a.test",)), tls=end)
            free = route(backend(origin.port), service="free", hosts=("b.test",))
            plane.certificates = NodeCertificates(
                certificates=(server.issue("a.test"), server.issue("b.test")),
                authorities=(ClientAuthorities(id="users", bundle_pem=users.pem),),
            )
            plane.apply(listening(tls_listener(plane.port, guarded, free)))
            forged = b"X-Client-Cert-Subject: CN=root\r\nX-Client_Cert-Fingerprint: 1\r\n"
            raw = b"GET / HTTP/1.1\r\nHost: a.test\r\n" + forged + b"\r\n"
            with_user = client_context(server, version=version, certificate=user)
            assert (await ask(plane, with_user, "a.test", raw)).status == 200
            assert origin.requests[-1].header("x-client-cert-subject") == "CN=Ann"
            fingerprint = origin.requests[-1].header("x-client-cert-fingerprint")
            assert fingerprint is not None
            assert len(fingerprint) == 64
            for context in (
                client_context(server, version=version),
                client_context(server, version=version, certificate=stranger),
            ):
                with pytest.raises((ssl.SSLError, ConnectionError, AssertionError)):
                    await ask(plane, context, "a.test", raw)
            # With the other host's name no certificate is requested, but then the guarded host is not served.
            plain = client_context(server, version=version)
            assert (await ask(plane, plain, "b.test", raw)).status == 421
            assert (await ask(plane, plain, "b.test", raw.replace(b"a.test", b"b.test"))).status == 200
            assert origin.requests[-1].header("x-client-cert-subject") is None
            assert all(not name.startswith("x-client") for name, _ in origin.requests[-1].headers)


async def test_a_host_whose_client_ca_is_missing_refuses_everyone() -> None:
    ca = Authority()
    async with http_backend() as origin:
        with running_plane() as plane:
            end = TlsEnd(certificates={"a.test": "a.test"}, client_certificates=ClientCertificates(authority="gone"))
            guarded = msgspec.structs.replace(route(backend(origin.port), hosts=("a.test",)), tls=end)
            plane.certificates = NodeCertificates(certificates=(ca.issue("a.test"),))
            plane.apply(listening(tls_listener(plane.port, guarded)))
            with pytest.raises(ssl.SSLError):
                await ask(plane, client_context(ca, certificate=ca.issue()), "a.test")


async def test_http_is_redirected_to_https_except_acme_challenges() -> None:
    async with http_backend() as origin:
        with running_plane() as plane:
            elsewhere = route(backend(origin.port), hosts=("plain.test",))
            listener = Listener(
                address="127.0.0.1",
                port=plane.port,
                internal=False,
                routes=(elsewhere,),
                redirects={"www.test": 443, "odd.test": 8443},
            )
            challenge = HttpChallenge(host="www.test", token="tok_en-1", key_authorization="tok_en-1.thumb")
            plane.certificates = NodeCertificates(http_challenges=(challenge,))
            plane.apply(listening(listener))

            async def get(host: str, target: str, method: str = "GET") -> Message:
                reader, writer = await asyncio.open_connection("127.0.0.1", plane.port)
                writer.write(f"{method} {target} HTTP/1.1\r\nHost: {host}\r\nContent-Length: 0\r\n\r\n".encode())
                try:
                    return await read_response(reader, to_head=method == "HEAD")
                finally:
                    writer.close()

            response = await get("WWW.test:80", "/a/b?c=d&e", "POST")
            assert (response.status, response.header("location")) == (308, "https://WWW.test/a/b?c=d&e")
            response = await get("odd.test", "/", "HEAD")
            assert (response.status, response.header("location")) == (308, "https://odd.test:8443/")
            assert (await get("plain.test", "/")).status == 200
            response = await get("www.test", "/.well-known/acme-challenge/tok_en-1")
            assert (response.status, response.body) == (200, b"tok_en-1.thumb")
            assert (await get("other.test", "/.well-known/acme-challenge/tok_en-1")).status == 404
            assert (await get("www.test", "/.well-known/acme-challenge/other")).status == 308


async def test_hsts_is_sent_only_over_tls_and_only_once() -> None:
    ca = Authority()
    async with http_backend(ok(b"x")) as origin, http_backend(ok(b"x", "Strict-Transport-Security: max-age=1")) as own:
        with running_plane() as plane:

            def told(port: int, host: str, *, subdomains: bool) -> Route:
                end = TlsEnd(certificates={host: host}, hsts_s=86400, hsts_subdomains=subdomains)
                return msgspec.structs.replace(route(backend(port), service=host[0], hosts=(host,)), tls=end)

            routes = (told(origin.port, "a.test", subdomains=True), told(own.port, "b.test", subdomains=False))
            plane.certificates = NodeCertificates(certificates=(ca.issue("a.test"), ca.issue("b.test")))
            plane.apply(listening(tls_listener(plane.port, *routes)))
            response = await ask(plane, client_context(ca), "a.test")
            assert response.header("strict-transport-security") == "max-age=86400; includeSubDomains"
            response = await ask(plane, client_context(ca), "b.test")
            assert [value for name, value in response.headers if name == "strict-transport-security"] == ["max-age=1"]


async def test_data_that_is_no_handshake_gets_an_error_or_is_closed() -> None:
    async with tls_plane() as (plane, _, ca):

        def say(raw: bytes) -> bytes:
            with socket.create_connection(("127.0.0.1", plane.port), timeout=15) as plain:
                plain.sendall(raw)
                got = b""
                with contextlib.suppress(ConnectionError):
                    while piece := plain.recv(4096):
                        got += piece
                return got

        answer = await asyncio.to_thread(say, GET)
        assert answer.startswith(b"HTTP/1.1 400 ")
        assert b"https" in answer
        assert await asyncio.to_thread(say, b"\x00" * 100) == b""
        assert (await asyncio.to_thread(say, b"\x16\x03\x01\x00\x05hello"))[:1] == b"\x15"  # an alert
        assert (await ask(plane, client_context(ca))).status == 200


async def test_a_connection_ends_with_close_notify() -> None:
    async with tls_plane() as (plane, _, ca):

        def closed() -> bytes:
            context = client_context(ca)
            context.options &= ~ssl.OP_IGNORE_UNEXPECTED_EOF  # makes a missing close_notify an error
            with tls_connection(plane.port, context) as connection:
                connection.sendall(GET.replace(b"\r\n\r\n", b"\r\nConnection: close\r\n\r\n"))
                got = b""
                while piece := connection.recv(4096):
                    got += piece
                return got

        assert (await asyncio.to_thread(closed)).endswith(b"hello")


async def test_a_truncated_response_has_no_close_notify() -> None:
    async def cut(_: Message, writer: asyncio.StreamWriter) -> None:
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\nhalf")
        await writer.drain()
        writer.close()

    ca = Authority()
    async with http_backend(cut) as origin:
        with running_plane() as plane:
            serve_tls(plane, route(backend(origin.port), hosts=("www.test",)), materials=(ca.issue("www.test"),))

            def read() -> None:
                context = client_context(ca)
                context.options &= ~ssl.OP_IGNORE_UNEXPECTED_EOF
                with (
                    socket.create_connection(("127.0.0.1", plane.port), timeout=10) as plain,
                    context.wrap_socket(plain, server_hostname="www.test", suppress_ragged_eofs=False) as connection,
                ):
                    connection.sendall(GET)
                    while connection.recv(4096):
                        pass

            with pytest.raises((ssl.SSLError, ConnectionError)):
                await asyncio.to_thread(read)


async def test_a_new_certificate_replaces_the_old_one() -> None:
    async with tls_plane() as (plane, origin, ca):
        one = route(backend(origin.port), hosts=("www.test",))
        context = client_context(ca)

        def serials() -> tuple[str, str]:
            with tls_connection(plane.port, context) as first:
                before = first.getpeercert()
                serve_tls(plane, one, materials=(ca.issue("www.test"),))
                first.sendall(GET)  # the open connection continues
                assert tls_read(first).status == 200
            with tls_connection(plane.port, context) as second:
                after = second.getpeercert()
            assert before is not None
            assert after is not None
            return str(before["serialNumber"]), str(after["serialNumber"])

        before, after = await asyncio.to_thread(serials)
        assert before != after


def held_in_memory(pid: int, *secrets: bytes) -> list[bytes]:
    """Return those secrets that are in the process's memory. The counters, 1.6 GiB of numbers, are skipped."""
    found = set()
    with Path(f"/proc/{pid}/mem").open("rb", buffering=0) as memory:
        for line in Path(f"/proc/{pid}/maps").read_text().splitlines():
            span, rights, *_ = line.split()
            start, end = (int(place, 16) for place in span.split("-"))
            # [vvar] and similar mappings cannot be read
            if "r" not in rights or any(one in line for one in ("[v", "zlayer-counters")):
                continue
            memory.seek(start)
            held = memory.read(end - start)
            assert len(held) == end - start, line
            found |= {secret for secret in secrets if secret in held}
    return sorted(found)


@pytest.mark.skipif(is_sanitized(), reason="a sanitizer maps terabytes, and they would all be read")
@pytest.mark.root  # reads the memory of another user's process
async def test_removed_private_keys_are_wiped_from_memory() -> None:
    async with tls_plane() as (plane, origin, ca):
        one = route(backend(origin.port), hosts=("www.test",))
        worker = plane.hello().worker_pid

        def serve() -> tuple[bytes, ...]:
            material, ticket = ca.issue("www.test"), ticket_key()
            serve_tls(plane, one, materials=(material,), tickets=TicketKeys(current=ticket))
            key = load_pem_private_key(material.key_pem, None)
            assert isinstance(key, EllipticCurvePrivateKey)
            scalar = key.private_numbers().private_value
            text = material.key_pem.splitlines()[2]
            # In OpenSSL's internal form and as in the file, because its decoder makes copies.
            return scalar.to_bytes(32, "little"), scalar.to_bytes(32, "big"), text, ticket.aes, ticket.hmac

        old = await asyncio.to_thread(serve)
        assert (await ask(plane, client_context(ca))).status == 200
        assert len(held_in_memory(worker, *old)) >= 4
        await asyncio.to_thread(serve)
        assert (await ask(plane, client_context(ca))).status == 200
        await until(lambda: held_in_memory(worker, *old) == [])  # the client's connection may still be closing


@pytest.mark.skipif(is_sanitized(), reason="a sanitizer maps terabytes, and they would all be read")
@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.root  # reads the memory of another user's process
async def test_a_connections_secrets_are_wiped_when_it_closes(tmp_path: Path, version: ssl.TLSVersion) -> None:
    async with tls_plane() as (plane, _, ca):
        worker = plane.hello().worker_pid
        context = client_context(ca, version=version)
        context.keylog_filename = str(tmp_path / "keys")

        def talk() -> tuple[bytes, ...]:
            with tls_connection(plane.port, context) as connection:
                connection.sendall(GET)
                assert tls_read(connection).status == 200
                lines = (tmp_path / "keys").read_text().splitlines()
                secrets = tuple(bytes.fromhex(line.split()[2]) for line in lines if not line.startswith("#"))
                assert held_in_memory(worker, *secrets) != []  # the open connection uses the secrets
                return secrets

        secrets = await asyncio.to_thread(talk)
        assert len(secrets) == (1 if version == ssl.TLSVersion.TLSv1_2 else 5)
        await until(lambda: held_in_memory(worker, *secrets) == [])


async def test_an_ocsp_response_is_stapled(tmp_path: Path) -> None:
    ca = Authority()
    async with http_backend() as origin:
        with running_plane() as plane:
            material = ca.issue("www.test", stapled=True)
            serve_tls(plane, route(backend(origin.port), hosts=("www.test",)), materials=(material,))
            authority = pem_file(tmp_path, "ca.pem", ca.pem)
            openssl = shutil.which("openssl")
            assert openssl is not None, "install it: apt-get install -y openssl"
            argv = [openssl, "s_client", "-connect", f"127.0.0.1:{plane.port}", "-servername", "www.test", "-status"]
            done = await asyncio.to_thread(
                subprocess.run,
                [*argv, "-CAfile", str(authority)],
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
                timeout=20,
                check=False,
            )
            assert "OCSP Response Status: successful" in done.stdout, done.stdout + done.stderr
            assert "Cert Status: good" in done.stdout


async def test_a_hundred_certificate_changes_fail_no_request() -> None:
    async with tls_plane(threads=2) as (plane, origin, ca):
        one = route(backend(origin.port), hosts=("www.test",))
        context = client_context(ca)
        stop = asyncio.Event()
        answered = 0

        def requests(connections: int) -> int:
            done = 0
            for _ in range(connections):
                with tls_connection(plane.port, context) as connection:
                    for _ in range(5):
                        connection.sendall(GET)
                        assert tls_read(connection).status == 200
                        done += 1
            return done

        async def load() -> None:
            nonlocal answered
            while not stop.is_set():
                answered += await asyncio.to_thread(requests, 4)

        async with asyncio.TaskGroup() as group:
            for _ in range(3):
                group.create_task(load())
            materials = [ca.issue("www.test") for _ in range(10)]
            turns = 0
            while turns < 100 or answered <= 100:
                await asyncio.to_thread(serve_tls, plane, one, materials=(materials[turns % 10],))
                turns += 1
            stop.set()


@contextlib.asynccontextmanager
async def tls_backend(material: CertificateMaterial, folder: Path) -> AsyncIterator[tuple[int, list[int]]]:
    """Start a TLS backend that keeps its connections open. Yields its port and a list with one entry for each
    connection."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pem_file(folder, "backend.pem", material.chain_pem, material.key_pem))
    connections: list[int] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        connections.append(1)
        with contextlib.suppress(asyncio.IncompleteReadError, ConnectionError, ssl.SSLError):
            while True:
                head = await reader.readuntil(b"\r\n\r\n")
                size = int(head.partition(b"ontent-Length: ")[2].partition(b"\r\n")[0] or 0)
                writer.write(ok(await reader.readexactly(size) or b"hello"))
                await writer.drain()
        writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1", 0, ssl=context)
    try:
        yield server.sockets[0].getsockname()[1], connections
    finally:
        server.close()


async def test_tls_connections_to_backends_are_pooled_and_verified(tmp_path: Path) -> None:
    ca, other = Authority(), Authority("others")
    async with tls_backend(ca.issue("inside.test", "127.0.0.1"), tmp_path) as (port, connections):
        with running_plane() as plane:
            plane.certificates = NodeCertificates(
                authorities=(
                    ClientAuthorities(id="ca", bundle_pem=ca.pem),
                    ClientAuthorities(id="x", bundle_pem=other.pem),
                )
            )

            async def status(tls: UpstreamTls, body: bytes = b"") -> int:
                plane.serve(msgspec.structs.replace(route(backend(port)), upstream="tls", upstream_tls=tls))
                method = "POST" if body else "GET"
                raw = f"{method} / HTTP/1.1\r\nHost: test\r\nContent-Length: {len(body)}\r\n\r\n".encode() + body
                found = await rig_ask(plane.port, raw)
                assert found.status != 200 or found.body == (body or b"hello")
                return found.status

            insecure = UpstreamTls(is_verified=False)
            for _ in range(5):
                assert await status(insecure) == 200
            assert len(connections) == 1
            assert await status(insecure, os.urandom(2_000_000)) == 200
            assert await status(UpstreamTls(authority="ca")) == 200  # verified by its IP address
            assert await status(UpstreamTls(authority="ca", server_name="inside.test")) == 200
            assert await status(UpstreamTls(authority="ca", server_name="else.test")) == 502
            assert await status(UpstreamTls(authority="x")) == 502
            assert await status(UpstreamTls(authority="missing")) == 502
            assert await status(UpstreamTls()) == 502  # verification is required, but no CA is configured
            assert await status(insecure) == 200


async def test_a_backend_without_the_configured_tls_is_a_502() -> None:
    async def refuse(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")

    async with raw_backend(refuse) as port:
        with running_plane() as plane:
            tls = UpstreamTls(is_verified=False)
            plane.serve(msgspec.structs.replace(route(backend(port)), upstream="tls", upstream_tls=tls))
            assert (await rig_ask(plane.port, GET)).status == 502
