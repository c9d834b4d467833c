"""Lets builds in a test's namespace reach the registries of this machine's npm, Yarn, pip and apt, and nothing else."""

import asyncio
import contextlib
import json
import os
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from functools import cache
from urllib.parse import urlsplit

from rig.cli.docker_engine import DockerEngine
from rig.instance import ROOT
from rig.namespaces import Namespaces

PORT = 3128
QUESTIONS = (  # each answer has the addresses that a client uses
    "npm config get registry",
    "apt-get indextargets --format '$(REPO_URI)'",
    "npx --yes yarn@1 config get registry",
    f"{sys.executable} -m pip download -vv --no-deps --no-cache-dir six | grep -E 'Getting page|Found link'",
)


@contextlib.contextmanager
def package_proxy(space: Namespaces) -> Iterator[None]:
    """Serve an HTTP proxy at PORT of the namespace's addresses."""
    _list_registries()
    wake, woken = socket.socketpair()

    async def serve() -> None:
        async with await asyncio.start_server(_forward, sock=listener):
            await asyncio.to_thread(woken.recv, 1)

    with wake, woken, space.socket() as listener:
        listener.bind(("", PORT))
        listener.listen()
        thread = threading.Thread(target=lambda: asyncio.run(serve()), daemon=True)
        thread.start()
        try:
            yield
        finally:
            wake.send(b"x")
            thread.join(30)


def use_proxy(docker: DockerEngine, address: str) -> None:
    """Let the engine's builds use the proxy at an address of its namespace."""
    proxies = dict.fromkeys(("httpProxy", "httpsProxy"), f"http://{address}:{PORT}")
    (docker.base / "client/config.json").write_text(json.dumps({"proxies": {"default": proxies}}))


@cache
def _list_registries() -> set[tuple[str | None, int]]:
    path = f"{os.environ['PATH']}:{ROOT}/build/oidc-provider/bin"  # `make setup-test` puts a missing npm there
    assert shutil.which("npm", path=path), "npm is not installed: make setup-test"
    with tempfile.TemporaryDirectory() as folder:
        done = subprocess.run(
            ["env", f"PATH={path}", "sh", "-c", ";".join(QUESTIONS)],
            cwd=folder,
            capture_output=True,
            text=True,
            timeout=300,
        )
    return set(map(_split, re.findall(r"https?://[\w.:-]+", done.stdout)))


def _split(target: str) -> tuple[str | None, int]:
    url = urlsplit(target if "://" in target else f"https://{target}")
    return url.hostname, url.port or (443 if url.scheme == "https" else 80)


async def _forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.suppress(OSError, EOFError, asyncio.CancelledError), contextlib.closing(writer):
        head = await reader.readuntil(b"\r\n\r\n")
        if (target := _split(head.split()[1].decode())) not in _list_registries():
            writer.write(b"HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n")
            return
        far_reader, far_writer = await asyncio.open_connection(*target)
        if head.startswith(b"CONNECT"):
            writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
        else:
            far_writer.write(head)
        await asyncio.gather(_copy(reader, far_writer), _copy(far_reader, writer))


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.suppress(OSError), contextlib.closing(writer):
        while data := await reader.read(1 << 18):
            writer.write(data)
            await writer.drain()
