"""Routes for the targets of messages about problems. No route returns an address."""

from typing import Any

from litestar import Controller, Request, delete, get, post, put
from litestar.params import FromPath, JSONBody

from zlayer.api.auth.callers import log_write
from zlayer.api.deps import Deps
from zlayer.api.problems import problems
from zlayer.model.notices import NoticeTargetRequest, NoticeTargetView, SendResult

Caller = Request[Any, Any, Any]


class NoticeRoutes(Controller):
    """`/api/v1/notices/targets`."""

    path = "/api/v1/notices/targets"
    tags = ["Notifications"]  # noqa: RUF012  (Litestar's way to declare it)
    opt = {"role": "admin"}  # noqa: RUF012

    @get(responses=problems(), opt={"role": "reader"})
    async def list_targets(self, deps: Deps) -> list[NoticeTargetView]:
        """List the targets by name, with the time of the last message and why it failed. Addresses are not shown."""
        return deps.notices.list()

    @put("/{name:str}", status_code=200, responses=problems(400, 413, 422))
    async def put_target(
        self, name: FromPath[str], data: JSONBody[NoticeTargetRequest], deps: Deps, request: Caller
    ) -> NoticeTargetView:
        """Add a target, or replace its address. Addresses are those of Apprise, or a URL that gets JSON."""
        view = await deps.notices.put(name, data)
        log_write(request, "put-notice-target", "", target=name, service=view.service)
        return view

    @delete("/{name:str}", status_code=204, responses=problems(404))
    async def remove_target(self, name: FromPath[str], deps: Deps, request: Caller) -> None:
        """Remove a target. It gets no further messages."""
        await deps.notices.remove(name)
        log_write(request, "remove-notice-target", "", target=name)

    @post("/{name:str}/test", status_code=200, responses=problems(404, 409, 415), opt={"role": "operator"})
    async def test_target(self, name: FromPath[str], deps: Deps, request: Caller) -> SendResult:
        """Send a test message, or one heartbeat, and wait until it was accepted."""
        log_write(request, "test-notice-target", "", target=name)
        return await deps.notices.test(name)
