"""An endpoint with a cache in front of an app whose responses the test sets."""

import asyncio
import contextlib
from collections.abc import AsyncIterator

import msgspec

from rig.node.dataplane.proxy import CALL_S, HttpBackend, Message, Plane, ask, backend, http_backend, ok, route, until
from zlayer.model.edge.cache import Cache, CacheState, PurgeRecord
from zlayer.model.edge.http_rules import HttpRules
from zlayer.model.edge.routing import Backend, Route

FRESH = "Cache-Control: max-age=600"
PUBLIC = "Cache-Control: public, max-age=600"
FOR_ALL = "Zlayer-Cache-Control: max-age=600"  # also stored for requests with credentials
EXPIRED = ("Cache-Control: max-age=600", "Age: 700")  # stored, but its lifetime ended 100 s ago


def cached(
    *backends: Backend,
    cache=Cache(),
    rules=HttpRules(),
    workloads=("v1",),
    sources=None,
    purges=PurgeRecord(),
    created_at=1.0,
    **more,
) -> Route:
    """Return a route with a cache. Without `sources`, all backends run the first workload."""
    sources = {each.allocation: workloads[0] for each in backends} if sources is None else sources
    state = CacheState(created_at=created_at, workloads=workloads, sources=sources, purges=purges)
    return msgspec.structs.replace(
        route(*backends, rules=msgspec.structs.replace(rules, cache=cache), **more), cache=state
    )


def result_of(response) -> str:
    """Return what the cache did, by the names of the access log."""
    name, *parameters = response.header("cache-status").split("; ")
    assert name == "zlayer"
    return parameters[-1].removeprefix("detail=")


class Site:
    """The app answers with `fields` and `status`. Each body is the number of its request, unless `body` is set."""

    def __init__(self, plane: Plane, fields: tuple[str, ...]) -> None:
        self.plane = plane
        self.fields = fields
        self.status = "200 OK"
        self.body: bytes | None = None
        self.is_open = asyncio.Event()  # while it is cleared, the app does not answer
        self.is_open.set()
        self.app: HttpBackend

    @property
    def backend(self) -> Backend:
        return backend(self.app.port)

    def serve(self, **settings) -> None:
        """Route to the app. `settings`: those of `cached`."""
        self.plane.serve(cached(self.backend, **settings))

    async def answer(self, request: Message, writer: asyncio.StreamWriter) -> None:
        body = b"%d" % len(self.app.requests) if self.body is None else self.body
        await self.is_open.wait()
        response = ok(body, *self.fields, status=self.status)
        has_body = not request.first.startswith("HEAD") and not self.status.startswith(("204", "304"))
        writer.write(response if has_body else response[: len(response) - len(body)])

    async def get(self, target: str = "/", *fields: str, method: str = "GET", host: str = "shop.test") -> Message:
        head = "\r\n".join((f"{method} {target} HTTP/1.1", f"Host: {host}", *fields, "", ""))
        return await ask(self.plane.port, head.encode(), to_head=method == "HEAD")

    async def result(self, target: str = "/", *fields: str, **more: str) -> str:
        return result_of(await self.get(target, *fields, **more))

    async def twice(self, target: str = "/", *fields: str, **more: str) -> list[str]:
        return [await self.result(target, *fields, **more) for _ in range(2)]

    async def until_asked(self, count: int) -> None:
        await until(lambda: len(self.app.requests) >= count)

    async def until_open(self, count: int) -> None:
        """Wait until the proxy has this many open requests."""
        await until(lambda: self.plane.endpoint().open == count)

    async def until_result(self, result: str, target: str = "/", *fields: str) -> Message:
        """Repeat a request until the cache answers it this way."""
        async with asyncio.timeout(CALL_S):
            while True:
                response = await self.get(target, *fields)
                if result_of(response) == result:
                    return response


@contextlib.asynccontextmanager
async def cached_site(plane: Plane, *fields: str, **settings) -> AsyncIterator[Site]:
    """Run an app whose responses have these fields, behind a cache. `settings`: those of `cached`."""
    site = Site(plane, fields)
    async with http_backend(site.answer) as site.app:
        site.serve(**settings)
        yield site
    assert "how=2" not in plane.log()  # no worker was killed by a signal
