"""The list of deployments in Litestar: structs, a guard, a return type, and no other feature of the framework."""

from typing import Annotated, Any

import msgspec
from litestar import Litestar, get
from litestar.exceptions import HTTPException
from litestar.params import FromQuery, QueryParameter

from benchmarks.api_peers.desk import App, Counted, Desk, RefusedError


class Summary(msgspec.Struct):
    """One entry of the list."""

    name: str
    status: str
    service_count: int
    created_at: float
    revision: int
    base: str
    environment: str


def make(desk: Desk, raw: bytes) -> App:
    """Return the application; `raw` is the list as returned by zlayer."""
    entries = msgspec.json.decode(raw, type=list[Summary])

    async def admitted(connection: Any, _: Any) -> None:
        try:
            desk.admit(connection.headers.get("authorization", ""))
        except RefusedError as exc:
            raise HTTPException(status_code=exc.status) from exc

    @get("/api/v1/deployments", guards=[admitted])
    async def list_deployments(
        limit: Annotated[int, QueryParameter(ge=1)] = 500, after: FromQuery[str] = ""
    ) -> list[Summary]:
        return [one for one in entries if one.name > after][:limit]

    return Counted(Litestar([list_deployments], openapi_config=None, logging_config=None))
