"""After `zlayer convert`, ten usual set-ups with Traefik, Caddy and nginx-proxy answer requests as before.

The original proxy and zlayer's serve the same containers one after the other, in a network namespace where the ports 80
and 443 are free.
"""

import asyncio
import base64
import contextlib
import gzip
import json
import ssl
import subprocess
import time
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urljoin, urlsplit

import msgspec
import pytest
import yaml
from rig.convert.converted_plane import convert_folder, serve_converted
from rig.convert.original_proxies import NODE, Project, running
from rig.namespaces import loopback_only
from rig.node.dataplane.proxy import CALL_S, Message, ok, raw_backend, read_head, read_response, running_plane
from rig.node.dataplane.tls import client_context

pytestmark = pytest.mark.root
PROJECTS = Path(__file__).parent / "projects"
CLIENTS = {"internet": "203.0.113.5", "lan": "10.0.0.5"}
PERMANENT, TEMPORARY = (301, 308), (302, 303, 307)


class Ask(msgspec.Struct, frozen=True):
    """A request of a client."""

    url: str
    method: str = "GET"
    login: str = ""
    headers: dict[str, str] = {}
    client: str = "internet"


class Case(msgspec.Struct, frozen=True):
    """The requests to a project, and the headers of responses that it is about."""

    requests: list[Ask | str]
    passwords: dict[str, str] = {}
    headers: list[str] = []


class Answer(msgspec.Struct, frozen=True):
    """What must be equal. `reached`: what a container received, or a page for errors."""

    status: int
    location: str | None
    reached: str
    headers: dict[str, str | None]


async def fetch(ask: Ask, headers: list[str]) -> Answer:
    """Send a request to the node. An error of the connection counts as status 0."""
    url = urlsplit(ask.url)
    is_safe = url.scheme == "https"
    fields = {"Host": url.netloc, **ask.headers}
    if ask.login:
        fields["Authorization"] = "Basic " + base64.b64encode(ask.login.encode()).decode()
    target = (url.path or "/") + f"?{url.query}" * bool(url.query)
    lines = [f"{ask.method} {target} HTTP/1.1", *(f"{name}: {value}" for name, value in fields.items()), "", ""]
    context = client_context() if is_safe else None
    try:
        async with asyncio.timeout(CALL_S):
            reader, writer = await asyncio.open_connection(
                NODE,
                url.port or (443 if is_safe else 80),
                ssl=context,
                server_hostname=url.hostname if is_safe else None,
                local_addr=(CLIENTS[ask.client], 0),
                limit=1 << 20,
            )
            writer.write("\r\n".join(lines).encode())
            message = await read_response(reader, to_head=ask.method == "HEAD")
            writer.transport.abort()
    except (ssl.SSLError, ConnectionError, asyncio.IncompleteReadError):
        return Answer(0, None, "", {})
    location = urljoin(ask.url, message.header("location")) if message.header("location") else None
    status = next((group[-1] for group in (PERMANENT, TEMPORARY) if message.status in group), message.status)
    body = gzip.decompress(message.body) if message.header("content-encoding") == "gzip" else message.body
    is_page = message.header("x-container") or b"Back soon" in body  # the project's, not the proxy's
    reached = body.decode() if is_page else ""
    return Answer(status, location, reached, {name: message.header(name) for name in headers if reached})


async def answer(name: str, port: int, message: Message, writer: asyncio.StreamWriter) -> None:
    """Return what the container received: its name, the target, and headers that proxies change."""
    shown = {key: value for key, value in message.headers if key in ("authorization", "host", "x-forwarded-proto")}
    shown |= {
        key: value for key, value in message.headers if key.startswith(("remote-", "x-tenant", "x-forwarded-user"))
    }
    if message.target.startswith("/api/authz") and "session" not in (message.header("cookie") or ""):
        writer.write(ok(b"", "Location: https://auth.example.com/", status="302 Found"))
        return
    text = {"container": f"{name}:{port}", "target": message.target, **shown}
    text |= {"text": "a" * 5000} if "large" in message.target else {}
    fields = (
        "X-Container: 1",
        "Content-Type: application/json",
        "Server: app",
        "Remote-User: bob",
        "X-Forwarded-User: bob",
    )
    writer.write(ok(json.dumps(text, sort_keys=True).encode(), *fields))
    await writer.drain()


@contextlib.asynccontextmanager
async def containers(project: Project) -> AsyncIterator[None]:
    """Run a server for each container that others reach."""
    async with contextlib.AsyncExitStack() as stack:
        for name, service in project.services.items():
            for port in service.get("expose", ()) if name != project.proxy else ():

                async def serve(
                    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, name: str = name, port: int = port
                ) -> None:
                    while True:
                        await answer(name, port, await read_head(reader), writer)

                await stack.enter_async_context(raw_backend(serve, port=int(port), address=project.addresses[name]))
        yield


async def ask_all(project: Project, case: Case) -> dict[str, Answer]:
    """Send all requests, when the proxy accepts connections."""
    async with containers(project):
        asks = [Ask(one) if isinstance(one, str) else one for one in case.requests]
        deadline = time.monotonic() + CALL_S
        while not (await fetch(asks[0], [])).reached:  # Traefik listens before it knows of containers
            assert time.monotonic() < deadline, "the proxy does not answer"
            await asyncio.sleep(0.05)
        return {str(ask): await fetch(ask, case.headers) for ask in asks}


def _cases() -> Iterator[Any]:
    """Yield the projects. Debian has no package of Traefik, so the tests with it have the mark `long`."""
    for folder in sorted(PROJECTS.iterdir()):
        marks = [pytest.mark.long] if "traefik:" in (folder / "compose.yaml").read_text() else []
        yield pytest.param(folder.name, marks=marks)


@pytest.mark.parametrize("name", [*_cases()])
def test_a_converted_project_answers_like_its_old_proxy(name: str, tmp_path: Path) -> None:
    project = Project(PROJECTS / name)
    case = msgspec.convert(yaml.safe_load((project.folder / "requests.yaml").read_text()), Case)
    found = convert_folder(project.folder)
    with loopback_only():
        for address in (NODE, *CLIENTS.values(), *project.addresses.values()):
            subprocess.run(["ip", "address", "add", f"{address}/32", "dev", "lo"], check=True)
        with running(project, tmp_path):
            expected = asyncio.run(ask_all(project, case))
        with running_plane() as plane:
            serve_converted(plane, found.text, NODE, project.addresses, case.passwords)
            answers = asyncio.run(ask_all(project, case))
    others = {ask: (answers[ask], before) for ask, before in expected.items() if answers[ask] != before}
    assert not others, found.text
