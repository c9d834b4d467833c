"""zlayer-files, the replica of static sites. FILES_PROGRAM names another build of it, as one with sanitizers."""

import contextlib
import gzip
import http.client
import os
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import quote

import pytest
from rig.waiting import wait_until

from zlayer.base.paths import PROGRAMS_FOLDER
from zlayer.model.edge.static import GUARDED_HEADER

PROGRAM = os.environ.get("FILES_PROGRAM", PROGRAMS_FOLDER / "zlayer-files")
PAGE = {"Accept": "text/html,*/*;q=0.8"}
LARGE_BYTES = 5 << 30
FILES = {
    "site/index.html": b"home",
    "site/404.html": b"lost",
    "site/about.html": b"about",
    "site/my docs/index.html": b"docs",
    "site/blog.html": b"blog",
    "site/blog/first.html": b"first",
    "site/größe 100%+?.txt": b"size",
    "site/empty.css": b"",
    "site/.env": b"password",
    "site/.well-known/security.txt": b"contact",
    "site/assets/app-1.js": b"new",
    "site/assets/index.html": b"list",
    "site/packed.js": b"plain",
    "site/packed.js.gz": gzip.compress(b"plain"),
    "site/same-a.txt": b"aaaa",
    "site/same-b.txt": b"bbbb",
    "site/copy.txt": b"aaaa",
    **{f"site/a.{extension}": b"x" for extension in ("wasm", "mjs", "svg", "WOFF2", "webmanifest", "unknown")},
    "former/assets/app-0.js": b"old",
    "former/assets/app-1.js": b"replaced",
    "former/removed.txt": b"removed",
    "outside.txt": b"outside",
}


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


@contextlib.contextmanager
def serving(*words):
    port = free_port()
    with subprocess.Popen([PROGRAM, f"--port={port}", *words]) as server:
        try:
            wait_until(lambda: server.poll() is not None or is_answering(port))
            assert server.poll() is None
            yield port, server.pid
        finally:
            server.terminate()
    assert server.returncode == 0


def ask(port, path, headers=None, method="GET", body=None):
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=20)) as connection:
        connection.request(method, path, body, headers or {})
        response = connection.getresponse()
        return response.status, response.read(), response.headers


def is_answering(port):
    with contextlib.suppress(ConnectionError):
        return bool(ask(port, "/"))
    return False


def wait_for_count(folder, count):
    wait_until(lambda: len([*Path(folder).iterdir()]) == count)


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    folder = tmp_path_factory.mktemp("files")
    for name, content in FILES.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(content)
        os.utime(folder / name, (0, 0))
    for name, target in {
        "latest": "blog",
        "up": "../outside.txt",
        "root": folder / "outside.txt",
        "loop": "loop",
    }.items():
        (folder / "site" / name).symlink_to(target)
    os.mkfifo(folder / "site/pipe")
    with (folder / "site/video.mp4").open("wb") as video:
        video.seek(LARGE_BYTES - 3)
        video.write(b"end")
    return folder


@pytest.fixture(scope="module")
def server(folder):
    options = ("--fallback=/index.html", "--immutable=/assets", f"--former={folder}/former")
    with serving(*options, folder / "site") as server:
        yield server


@pytest.fixture
def port(server):
    return server[0]


def test_a_path_leads_to_its_file(port):
    expected = {
        "/": b"home",
        "/?a=/b": b"home",
        "/about": b"about",
        "/my%20docs/": b"docs",
        "/blog": b"blog",
        "//blog//first": b"first",
        "/latest/first.html": b"first",
        quote("/größe 100%+?.txt", safe="/+"): b"size",
        "/empty.css": b"",
        "/.well-known/security.txt": b"contact",
        "/assets/app-1.js": b"new",
        "/assets/app-0.js": b"old",
    }
    assert {path: ask(port, path)[:2] for path in expected} == {path: (200, body) for path, body in expected.items()}


def test_nothing_else_is_served(port):
    assert {ask(port, path)[:2] for path in ("/.env", "/%2eenv", "/removed.txt", "/a" * 3000)} == {(404, b"lost")}
    assert {ask(port, path)[1] for path in ("/up", "/root", "/loop", "/pipe", "/about.html/")} == {b"home"}
    assert {ask(port, path)[0] for path in ("/../outside.txt", "/%2e%2e/outside.txt", "/a%00")} == {400}


def test_only_pages_get_the_fallback_and_no_error_can_be_stored(port):
    status, body, headers = ask(port, "/assets/orders/7", PAGE)
    assert (status, body, headers["Vary"], headers["Cache-Control"]) == (200, b"home", "Accept", "no-cache")
    status, _, headers = ask(port, "/assets/missing.js", {"Accept": "*/*"})
    assert (status, headers["Zlayer-Cache-Control"], headers["ETag"]) == (404, None, None)


def test_a_folder_redirects_relatively(port):
    status, _, headers = ask(port, "//my%20docs?page=2")
    assert (status, headers["Location"]) == (301, "./my%20docs/?page=2")


def test_only_files_below_immutable_stay_in_browsers(port):
    year = "public, max-age=31536000, immutable"
    expected = {"/assets/app-1.js": year, "/assets/app-0.js": year, "/assets/": "no-cache", "/a.mjs": "no-cache"}
    assert {path: ask(port, path)[2]["Cache-Control"] for path in expected} == expected
    assert ask(port, "/")[2]["Zlayer-Cache-Control"] == "max-age=31536000"


def test_shared_caches_must_ask_again_for_files_behind_a_login(port):
    headers = ask(port, "/assets/app-1.js", {GUARDED_HEADER: "1"})[2]
    assert headers["Cache-Control"] == "max-age=31536000, s-maxage=0, immutable"
    assert headers["Zlayer-Cache-Control"] == "max-age=31536000"


def test_media_types(port):
    expected = {
        "/about": "text/html; charset=utf-8",
        "/a.wasm": "application/wasm",
        "/a.mjs": "text/javascript; charset=utf-8",
        "/a.svg": "image/svg+xml",
        "/a.WOFF2": "font/woff2",
        "/a.webmanifest": "application/manifest+json",
        "/a.unknown": "application/octet-stream",
    }
    assert {path: ask(port, path)[2]["Content-Type"] for path in expected} == expected


def test_the_tag_depends_on_the_content(port):
    first, other, copy = (ask(port, path)[2]["ETag"] for path in ("/same-a.txt", "/same-b.txt", "/copy.txt"))
    assert first == copy != other
    assert ask(port, "/same-a.txt", {"If-None-Match": first})[:2] == (304, b"")
    assert ask(port, "/same-b.txt", {"If-None-Match": first})[:2] == (200, b"bbbb")


def test_ranges_of_a_large_file(port, folder):
    headers = ask(port, "/video.mp4", method="HEAD")[2]
    assert headers["Content-Length"] == str(LARGE_BYTES)
    status, body, part = ask(port, "/video.mp4", {"Range": "bytes=-4", "If-Range": headers["ETag"]})
    assert (status, body) == (206, b"\0end")
    assert part["Content-Range"] == f"bytes {LARGE_BYTES - 4}-{LARGE_BYTES - 1}/{LARGE_BYTES}"
    status, _, beyond = ask(port, "/video.mp4", {"Range": f"bytes={LARGE_BYTES}-"})
    assert (status, beyond["Content-Range"]) == (416, f"bytes */{LARGE_BYTES}")
    with serving("--version=next", folder / "site") as (other, _):
        assert ask(other, "/video.mp4", method="HEAD")[2]["ETag"] != headers["ETag"]


def test_a_compressed_file_beside_it_answers(port):
    _, body, headers = ask(port, "/packed.js", {"Accept-Encoding": "br, gzip"})
    assert (gzip.decompress(body), headers["Content-Encoding"]) == (b"plain", "gzip")
    _, body, plain = ask(port, "/packed.js")
    assert (body, plain["Vary"], plain["Content-Type"]) == (b"plain", "Accept-Encoding", headers["Content-Type"])
    assert plain["ETag"] != headers["ETag"]


def test_other_methods_are_refused(port):
    status, _, headers = ask(port, "/", method="POST", body=bytes(300_000))
    assert (status, headers["Allow"]) == (405, "GET, HEAD")


def test_files_of_a_volume_may_change(tmp_path):
    with serving("--changing", tmp_path) as (port, _):
        assert ask(port, "/a.txt")[:2] == (404, b"Not Found\n")
        tags = set()
        for content in (b"one", b"other"):
            (tmp_path / "a.txt").write_bytes(content)
            _, body, headers = ask(port, "/a.txt")
            assert (body, headers["Zlayer-Cache-Control"]) == (content, None)
            tags.add(headers["ETag"])
        assert len(tags) == 2


def test_a_stalled_download_delays_no_other_request_and_nothing_stays_open(server):
    port, pid = server
    with socket.create_connection(("127.0.0.1", port), 20) as stalled, ThreadPoolExecutor(8) as pool:
        stalled.sendall(b"GET /video.mp4 HTTP/1.1\r\nHost: a\r\n\r\n")
        assert set(pool.map(lambda _: ask(port, "/about")[:2], range(100))) == {(200, b"about")}
    wait_for_count(f"/proc/{pid}/fd", 7)  # three standard ones, the epoll set, the listener and two folders


def test_a_connection_carries_split_and_pipelined_requests_also_after_a_pause(server):
    port, pid = server
    request = b"GET /about HTTP/1.1\r\nHost: a\r\n\r\n"
    with socket.create_connection(("127.0.0.1", port), 20) as channel, channel.makefile("rb") as responses:
        channel.sendall(request + request[:9])
        assert responses.readline() == b"HTTP/1.1 200 OK\r\n"
        channel.sendall(request[9:])
        wait_for_count(f"/proc/{pid}/task", 1)  # an idle connection has no thread
        channel.sendall(request.replace(b"\r\n\r\n", b"\r\nConnection: close\r\n\r\n"))
        assert responses.read().count(b"\r\n\r\nabout") == 3


@pytest.mark.parametrize(
    ("words", "expected"),
    [(["missing"], "cannot serve the folder missing: No such"), (["--fallback=/a.html", "."], "static.fallback")],
)
def test_a_wrong_setting_ends_the_server(tmp_path, words, expected):
    argv = [PROGRAM, f"--port={free_port()}", *words]
    done = subprocess.run(argv, cwd=tmp_path, capture_output=True, text=True, timeout=20)
    assert (done.returncode, expected in done.stderr) == (1, True)
