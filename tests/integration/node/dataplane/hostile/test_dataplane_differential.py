"""Unusual requests through zlayer-dataplane, nginx and haproxy: which are accepted, and what exactly the backend
receives.

The rules: zlayer never accepts what both others refuse. A backend of zlayer never sees a request that the client did
not send, however the backend parses the bytes. Every other difference is explained in tests/DIFFERENTIAL.md.
"""

import asyncio
import contextlib
import re
import shutil
import signal
import subprocess
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urljoin, urlsplit

import pytest
from rig.node.dataplane.odd_requests import Odd, odd_requests
from rig.node.dataplane.proxy import CALL_S, free_port, running_plane
from rig.node.dataplane.request_recorder import LANES, Recorder, Seen, play_all, recorders, requests_in, serve_lanes
from rig.seeds import choose_seed

pytestmark = pytest.mark.root
SEED = 20240614  # added to the seed of the run
# Kinds of requests that zlayer may refuse although both others accept them, explained in tests/DIFFERENTIAL.md.
STRICTER = {"method", "method with body", "target", "host", "chunks", "chunks, then more", "ending"}
STRICTER |= {"field", "field with body", "field in HTTP/1.0", "combined", "mutated"}
# Patterns that only nginx or only haproxy refuses (the second table there). A request may match both.
NGINX_ALONE = re.compile(
    rb"\A(?:\r\n)?(?:(?![A-Z_-]+ )|TRACE |OPTIONS (?:\*|http://)|\S+ (?i:https?)://[\w.-]*(?:_|\.\.))"
    rb"|\n(?:[^\n]*:[ ]*\t|[^\n]*\t\r\n|[^\n]{8000})"
)
HAPROXY_ALONE = re.compile(
    rb"\A(?:\r\n)?(?:\S+ https?://|PRI |[A-Z]+ [^ \r\n]*[\x80-\xff])|\n(?:[^\n:]{250}|upgrade:)", re.IGNORECASE
)


@contextlib.contextmanager
def child(argv: list[str], folder: Path) -> Iterator[None]:
    """Run a proxy in the foreground."""
    assert shutil.which(argv[0]) is not None, f"{argv[0]} is missing: apt-get install nginx-light haproxy"
    with (folder / "log").open("wb") as log:
        process = subprocess.Popen(argv, stdout=log, stderr=log, stdin=subprocess.DEVNULL, start_new_session=True)
    try:
        yield
        assert process.poll() is None, (folder / "log").read_text()
    finally:
        process.send_signal(signal.SIGTERM)
        process.wait(CALL_S)


def nginx_at(folder: Path, ports: list[int], backends: list[Recorder]) -> contextlib.AbstractContextManager[None]:
    """Run nginx with a usual configuration in front of an application."""
    servers = "".join(
        f"server {{ listen 127.0.0.1:{port}; location / {{ proxy_pass http://127.0.0.1:{up.port}; }} }}\n"
        for port, up in zip(ports, backends, strict=True)
    )
    (folder / "nginx.conf").write_text(
        f"user root; worker_processes 1; pid {folder}/pid; error_log {folder}/error.log crit;\n"
        "events { worker_connections 1024; }\n"
        f"http {{ access_log off; client_max_body_size 0; client_body_temp_path {folder}/b;\n"
        f"proxy_temp_path {folder}/p;\n"
        f"fastcgi_temp_path {folder}/f; uwsgi_temp_path {folder}/u; scgi_temp_path {folder}/s;\n"
        "proxy_http_version 1.1; proxy_set_header Host $http_host; proxy_set_header Connection '';\n" + servers + "}\n"
    )
    return child(["nginx", "-p", str(folder), "-c", str(folder / "nginx.conf"), "-g", "daemon off;"], folder)


def haproxy_at(folder: Path, ports: list[int], backends: list[Recorder]) -> contextlib.AbstractContextManager[None]:
    """Run haproxy with its defaults."""
    text = "global\n maxconn 1000\n nbthread 1\ndefaults\n mode http\n timeout client 20s\n timeout server 20s\n"
    text += " timeout connect 5s\n"
    for port, up in zip(ports, backends, strict=True):
        text += f"listen l{port}\n bind 127.0.0.1:{port}\n server s 127.0.0.1:{up.port}\n"
    (folder / "haproxy.cfg").write_text(text)
    return child(["haproxy", "-db", "-f", str(folder / "haproxy.cfg")], folder)


async def compare(odds: list[Odd], folder: Path) -> list[tuple[Odd, Seen, Seen, Seen]]:
    """Send all requests through all three proxies at once."""
    async with recorders() as for_zlayer, recorders() as for_nginx, recorders() as for_haproxy:
        ports = [[free_port() for _ in range(LANES)] for _ in range(3)]
        for name in ("nginx", "haproxy"):
            (folder / name).mkdir()
        with (
            running_plane() as plane,
            nginx_at(folder / "nginx", ports[1], for_nginx),
            haproxy_at(folder / "haproxy", ports[2], for_haproxy),
        ):
            serve_lanes(plane, ports[0], for_zlayer)
            for port in (*ports[1], *ports[2]):
                await listening(port)
            found = await asyncio.gather(
                play_all(odds, ports[0], for_zlayer),
                play_all(odds, ports[1], for_nginx),
                play_all(odds, ports[2], for_haproxy),
            )
            for seen, own_ports, backends in ((found[1], ports[1], for_nginx), (found[2], ports[2], for_haproxy)):
                for index, odd in enumerate(odds):
                    if found[0][index].is_taken and not seen[index].status:  # on a busy machine, a peer may be late
                        [seen[index]] = await play_all([odd], own_ports, backends)
    return list(zip(odds, *found, strict=True))


async def listening(port: int) -> None:
    """Wait until the port accepts connections."""
    async with asyncio.timeout(CALL_S):
        while True:
            with contextlib.suppress(ConnectionError):
                _, writer = await asyncio.open_connection("127.0.0.1", port)
                writer.transport.abort()
                return
            await asyncio.sleep(0.01)


def targets_of(seen: Seen) -> set[bytes]:
    """Return the request lines of all requests that the backend received, parsed strictly."""
    return {line for raw in seen.got for line, _ in requests_in(raw)}


def smuggled(zlayer: Seen, others: tuple[Seen, Seen]) -> bool:
    """Return whether a backend could parse more than one request from a connection, or one that the other proxies'
    backends do not see."""
    for raw in zlayer.got:
        for loose in (False, True):
            for length_first in (False, True):
                if len(requests_in(raw, loose=loose, length_first=length_first)) > 1:
                    return True
    return any(
        b"/smuggled" in line and all(line not in targets_of(other) for other in others) for line in targets_of(zlayer)
    )


def origin_form(line: bytes) -> bytes:
    """Return method and target, with an absolute target reduced to the origin form (RFC 9112 section 3.2.4)."""
    found = re.fullmatch(rb"(\S+) https?://[^/?]*(\S*)", line, re.IGNORECASE)
    if found is None:
        return line
    method, rest = found[1], found[2]
    if not rest:
        rest = b"*" if method == b"OPTIONS" else b"/"
    return method + b" " + (rest if rest[:1] in b"/*" else b"/" + rest)


def resolved(line: bytes) -> bytes:
    """Resolve dot segments and encode raw bytes, because zlayer normalizes the path for the backend."""
    method, _, target = line.partition(b" ")
    target = re.sub(rb"[\x80-\xff]", lambda found: b"%%%02X" % ord(found[0]), target)
    path, mark, query = target.partition(b"?")
    if re.search(rb"/\.\.?(/|$)", path):
        path = urlsplit(urljoin("http://h", path.decode("latin-1"))).path.encode("latin-1")
    return method + b" " + path + mark + query


def core(seen: Seen) -> tuple[bytes, bytes] | None:
    """Return method, target and decoded body of the first request that the backend received."""
    for raw in seen.got:
        for line, body in requests_in(raw):
            if re.search(rb"\r\ntransfer-encoding:.*chunked", raw.split(b"\r\n\r\n")[0], re.IGNORECASE):
                pieces = re.findall(rb"([0-9a-fA-F]+)[^\r\n]*\r\n(.*?)\r\n", body, re.DOTALL)
                body = b"".join(data for size, data in pieces if int(size, 16) == len(data))  # noqa: PLW2901
            return resolved(origin_form(line.rsplit(b" ", 1)[0])), body
    return None


def outcome_of(seen: Seen) -> str:
    return f"{'taken' if seen.is_taken else 'refused' if seen.status else 'silent'} {seen.status or '-'}"


def judge(results: list[tuple[Odd, Seen, Seen, Seen]]) -> list[str]:
    """Print the table of outcomes, and return the requests that violate a rule."""
    wrong = []
    table: Counter[tuple[str, str, str, str]] = Counter()
    for odd, zlayer, nginx, haproxy in results:
        outcome = (odd.kind, outcome_of(zlayer), outcome_of(nginx), outcome_of(haproxy))
        text = f"{outcome}: {odd.raw[:160]!r}"
        if smuggled(zlayer, (nginx, haproxy)):
            wrong.append(f"SMUGGLED {text} backend: {zlayer.got!r:.400}")
        is_alone = zlayer.is_taken and not nginx.is_taken and not haproxy.is_taken
        if is_alone and not (NGINX_ALONE.search(odd.raw) and HAPROXY_ALONE.search(odd.raw)):
            wrong.append(f"TAKEN BY ZLAYER ALONE {text}")
        if zlayer.is_taken and not is_alone and core(zlayer) not in (core(nginx), core(haproxy)):
            wrong.append(f"READ DIFFERENTLY {text} {core(zlayer)!r:.200} {core(nginx)!r:.200} {core(haproxy)!r:.200}")
        if nginx.is_taken and haproxy.is_taken and not zlayer.is_taken and odd.kind not in STRICTER:
            wrong.append(f"REFUSED BY ZLAYER ALONE {text}")
        if len({zlayer.is_taken, nginx.is_taken, haproxy.is_taken}) > 1:
            table[outcome] += 1
    print(f"{len(results)} requests\n{'kind':24} {'zlayer':14} {'nginx':14} {'haproxy':14} times")
    for (kind, *words), times in sorted(table.items()):
        print(f"{kind:24} {words[0]:14} {words[1]:14} {words[2]:14} {times}")
    return wrong


async def test_unusual_requests_are_never_parsed_more_leniently_than_by_others(tmp_path: Path) -> None:
    wrong = judge(await compare(odd_requests(SEED + choose_seed(), 760), tmp_path))
    assert not wrong, "\n".join(wrong)


@pytest.mark.parametrize("host", [b"te_st", b"te..st"])
async def test_a_host_of_the_target_that_only_nginx_refuses_replaces_the_host_field(tmp_path, host):
    odds = [Odd("target", b"GET http://%s/a HTTP/1.1\r\nHost: %s\r\n\r\n" % (host, field)) for field in (host, b"test")]
    results = await compare(odds, tmp_path)
    assert [(nginx.is_taken, haproxy.is_taken) for _, _, nginx, haproxy in results] == [(False, True), (False, False)]
    assert [re.findall(rb"\nHost: (.*)\r", zlayer.got[0]) for _, zlayer, _, _ in results] == [[host], [host]]
    assert judge(results) == []


async def test_a_field_that_only_resembles_transfer_encoding_does_not_frame_the_body(tmp_path):
    raw = b"POST /c HTTP/1.1\r\nHost: test\r\nContent-Length: 5\r\nTransfer_Encoding: chunked\r\n\r\nhello"
    [(_, *seen)] = await compare([Odd("combined", raw)], tmp_path)
    assert [core(one) for one in seen] == [(b"POST /c", b"hello")] * 3


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.parametrize("seed", [SEED + 1, SEED + 2])
async def test_random_unusual_requests_are_never_parsed_more_leniently(tmp_path: Path, seed: int) -> None:
    random_ones = [odd for odd in odd_requests(seed + choose_seed(), 3000) if odd.kind in ("combined", "mutated")]
    wrong = judge(await compare(random_ones, tmp_path))
    assert not wrong, "\n".join(wrong)
