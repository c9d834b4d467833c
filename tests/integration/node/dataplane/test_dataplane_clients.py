"""curl, nghttp and h2load as clients of the proxy."""

import asyncio
import contextlib
import hashlib
import json
import re
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from rig.namespaces import need
from rig.node.dataplane.h2_client import h2_client
from rig.node.dataplane.proxy import HttpBackend, Message, Plane, backend, http_backend, ok, route
from rig.node.dataplane.tls import Authority, pem_file, serve_tls

pytestmark = [pytest.mark.root, pytest.mark.usefixtures("tls_records")]
LARGE = bytes(range(256)) * 4096  # 1 MiB


async def run(*argv: str, expect: int = 0) -> str:
    """Run a program and return its output. It must exit with this status."""
    child = await asyncio.create_subprocess_exec(
        *argv, stdin=asyncio.subprocess.DEVNULL, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.PIPE
    )
    out, err = await asyncio.wait_for(child.communicate(), 60)
    assert child.returncode == expect, (child.returncode, out, err)
    return out.decode("latin-1") + err.decode("latin-1")


async def answer(request: Message, writer: object) -> None:
    """Respond with the large body for /large, otherwise with a digest of the request's body."""
    assert isinstance(writer, asyncio.StreamWriter)
    body = LARGE if request.target == "/large" else hashlib.sha256(request.body).hexdigest().encode()
    writer.write(ok(body if request.first.split(" ")[0] != "HEAD" else b""))
    await writer.drain()


@contextlib.asynccontextmanager
async def served(plane: Plane, folder: Path) -> AsyncIterator[tuple[HttpBackend, list[str]]]:
    """Serve a backend over TLS. Yields the backend and curl's options to resolve and trust www.test."""
    authority = Authority()
    async with http_backend(answer) as up:
        serve_tls(
            plane,
            route(backend(up.port), hosts=("www.test", "127.0.0.1")),  # clients use either name
            materials=(authority.issue("www.test"),),
            default="www.test",
        )
        trust = pem_file(folder, "authority.pem", authority.pem)
        yield up, ["--cacert", str(trust), "--resolve", f"www.test:{plane.port}:127.0.0.1"]


def curl(*options: str, data: str = "%{http_version} %{http_code} %{num_connects} %{size_download}\\n") -> list[str]:
    return [need("curl", "curl"), "-sS", "--max-time", "40", "-o", "/dev/null", "-w", data, *options]


PLAIN = [
    (["--http1.0"], "1.1 200"),  # a server answers with its own version (RFC 9110 §6.2)
    (["--http1.1"], "1.1 200"),
    (["--http2"], "1.1 200"),  # asks for an upgrade to h2c, which a server may ignore
    (["--http2-prior-knowledge"], "2 200"),
    (["--http1.1", "-I"], "1.1 200"),
    (["--http2-prior-knowledge", "-I"], "2 200"),
]


@pytest.mark.parametrize(("options", "wanted"), PLAIN, ids=lambda value: " ".join(value).strip("-"))
async def test_curl_gets_the_http_version_it_asks_for(plane: Plane, options: list[str], wanted: str) -> None:
    async with http_backend(answer) as up:
        plane.serve(route(backend(up.port)))
        url = f"http://127.0.0.1:{plane.port}/"
        found = await run(*curl(*options, data="%{http_version} %{http_code}"), url)
        assert found == wanted


@pytest.mark.parametrize(("option", "version"), [("--http1.1", "1.1"), ("--http2", "2")])
async def test_curl_over_tls_reuses_its_connection(plane: Plane, tmp_path: Path, option: str, version: str) -> None:
    async with served(plane, tmp_path) as (up, trust):
        url = f"https://www.test:{plane.port}/large"
        lines = (await run(*curl(option, *trust), url, *["-o", "/dev/null", url] * 2)).split("\n")
        assert lines[:3] == [f"{version} 200 {connects} {len(LARGE)}" for connects in (1, 0, 0)]
        assert len(up.requests) == 3
        assert {request.header("x-forwarded-proto") for request in up.requests} == {"https"}


@pytest.mark.parametrize("option", ["--http1.1", "--http2-prior-knowledge"])
@pytest.mark.parametrize("framing", ["length", "chunked"])
async def test_curl_uploads_after_100_continue(plane: Plane, tmp_path: Path, option: str, framing: str) -> None:
    """curl waits for the backend's 100, which arrives long before curl's own timeout."""
    (tmp_path / "body").write_bytes(LARGE)
    async with http_backend(answer) as up:
        plane.serve(route(backend(up.port)))
        extra = ["-H", "Transfer-Encoding: chunked"] if framing == "chunked" and option == "--http1.1" else []
        argv = [need("curl", "curl"), "-sS", option, "--max-time", "40", "--expect100-timeout", "35", *extra]
        argv += ["-H", "Expect: 100-continue", "-T" if framing == "chunked" else "--data-binary"]
        argv += [str(tmp_path / "body") if framing == "chunked" else f"@{tmp_path / 'body'}"]
        found = await run(*argv, f"http://127.0.0.1:{plane.port}/up")
        assert found == hashlib.sha256(LARGE).hexdigest()
        assert up.requests[0].header("expect") == "100-continue"


async def test_nghttp_uses_many_streams_on_one_connection(plane: Plane, tmp_path: Path) -> None:
    async with served(plane, tmp_path) as (up, _):
        urls = [f"https://127.0.0.1:{plane.port}/{number}" for number in range(30)]
        argv = [need("nghttp", "nghttp2-client"), "-n", "-s", "-H", ":authority: www.test", "--no-verify-peer"]
        said = await run(*argv, *urls)
        assert len(re.findall(r"\s200\s+64\s/\d+$", said, re.MULTILINE)) == 30, said
        assert sorted(request.target for request in up.requests) == sorted(f"/{number}" for number in range(30))


@pytest.mark.parametrize(
    "options",
    [
        ["-w", "10", "-W", "10"],  # windows of 1023 bytes: a thousand updates for the body
        ["-p", "255"],  # the lowest priority
        ["-b", "200"],  # padded to this many bytes
        ["--no-content-length"],
        ["-M", "1"],  # one stream at a time
        ["--header-table-size=0"],
        ["--max-concurrent-streams=1", "--encoder-header-table-size=0"],
    ],
    ids=lambda options: options[0].strip("-"),
)
async def test_nghttp_downloads_and_uploads_with_every_setting(
    plane: Plane, tmp_path: Path, options: list[str]
) -> None:
    (tmp_path / "body").write_bytes(LARGE)
    async with http_backend(answer) as up:
        plane.serve(route(backend(up.port)))
        program, base = need("nghttp", "nghttp2-client"), f"http://127.0.0.1:{plane.port}"
        log = await run(program, "-n", "-v", *options, f"{base}/large")
        sizes = re.findall(r"recv.*DATA frame <length=(\d+), flags=0x\w+, stream_id=\d+>", log)
        assert sum(int(size) for size in sizes) == len(LARGE), log[-2000:]
        found = await run(program, *options, "-d", str(tmp_path / "body"), f"{base}/up")
        assert found == hashlib.sha256(LARGE).hexdigest()
        assert up.requests[-1].body == LARGE


@pytest.mark.parametrize("kind", ["h2", "h2-tls", "h1-tls"])
async def test_h2load_counts_no_failures(plane: Plane, tmp_path: Path, kind: str) -> None:
    (tmp_path / "body").write_bytes(LARGE[:3000])
    is_tls = kind.endswith("tls")
    async with served(plane, tmp_path) if is_tls else plain(plane) as (up, _):
        url = f"{'https' if is_tls else 'http'}://127.0.0.1:{plane.port}/"
        version = ["--h1"] if kind.startswith("h1") else ["-m", "20"]
        argv = [need("h2load", "nghttp2-client"), "-n", "2000", "-c", "10", *version]
        said = await run(*argv, "-d", str(tmp_path / "body"), url)
        assert "2000 total, 2000 started, 2000 done, 2000 succeeded, 0 failed, 0 errored, 0 timeout" in said, said
        assert "status codes: 2000 2xx" in said, said
        assert len(up.requests) == 2000
        assert {len(request.body) for request in up.requests} == {3000}
    assert plane.counters.thread_totals()["protocol_errors"] == 0


@contextlib.asynccontextmanager
async def plain(plane: Plane) -> AsyncIterator[tuple[HttpBackend, list[str]]]:
    async with http_backend(answer) as up:
        plane.serve(route(backend(up.port)))
        yield up, []


async def test_refused_requests_get_a_status_and_keep_http_2_connections_open(plane: Plane) -> None:
    """HTTP/2 clients get the refusal as a status and continue on the same connection."""
    async with http_backend(answer) as up:
        plane.serve(route(backend(up.port), max_body_bytes=10, hosts=("www.test",)))
        url, write = f"http://127.0.0.1:{plane.port}/", "%{http_code} %{num_connects} "
        for option in ("--http1.1", "--http2-prior-knowledge"):
            argv = curl("-H", "Host: www.test", option, data=write)
            assert await run(*argv, "-d", "x" * 11, url) == "413 1 "
            assert await run(*argv, "-d", "x" * 10, url) == "200 1 "
            assert await run(*curl(option, data=write), url) == "404 1 "
        body = json.loads(await run(need("curl", "curl"), "-sS", "--http2-prior-knowledge", url))
        assert body["error"] == "no-route"


async def test_curl_reads_an_early_response_while_it_still_uploads(plane: Plane) -> None:
    """curl 7.88 drops the response if a reset follows directly and the upload is unfinished."""
    plane.serve(route(max_body_bytes=10))
    url = f"http://127.0.0.1:{plane.port}/"
    for _ in range(20):
        assert await run(*curl("--http2-prior-knowledge", data="%{http_code}"), "-d", "x" * 11, url) == "413"


async def test_data_after_an_early_response_is_discarded_within_a_window_and_a_time_limit(plane: Plane) -> None:
    plane.serve(route(max_body_bytes=10))
    async with h2_client(plane.port) as client:
        ended = await client.begin(client.fields("POST", "/", [("content-length", "30000")]), end=False)
        await client.until(lambda: client.streams[ended].is_ended)
        await client.send(ended, b"x" * 30_000)
        stuck = await client.begin(client.fields("POST", "/", [("content-length", "100000000")]), end=False)
        await client.until(lambda: client.streams[stuck].is_ended)
        window = client.h2.local_flow_control_window(stuck)
        client.h2.send_data(stuck, b"x" * 16_000)
        await client.flush()
        assert (await client.ask()).status == 503  # there is no backend; the connection stays open
        assert client.streams[stuck].reset is None
        assert client.h2.local_flow_control_window(stuck) == window - 16_000  # the window is not enlarged again
        await client.until(lambda: client.streams[stuck].reset is not None)
        assert client.streams[stuck].reset == 0  # NO_ERROR
        assert (client.streams[ended].status, client.streams[ended].reset) == (413, None)
        assert (await client.ask()).status == 503
    assert plane.counters.thread_totals()["client_timeouts"] == 0
