"""The first release's data plane and the current one can replace each other and respond equally. One with unknown
formats is refused."""

import asyncio
import os
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

import msgspec
import pytest
from rig.node.dataplane.cache import FRESH, cached, cached_site
from rig.node.dataplane.odd_requests import Odd, odd_requests
from rig.node.dataplane.proxy import (
    CALL_S,
    Plane,
    backend,
    free_port,
    get,
    http_backend,
    is_sanitized,
    route,
    routing,
    running_plane,
    until,
)
from rig.node.dataplane.request_recorder import LANES, Seen, chunked_end, play_all, recorders, requests_in, serve_lanes

from zlayer.base.clock import SteadyClock
from zlayer.config import ProxyLimits
from zlayer.errors import DataPlaneError, FormatTooNewError
from zlayer.model.deployment import Monitors
from zlayer.model.edge.http_rules import BasicAuth, HttpRules, Redirect
from zlayer.model.edge.names import Names
from zlayer.model.security.certificates import NodeCertificates
from zlayer.node.dataplane import control
from zlayer.node.dataplane.plane import DataPlane
from zlayer.node.dataplane.supervisor import binary_path

pytestmark = [pytest.mark.root, pytest.mark.timeout(180)]  # each builds a data plane
CHECKOUT = Path(__file__).parents[4]
PROGRAM = "build/release/zlayer-dataplane"
OLDEST = "09f4b4b"  # every later release can adopt its running workers and supervisors
VERSIONS = re.compile(r"(#define ZL_(?:LINK|COUNTERS|SNAPSHOT|RING)_VERSION +)\d+u")
# Differences from the first release that are fixes (tests/DIFFERENTIAL.md): dot segments and raw bytes in a target are
# accepted, a Content-Length above 63 bits is refused at once, and a request without Host gets the address to which it
# was sent.
NOW_TAKEN = re.compile(rb"\A\S+ \S*(?:/\.\.?[ /]|[\x80-\xff])")
NOW_ANSWERED = re.compile(rb"[89]\d{18}\r|[7-9a-f][0-9a-f]{15}\r")
CHUNKED = b"\r\nTransfer-Encoding: chunked"
HAS_NO_HOST = re.compile(rb"(?<=Host: )(?=\r)")
OF_THE_MOMENT = re.compile(rb"(?:Via: 1\.[01] zlayer|X-Request-Id: [0-9a-f]{32})\r\n")
SAYS_VERSION = re.compile(r"ZL_(LINK|COUNTERS|SNAPSHOT|RING)_VERSION")


def _git(*words: str) -> bytes:
    argv = ["git", "-c", "safe.directory=*", "-C", str(CHECKOUT), *words]
    return subprocess.run(argv, check=True, stdout=subprocess.PIPE, timeout=60).stdout


def _build(csrc: Path) -> Path:
    """Build without optimization, in a quarter of the time."""
    plain = {name: value for name, value in os.environ.items() if not name.startswith("MAKE") and name != "SAN"}
    flags = "CFLAGS=-O0 -g0 -U_FORTIFY_SOURCE"
    built = subprocess.run(
        ["make", "-s", "-j2", "-C", str(csrc), flags, PROGRAM],
        env=plain,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=300,
    )
    assert built.returncode == 0, built.stdout
    return csrc / PROGRAM


def _build_commit(commit: str, folder: Path) -> Path:
    try:
        sources = _git("archive", commit, "csrc")
    except subprocess.CalledProcessError:  # a shallow clone cannot restore the commit
        pytest.skip(f"this clone is shallow and has no {commit} to build: `git fetch --unshallow`")
    subprocess.run(["tar", "-x", "-C", str(folder)], input=sources, check=True, timeout=60)
    return _build(folder / "csrc")


@pytest.fixture(scope="module")
def oldest(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The executable of the first release."""
    return _build_commit(OLDEST, tmp_path_factory.mktemp("oldest"))


@pytest.fixture(scope="module")
def without_cache(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The executable of the last release that has no cache."""
    return _build_commit("d4f9d75b", tmp_path_factory.mktemp("without-cache"))


async def test_the_first_release_and_the_current_one_replace_each_other(
    oldest: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    new, old = binary_path(), oldest
    monkeypatch.setenv("ZLAYER_DATAPLANE", str(old))
    async with http_backend() as up:
        with running_plane() as plane:
            plane.serve(route(backend(up.port)))
            statuses: list[int] = []

            async def ask_on() -> None:
                while True:
                    statuses.append((await get(plane.port)).status)

            asking = asyncio.create_task(ask_on())
            for executable in (new, old, new):
                before, seen = plane.hello(), len(statuses)
                await asyncio.to_thread(plane.upgrade, executable=executable)
                await asyncio.to_thread(plane.upgrade_supervisor, executable)
                plane.serve(route(backend(up.port)))
                after = plane.hello()
                assert after.worker_pid != before.worker_pid
                assert after.supervisor_generation == before.supervisor_generation + 1
                assert (await get(plane.port)).status == 200
                assert len(statuses) > seen
            assert not asking.done()
            asking.cancel()
            assert set(statuses) == {200}


async def test_held_requests_in_a_worker_of_the_first_release_continue_after_the_upgrade(
    oldest: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    new = binary_path()
    monkeypatch.setenv("ZLAYER_DATAPLANE", str(oldest))
    with running_plane() as plane:
        plane.serve(route(holds=True))
        waiting = asyncio.create_task(get(plane.port))
        await until(lambda: plane.endpoint().held_open == 1)
        await asyncio.to_thread(plane.upgrade_supervisor, new)
        await asyncio.to_thread(plane.upgrade, executable=new)
        async with http_backend() as up:
            plane.serve(route(backend(up.port), holds=True))
            assert (await asyncio.wait_for(waiting, CALL_S)).status == 200


async def test_the_first_release_serves_supported_endpoints_until_it_is_replaced(
    oldest: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    new, told = binary_path(), []
    monkeypatch.setenv("ZLAYER_DATAPLANE", str(oldest))
    async with http_backend() as up:
        with running_plane() as plane:
            ours = DataPlane(
                plane.folder, ProxyLimits(threads=1), SteadyClock(), lambda kind, *_: told.append(kind), "127.0.0.1/32"
            )
            await ours.start()
            elsewhere = msgspec.structs.replace(backend(up.port, name="elsewhere"), address4="127.0.0.2", workload="v2")
            asleep = backend(up.port + 1, asleep=True)
            served = route(backend(up.port), asleep, monitors=Monitors(paths=("/health",)))
            wanted = routing(plane.port, served, route(elsewhere, service="api", path="/api"))
            applied = await ours.apply(wanted, NodeCertificates(), Names(listen=("127.53.241.1",)))
            assert (applied.left_out, applied.names_at) == ((), ())
            assert [(await get(plane.port)).status for _ in range(4)] == [200] * 4
            monkeypatch.setenv("ZLAYER_DATAPLANE", str(new))
            await ours.upgrade(control.WorkerLimits(), why="a test")
            assert (await get(plane.port)).status == 200
            assert (told, ours.names_at()) == (["dataplane-upgraded"], ("127.53.241.1",))
            ours.close()


async def test_endpoints_refused_by_the_first_release_are_served_after_the_upgrade(
    oldest: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    new = binary_path()
    monkeypatch.setenv("ZLAYER_DATAPLANE", str(oldest))
    async with http_backend() as up:
        with running_plane() as plane:
            plane.serve(route(backend(up.port)))
            await asyncio.to_thread(plane.upgrade_supervisor, new)
            wanted = routing(plane.port, route(backend(up.port), monitors=Monitors(paths=("/health",))))
            with pytest.raises(DataPlaneError, match="quarantined"):
                plane.apply(wanted)
            assert (await get(plane.port)).status == 200
            await asyncio.to_thread(plane.upgrade)
            plane.apply(wanted)
            assert (await get(plane.port)).status == 200


@pytest.mark.parametrize("has_new_keeper", [False, True])
async def test_the_first_release_serves_no_endpoint_with_hidden_paths(
    oldest: Path, monkeypatch: pytest.MonkeyPatch, *, has_new_keeper: bool
) -> None:
    new = binary_path()
    monkeypatch.setenv("ZLAYER_DATAPLANE", str(oldest))
    async with http_backend() as up:
        with running_plane() as plane:
            ours = DataPlane(plane.folder, ProxyLimits(threads=1), SteadyClock(), lambda *_: None)
            await ours.start()
            site, api = route(backend(up.port)), route(backend(up.port), service="api", path="/api")
            await ours.apply(routing(plane.port, site, api), NodeCertificates())
            assert (await get(plane.port, "/internal")).status == 200
            if has_new_keeper:
                await asyncio.to_thread(plane.upgrade_supervisor, new)
            hiding = msgspec.structs.replace(site, hidden=("/internal",))
            applied = await ours.apply(routing(plane.port, hiding, api), NodeCertificates())
            assert [endpoint.service for endpoint in applied.left_out] == ["web"]
            assert [(await get(plane.port, path)).status for path in ("/internal", "/", "/api")] == [404, 404, 200]
            monkeypatch.setenv("ZLAYER_DATAPLANE", str(new))
            await ours.upgrade(control.WorkerLimits(), why="a test")
            assert ours.left_out() == ()
            assert [(await get(plane.port, path)).status for path in ("/internal", "/", "/api")] == [404, 200, 200]
            with pytest.raises(DataPlaneError, match="format"):
                await asyncio.to_thread(plane.upgrade_supervisor, oldest)
            ours.close()


@pytest.mark.parametrize("has_new_keeper", [False, True])
async def test_the_first_release_never_serves_an_app_without_its_password(
    oldest: Path, monkeypatch: pytest.MonkeyPatch, *, has_new_keeper: bool
) -> None:
    new = binary_path()
    monkeypatch.setenv("ZLAYER_DATAPLANE", str(oldest))
    async with http_backend() as up, http_backend() as other:
        with running_plane() as plane:
            ours = DataPlane(plane.folder, ProxyLimits(threads=1), SteadyClock(), lambda *_: None)
            await ours.start()
            open_site = msgspec.structs.replace(route(backend(up.port)), endpoint="open")
            auth = HttpRules(auth=BasicAuth(secret="staging"))
            admin = route(backend(up.port), path="/admin", rules=auth)
            api = route(backend(other.port), service="api", path="/api")
            await ours.apply(routing(plane.port, api), NodeCertificates())
            if has_new_keeper:
                await asyncio.to_thread(plane.upgrade_supervisor, new)
            await ours.apply(routing(plane.port, open_site, admin, api), NodeCertificates())
            for path in ("/", "/admin", "//admin", "/%61dmin"):  # the first release finds two of them at `open_site`
                assert (await get(plane.port, path)).status == 503
            assert (await get(plane.port, "/api")).status == 200
            monkeypatch.setenv("ZLAYER_DATAPLANE", str(new))
            await ours.upgrade(control.WorkerLimits(), why="a test")
            statuses = [(await get(plane.port, path)).status for path in ("/", "/admin", "//admin", "/%61dmin")]
            assert statuses == [200, 401, 401, 401]
            assert len(up.requests) == 1
            ours.close()


@pytest.mark.parametrize("has_new_keeper", [False, True])
async def test_the_first_release_closes_endpoints_with_http_rules(
    oldest: Path, monkeypatch: pytest.MonkeyPatch, *, has_new_keeper: bool
) -> None:
    """The open endpoint leads to the same container, and must not get the requests of the other one."""
    new = binary_path()
    monkeypatch.setenv("ZLAYER_DATAPLANE", str(oldest))
    async with http_backend() as up:
        with running_plane() as plane:
            ours = DataPlane(plane.folder, ProxyLimits(threads=1), SteadyClock(), lambda *_: None)
            await ours.start()
            site, admin = route(backend(up.port)), route(backend(up.port), service="admin", path="/admin")
            await ours.apply(routing(plane.port, site, admin), NodeCertificates())
            if has_new_keeper:
                await asyncio.to_thread(plane.upgrade_supervisor, new)
            ruled = msgspec.structs.replace(admin, rules=HttpRules(redirects={"/admin": Redirect(to="/admin/x")}))
            applied = await ours.apply(routing(plane.port, site, ruled), NodeCertificates())
            assert [endpoint.service for endpoint in applied.left_out] == ["admin"]
            assert [(await get(plane.port, path)).status for path in ("/", "/admin", "/admin/y")] == [200, 503, 503]
            monkeypatch.setenv("ZLAYER_DATAPLANE", str(new))
            await ours.upgrade(control.WorkerLimits(), why="a test")
            assert ours.left_out() == ()
            assert [(await get(plane.port, path)).status for path in ("/", "/admin", "/admin/y")] == [200, 308, 200]
            with pytest.raises(DataPlaneError, match="format"):
                await asyncio.to_thread(plane.upgrade_supervisor, oldest)
            ours.close()


@pytest.mark.long
async def test_a_release_without_a_cache_forwards_all_requests_until_it_is_replaced(
    without_cache: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    new = binary_path()
    with running_plane() as other:
        async with cached_site(other, FRESH) as site:
            monkeypatch.setenv("ZLAYER_DATAPLANE", str(without_cache))
            with running_plane() as plane:
                ours = DataPlane(plane.folder, ProxyLimits(threads=1), SteadyClock(), lambda *_: None)
                await ours.start()
                applied = await ours.apply(routing(plane.port, cached(site.backend)), NodeCertificates())
                assert (applied.left_out, [(await get(plane.port)).body for _ in range(2)]) == ((), [b"1", b"2"])
                monkeypatch.setenv("ZLAYER_DATAPLANE", str(new))
                await ours.upgrade(control.WorkerLimits(), why="a test")
                assert [(await get(plane.port)).body for _ in range(2)] == [b"3", b"3"]
                ours.close()


@pytest.mark.long
async def test_a_release_without_distances_and_release_limits_serves_until_it_is_replaced(
    without_cache: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    new = binary_path()
    monkeypatch.setenv("ZLAYER_DATAPLANE", str(without_cache))
    async with http_backend() as near, http_backend() as far:
        with running_plane() as plane:
            ours = DataPlane(plane.folder, ProxyLimits(threads=1), SteadyClock(), lambda *_: None)
            await ours.start()
            near_backend = msgspec.structs.replace(backend(near.port), address4="", address6="::ffff:127.0.0.1")
            both = route(near_backend, backend(far.port), lb="p2c_ewma", holds=True, release_limit=3)
            both = msgspec.structs.replace(both, is_growing=True)
            hinted = msgspec.structs.replace(routing(plane.port, both), far_nodes={"127.0.0.0/24": 0.5})
            assert (await ours.apply(hinted, NodeCertificates())).left_out == ()
            assert {(await get(plane.port)).status for _ in range(40)} == {200}
            sent_far = len(far.requests)
            monkeypatch.setenv("ZLAYER_DATAPLANE", str(new))
            await ours.upgrade(control.WorkerLimits(), why="a test")
            assert {(await get(plane.port)).status for _ in range(40)} == {200}
            assert len(far.requests) == sent_far > 0
            ours.close()


def _anonymous_kib(pid: int) -> int:
    """Pages of programs and libraries do not count: the kernel shares and drops them."""
    return int(Path(f"/proc/{pid}/status").read_text().split("RssAnon:")[1].split()[0])


@pytest.mark.long
async def test_a_worker_without_caches_needs_no_more_memory_than_that_release(
    without_cache: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    used_kib = []
    for program in (binary_path(), without_cache):
        monkeypatch.setenv("ZLAYER_DATAPLANE", str(program))
        async with http_backend() as up:
            with running_plane(threads=2) as plane:
                plane.serve(route(backend(up.port)))
                assert {(await get(plane.port)).status for _ in range(100)} == {200}
                used_kib.append(_anonymous_kib(plane.hello().worker_pid))
    monkeypatch.undo()
    print(f"KiB now and in that release: {used_kib}")
    assert is_sanitized() or used_kib[0] <= 1.05 * used_kib[1]


def _with_length(raw: bytes) -> bytes:
    """Return a complete chunked request with the same content and its length; any other as it is."""
    head, _, rest = raw.partition(b"\r\n\r\n")
    if CHUNKED not in head or chunked_end(rest, loose=False) != len(rest):
        return raw
    content = b""
    while size := int(re.match(rb"[0-9a-fA-F]+", rest)[0], 16):
        rest = rest.partition(b"\r\n")[2]
        content, rest = content + rest[:size], rest[size + 2 :]
    return head.replace(CHUNKED, b"\r\nContent-Length: %d" % len(content)) + b"\r\n\r\n" + content


async def _answers(odds: list[Odd]) -> list[Seen]:
    ports = [free_port() for _ in range(LANES)]
    async with recorders() as backends:
        with running_plane() as plane:
            serve_lanes(plane, ports, backends)
            return await play_all(odds, ports, backends)


@pytest.mark.long
async def test_unusual_requests_get_the_same_responses_as_in_the_first_release(
    oldest: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    odds = odd_requests(20240614, 760)
    today = await _answers(odds)
    monkeypatch.setenv("ZLAYER_DATAPLANE", str(oldest))
    first = await _answers(odds)
    changed = []
    for odd, now, then in zip(odds, today, first, strict=True):
        if NOW_TAKEN.search(odd.raw) and (then.status, now.status) == (400, 200):
            continue
        if NOW_ANSWERED.search(odd.raw) and (then.status, now.status) == (0, 400):
            continue
        if (then.status, now.status, now.got) == (0, 0, []) and not any(map(requests_in, then.got)):
            continue  # the proxy now waits for the rest of a body before it involves the backend
        got = [[OF_THE_MOMENT.sub(b"", raw) for raw in seen.got] for seen in (then, now)]
        got[0] = [HAS_NO_HOST.sub(b"127.0.0.1", raw) for raw in got[0]]
        if got[0] != got[1]:  # an app that closes its connections now gets a Content-Length
            got[0] = [*map(_with_length, got[0])]
        if (then.status, then.is_taken, got[0]) != (now.status, now.is_taken, got[1]):
            changed.append(f"{odd.raw[:160]!r}: {then.status} {got[0]!r:.300} is now {now.status} {got[1]!r:.300}")
    assert not changed, "\n".join(changed)


async def test_the_first_release_adopts_only_a_state_that_it_can_read(oldest: Path) -> None:
    """With another state, it would start a worker without routing beside the serving one, and exit."""
    async with http_backend() as up:
        with running_plane() as plane:
            before = plane.serve(route(backend(up.port), monitors=Monitors(paths=("/health",))))
            with pytest.raises(DataPlaneError, match="format"):
                await asyncio.to_thread(plane.upgrade_supervisor, oldest)
            after = plane.hello()
            assert (after.worker_pid, after.supervisor_generation) == (before.worker_pid, before.supervisor_generation)
            assert (await get(plane.port)).status == 200
            plane.serve(route(backend(up.port)))
            await asyncio.to_thread(plane.upgrade_supervisor, oldest)
            await asyncio.to_thread(plane.upgrade)
            assert (await get(plane.port)).status == 200


async def test_a_build_with_other_formats_is_refused_in_both_directions(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    csrc = tmp_path / "csrc"
    unused = shutil.ignore_patterns("*.corpus", "*.inputs", "address-undefined", "fuzz")
    # includes object files, so that only files with a version are compiled
    shutil.copytree(CHECKOUT / "csrc", csrc, ignore=unused)
    for header in (*csrc.glob("include/zl/*.h"), csrc / "proxy/formats/link.h"):
        before = header.stat()
        header.write_text(VERSIONS.sub(r"\g<1>99u", header.read_text()))
        os.utime(header, ns=(before.st_atime_ns, before.st_mtime_ns))
    for source in csrc.glob("proxy/**/*.c"):
        if SAYS_VERSION.search(source.read_text()):
            source.touch()
    strange = await asyncio.to_thread(_build, csrc)
    async with http_backend() as up:
        with running_plane() as plane:
            plane.serve(route(backend(up.port)))
            before = plane.hello()
            with pytest.raises(DataPlaneError, match="the old one keeps serving"):
                await asyncio.to_thread(plane.upgrade, executable=strange)
            with pytest.raises(DataPlaneError, match="format"):
                await asyncio.to_thread(plane.upgrade_supervisor, strange)
            after = plane.hello()
            assert (after.worker_pid, after.supervisor_generation) == (before.worker_pid, before.supervisor_generation)
            assert (await get(plane.port)).status == 200
    monkeypatch.setenv("ZLAYER_DATAPLANE", str(strange))
    folder = Path(tempfile.mkdtemp(prefix="zt-dp-"))
    plane = Plane(folder, 1)
    try:
        with pytest.raises(FormatTooNewError, match="counters have version 99"):
            plane.start_supervisor()
        with pytest.raises(DataPlaneError, match="version"):
            control.send_snapshot(folder, plane.encode(routing(plane.port)), timeout_s=CALL_S)
        assert control.hello(folder, timeout_s=CALL_S)[0].revision == 0
    finally:
        plane.stop()
        shutil.rmtree(folder)
