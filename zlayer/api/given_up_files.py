"""The query parameter by which one request gives up files outside of volumes."""

from typing import Annotated

from litestar.params import QueryParameter

from zlayer.errors import InvalidError

DeleteFiles = Annotated[
    list[str] | None,
    QueryParameter(description="A path outside of volumes that this request may delete, as in `disposable`."),
]


def read_given_up(paths: list[str] | None) -> tuple[str, ...]:
    """Return the paths of `delete_files`. Raises InvalidError: an empty or relative path would match other files."""
    for path in paths or ():
        if not path.startswith("/") or not {".", ".."}.isdisjoint(path.split("/")):
            raise InvalidError(
                f"{path!r} is no absolute path in a container",
                where="--delete-files",
                fix="write it as the refusal does, such as /app/sessions",
            )
    return tuple(paths or ())
