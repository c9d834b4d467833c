"""Finds what to ship: a deployment file, a compose file, or a Dockerfile or static site from which one is written."""

import os
import posixpath
import re
from collections.abc import Callable
from pathlib import Path

from zlayer.base.files import decode_text
from zlayer.cli.ship.deployment_file import FILE, KEEP_FILES, Source
from zlayer.cli.ship.orders import DOCKERFILES
from zlayer.cli.ship.site_source import INDEX, START_PAGES, describe_site, find_output, find_project, has_site
from zlayer.config import SpecLimits
from zlayer.convert import check_host, deployment_name, exposed_ports, usual_files
from zlayer.convert.dockerfile import read_stages
from zlayer.errors import InvalidError, NotFoundError
from zlayer.spec import SpecInvalidError, read_compose, read_located, write_plain

SERVICE = "web"
_UNUSED_DOTENV = (
    f".env does not set variables of the container: write them below `env` in {FILE}, and store passwords with "
    "`zlayer secret import`"
)


def find_file(asked: Path | None) -> Path:
    """Return the file to ship: the one asked for, else the first one of the folder that `zlayer ship` knows.

    Raises NotFoundError.
    """
    if asked is not None and not asked.exists():
        raise NotFoundError(
            f"there is no file {asked}", fix="zlayer ship FILE, or FOLDER with a Dockerfile or index.html"
        )
    if asked is not None and not asked.is_dir():
        return asked
    folder = asked or Path()
    names = {path.name for path in folder.iterdir() if path.is_file()}
    for name in (FILE, *usual_files(names)[:1], *DOCKERFILES, *START_PAGES):
        if name in names:
            return folder / name
    output = find_output(folder)
    raise NotFoundError(
        "there is nothing to ship",
        where=str(folder.absolute()),
        why=f"the folder has none of {FILE}, compose.yaml, Dockerfile and {INDEX}",
        fix=f"for the static site: zlayer ship {output}"
        if output
        else f"write a Dockerfile there, or name the folder that has one. For files without {INDEX}, write "
        f"`static: FOLDER` in {FILE}",
    )


def read_source(file: Path, find_host: Callable[[], str], find_port: Callable[[list[int]], int]) -> Source:
    """Return the deployment file, or a new one for a Dockerfile or the index.html of a site.

    `find_host`: returns where a new file serves the app; empty: by plain HTTP at the node's addresses. `find_port`:
    chooses the port of a new service from those that its Dockerfile exposes. Raises InvalidError.
    """
    if file.name in START_PAGES:
        return _from_site(file.parent, find_host, find_port)
    if is_dockerfile(file):
        check_is_new(file)
        return _from_dockerfile(file, find_host(), find_port)
    return Source(file, read_text(file))


def read_text(file: Path) -> str:
    """Return the text of a deployment file or compose file. Raises InvalidError."""
    try:
        return decode_text(file.read_bytes())
    except UnicodeDecodeError as exc:
        raise InvalidError(f"{file} is not UTF-8 text", why=str(exc), fix="save it as UTF-8") from exc


def is_dockerfile(path: Path) -> bool:
    """Return whether a file is a Dockerfile, by its name: `Dockerfile`, `Dockerfile.prod`, `web.dockerfile`."""
    name, kinds = path.name.lower(), [kind.lower() for kind in DOCKERFILES]
    return any(name == kind or name.startswith(f"{kind}.") or name.endswith(f".{kind}") for kind in kinds)


def check_is_new(file: Path) -> None:
    """Check that a file made from `file` would replace no other. Raises InvalidError."""
    target = file.absolute().parent / FILE
    if target.exists():
        raise InvalidError(f"{target} exists already", fix=f"zlayer ship {target}, or remove it to make it again")


def _from_site(site: Path, find_host: Callable[[], str], find_port: Callable[[list[int]], int]) -> Source:
    """Return the project's deployment file if it publishes the site, else a new one."""
    project = find_project(site)
    file = project / FILE
    if file.exists():
        source = read_source(file, find_host, find_port)
        if read_compose(source.text, str(file)) is None and has_site(source.parse(), project, site):
            return source
        fix = f"add a service with `static: {os.path.relpath(site, project)}` to it, then: zlayer ship {file}"
        raise InvalidError(f"{file} exists already, and does not publish {site}", fix=fix)
    static = describe_site(site, project)
    service = {"static": static, "endpoints": [{**_new_endpoint(find_host()), "expose": "public"}]}
    whole = {"version": "v1", "deployment": deployment_name(project.name), "services": {SERVICE: service}}
    return Source(file, write_plain(whole, is_short=True), site / INDEX)


def _new_endpoint(host: str) -> dict[str, object]:
    if not host:
        return {"name": SERVICE, "protocol": "http"}
    return {"name": SERVICE, "protocol": "https", "host": check_host(host)}


def _from_dockerfile(file: Path, host: str, find_port: Callable[[list[int]], int]) -> Source:
    folder = file.absolute().parent
    build: object = "." if file.name in DOCKERFILES else {"context": ".", "file": file.name}
    endpoint = _new_endpoint(host)
    endpoint |= {"port": find_port(exposed_ports(file.read_bytes())), "expose": "public"}
    service: dict[str, object] = {"image": {"build": build}, "endpoints": [endpoint], KEEP_FILES: True}
    stages = read_stages(decode_text(file.read_bytes(), errors="replace"))
    paths = (posixpath.normpath(path) for stage in stages for path in stage.volumes if path.startswith("/"))
    volumes: dict[str, str] = {}
    for path in dict.fromkeys(path for path in paths if path != "/"):
        ends = ("-".join(path.split("/")[-count:]) for count in range(1, path.count("/") + 1))
        names = (re.sub(r"[^A-Za-z0-9_.-]+", "-", end).strip("-._")[:63] for end in ends)
        volumes[next((name for name in names if name and name not in volumes), f"data-{len(volumes)}")] = path
    if volumes:
        service["volumes"] = [{"name": name, "target": path} for name, path in volumes.items()]
    remarks = (_UNUSED_DOTENV,) if (folder / ".env").is_file() else ()
    whole = {"version": "v1", "deployment": deployment_name(folder.name), "services": {SERVICE: service}}
    return Source(folder / FILE, write_plain(whole, is_short=True), file, remarks)


def is_compose(text: str) -> bool:
    """Return whether the text is a compose file. Invalid YAML is not: the parser of deployment files explains it."""
    try:
        whole = read_located(text, source="", limits=SpecLimits()).value
    except SpecInvalidError:
        return False
    if not isinstance(whole, dict) or {"deployment", "compose"} & whole.keys():
        return False
    is_ours = "version" in whole and whole["version"].value == "v1"
    return not is_ours and bool({"services", "include"} & whole.keys())
