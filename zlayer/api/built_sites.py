"""Checks the output of a build that `zlayer ship` took for a static site, before its first deploy publishes it."""

import asyncio
import contextlib
import re
from collections.abc import Callable, Sequence
from pathlib import Path

from zlayer.api.deps import ServerDeps
from zlayer.errors import ImageError, InvalidError
from zlayer.model.deployment import WRITTEN_DOCKERFILE, Deployment
from zlayer.node.images import ImageEntry, look_up

UNPACK_S = 300.0
INDEX = "index.html"
# The entry points that bundlers write for servers, relative to their output folder
_SERVER_BUNDLE = re.compile(
    r"(server|ssr)/(server|index|main|entry)[\w.-]*\.[cm]?js|(server|_worker)\.[cm]?js|nitro\.json"
)
_RUN_SERVER = "to run its server, add a script `start` to package.json, or write `web: COMMAND` in a Procfile"


async def check_new_sites(deps: ServerDeps, spec: Deployment, read_file: Callable[[], Deployment]) -> None:
    """Raise InvalidError if a new site of the written Dockerfile has a server's code, or no start page.

    `read_file` parses the request again, and may block: `spec` no longer shows how its images were built.
    """
    before = deps.admission.find_record(spec.key)
    for name, service in spec.services.items():
        is_new = before is None or name not in before.spec.services
        if not is_new or service.static is None or service.static.path is None or service.volumes:
            continue
        build, image = (await asyncio.to_thread(read_file)).services[name].image.build, service.image
        if build is None or (build.file or "").rpartition("/")[2] != WRITTEN_DOCKERFILE:
            continue
        with contextlib.suppress(ImageError, OSError, TimeoutError):  # its replica reports an unreadable image
            async with asyncio.timeout(UNPACK_S):
                stored = await deps.data.parts.images.own.ensure(image.name, digest=image.digest)
                check_output(await asyncio.to_thread(_list_top_files, stored.layers, service.static.path))


def check_output(files: Sequence[str]) -> None:
    """Raise InvalidError unless these paths, relative to the build's output folder, are those of a static site."""
    if bundle := next(filter(_SERVER_BUNDLE.fullmatch, files), ""):
        raise InvalidError(
            "the build has made a server, not a static site",
            why=f"visitors could download its code, such as {bundle}; nothing was deployed",
            fix=_RUN_SERVER,
        )
    if INDEX not in files:
        inner = next((path for path in files if path.endswith(f"/{INDEX}") and path.isprintable()), "")
        raise InvalidError(
            f"the build's output has no {INDEX}, so it is no static site",
            why=f"it only has {inner}; nothing was deployed" if inner else "nothing was deployed",
            fix=f"{_RUN_SERVER}. For a site, build it here, and name its folder: zlayer ship FOLDER",
        )


def _list_top_files(layers: Sequence[Path], path: str) -> list[str]:
    """Return the entries of a folder of the image, and those of its subfolders."""

    def list_entries(folder: ImageEntry | None) -> list[ImageEntry]:
        return list(folder.entries()) if folder is not None and folder.is_folder else []

    top = list_entries(look_up(layers, path)[1])
    return [*(one.name for one in top), *(f"{one.name}/{inner.name}" for one in top for inner in list_entries(one))]
