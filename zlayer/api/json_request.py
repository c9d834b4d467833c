"""The request class of all routes."""

from typing import Any

from litestar import Request

from zlayer.errors import InvalidError


class JsonRequest(Request[Any, Any, Any]):
    """A request whose body is refused if it is nested more deeply than the parser's stack allows."""

    __slots__ = ()

    async def json(self) -> Any:
        """Return the decoded body. Raises InvalidError."""
        try:
            return await super().json()
        except RecursionError as exc:
            why = "it has thousands of levels, and no route takes more than 100"
            raise InvalidError("the JSON of the body is nested too deeply", why=why, fix="check the sender") from exc
