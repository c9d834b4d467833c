"""Checks the output of a build that `zlayer ship` took for a static site, before a deploy publishes it."""

import asyncio
import contextlib
import stat
from collections import deque
from collections.abc import Callable, Sequence
from pathlib import Path

from zlayer.api.built_sites_core import Read, find_bundle, find_server_script, has_page
from zlayer.api.deps import ServerDeps
from zlayer.base.files import read_small_file
from zlayer.errors import ImageError, InvalidError
from zlayer.model.deployment import WRITTEN_DOCKERFILE, Deployment, Endpoint
from zlayer.model.edge.site_logins_core import HEADERS, find_exposed, has_password, is_rules_file
from zlayer.model.storage.data_files_core import make_printable
from zlayer.node.images import look_up

UNPACK_S = 300.0
MAX_ENTRIES = 50_000  # the upper levels of a larger site are checked
MAX_FILE_BYTES = 4 << 20
_RUN_SERVER = "to run its server, add a script `start` to package.json, or write `web: COMMAND` in a Procfile"
_PUBLISH = "To publish all files as they are, build the site here, and name its folder: zlayer ship FOLDER"


async def check_built_sites(deps: ServerDeps, spec: Deployment, read_file: Callable[[], Deployment]) -> tuple[str, ...]:
    """Return warnings about the sites of written Dockerfiles. Raises InvalidError, as `check_output` does.

    `read_file` parses the request again, and may block: `spec` no longer shows how its images were built.
    """
    before = deps.admission.find_record(spec.key)
    is_first_ship = before is None and not spec.branch and deps.admission.find_record(spec.base.lower()) is None
    warnings: list[str] = []
    for name, service in spec.services.items():
        if service.static is None or service.static.path is None or service.volumes:
            continue
        build, image = (await asyncio.to_thread(read_file)).services[name].image.build, service.image
        if build is None or (build.file or "").rpartition("/")[2] != WRITTEN_DOCKERFILE:
            continue
        with contextlib.suppress(ImageError, OSError, TimeoutError):  # its replica reports an unreadable image
            async with asyncio.timeout(UNPACK_S):
                stored = await deps.data.parts.images.own.ensure(image.name, digest=image.digest)
                files, read = await asyncio.to_thread(_open_site, stored.layers, service.static.path)
                warning = await asyncio.to_thread(
                    check_output, files, read, service.endpoints, is_first_ship=is_first_ship
                )
            if warning:
                warnings.append(f"services.{name}: {warning}")
    return tuple(warnings)


def check_output(files: Sequence[str], read: Read, endpoints: Sequence[Endpoint], *, is_first_ship: bool) -> str:
    """Return a warning, or nothing, for the files in a build's output folder.

    Raises InvalidError for a server's code and a login without effect. A first ship also stops for a script that may be
    a server's, and without a page.
    """
    _check_logins(files, read, endpoints)
    if bundle := find_bundle(files):
        raise InvalidError(
            "the build has made a server, not a static site",
            why=f"visitors could download its code, such as {bundle}; nothing was deployed",
            fix=_RUN_SERVER,
        )
    server = find_server_script(files, read, is_certain=True)
    if script := server or find_server_script(files, read):
        evidence = f"{make_printable(script[0])}, which imports {script[1]}, and which no page loads"
        if not (server or is_first_ship):
            return f"visitors can download {evidence}. If that is the code of a server: {_RUN_SERVER}"
        raise InvalidError(
            "the build's output has the code of a server",
            why=f"visitors could download {evidence}; nothing was deployed",
            fix=f"{_RUN_SERVER}. {_PUBLISH}",
        )
    if is_first_ship and not has_page(files):
        raise InvalidError(
            "the build's output has no HTML page, so it is no static site",
            why="nothing was deployed",
            fix=f"{_RUN_SERVER}. For a site, build it here, and name its folder: zlayer ship FOLDER",
        )
    return ""


def _check_logins(files: Sequence[str], read: Read, endpoints: Sequence[Endpoint]) -> None:
    texts = {name: read(name) for name in files if is_rules_file(name)}
    fix = "write `auth: {basic: SECRET}` at the endpoint in zlayer.yaml, and delete that line"
    if has_password(texts.get(HEADERS, "")):
        why = "visitors could read the pages and the password; nothing was deployed"
        raise InvalidError(f"Basic-Auth in {HEADERS} has no effect here", why=why, fix=fix)
    for place, found in find_exposed(texts, [name for name in files if name not in texts], endpoints).items():
        why = f"everybody could read {make_printable(found[0])}; nothing was deployed"
        raise InvalidError(f"{make_printable(place)} restricts access, and has no effect here", why=why, fix=fix)


def _open_site(layers: Sequence[Path], path: str) -> tuple[list[str], Read]:
    """Return the files below a folder of the image, the upper ones first, and the function that reads one."""
    top = look_up(layers, path)[1]
    pending = deque([("", top)] if top is not None and top.is_folder else [])
    places: dict[str, Path] = {}
    count = 0
    while pending and count < MAX_ENTRIES:
        prefix, folder = pending.popleft()
        for entry in folder.entries():
            count += 1
            if entry.is_folder:
                pending.append((f"{prefix}{entry.name}/", entry))
            else:
                places[prefix + entry.name] = entry.place

    def read(name: str) -> str:
        is_file = stat.S_ISREG(places[name].lstat().st_mode)  # a link would lead to a file of this machine
        return read_small_file(places[name], MAX_FILE_BYTES).decode(errors="replace") if is_file else ""

    return list(places), read
