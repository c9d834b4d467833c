"""The list of deployments in FastAPI, written like its tutorial: models, a dependency, a return type."""

from typing import Annotated

from fastapi import Depends, FastAPI, Header, HTTPException, Query
from pydantic import BaseModel, TypeAdapter

from benchmarks.api_peers.desk import App, Counted, Desk, RefusedError


class Summary(BaseModel):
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
    entries = TypeAdapter(list[Summary]).validate_json(raw)
    app = FastAPI(openapi_url=None)

    async def admitted(authorization: Annotated[str, Header()] = "") -> None:
        try:
            desk.admit(authorization)
        except RefusedError as exc:
            raise HTTPException(exc.status) from exc

    @app.get("/api/v1/deployments", dependencies=[Depends(admitted)])
    async def list_deployments(limit: Annotated[int, Query(ge=1)] = 500, after: str = "") -> list[Summary]:
        return [one for one in entries if one.name > after][:limit]

    return Counted(app)
