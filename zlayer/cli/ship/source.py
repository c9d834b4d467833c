"""Finds what to ship: a deployment file, or a compose file, Dockerfile or static site from which one is written."""

import contextlib
import os
import posixpath
from collections.abc import Callable, Mapping
from pathlib import Path

import msgspec

from zlayer.base.files import decode_text
from zlayer.cli.ship.local_folders_core import with_kept_files, with_volumes
from zlayer.cli.ship.orders import DOCKERFILES
from zlayer.cli.ship.site_source import INDEX, START_PAGES, describe_site, find_output, find_project, has_site
from zlayer.cli.spec.files import list_names, read_if_exists
from zlayer.client.error_pages import read_error_pages
from zlayer.config import SpecLimits
from zlayer.convert import Converted, Disk, Needs, check_host, convert, deployment_name, exposed_ports, usual_files
from zlayer.convert.dockerfile import read_stages
from zlayer.convert.mounts import FolderNames
from zlayer.errors import InvalidError, NotFoundError
from zlayer.model.deployment import Deployment
from zlayer.spec import SpecInvalidError, parse, read_located, write_plain

FILE = "zlayer.yaml"  # the deployment file that `zlayer ship` reads, and writes if there is none
KEEP_FILES = "keep_files"
SERVICE = "web"
_PLAIN_TCP = ", as plain TCP; if it is a web app, write protocol: http"
_OVERRIDE = (
    "warning: {} is merged with {}, as by docker compose. If it has settings for development, remove them from "
    f"{FILE}"
)
_UNUSED_DOTENV = (
    f".env does not set variables of the container: write them below `env` in {FILE}, and store passwords with "
    "`zlayer secret import`"
)


class Source(msgspec.Struct, frozen=True):
    """A deployment file. `made_from`: the file from which its text was made; None: the deployment file exists."""

    path: Path
    text: str
    made_from: Path | None = None
    remarks: tuple[str, ...] = ()
    needs: Needs = Needs()
    secrets: Mapping[str, str] = {}  # the passwords of a compose file, to which the text refers, by name
    with_passwords: "Source | None" = None  # the same file without references, for callers who may not store secrets
    environment: str = ""  # the entry of the file's `environments` to ship
    branch: str = ""  # of a preview

    def parse(self) -> Deployment:
        """Return the parsed file. Raises SpecInvalidError."""
        source, folder = str(self.path), str(self.folder)
        return parse(
            self.text,
            source=source,
            limits=SpecLimits(),
            folder=folder,
            error_pages=self.error_pages,
            environment=self.environment,
            branch=self.branch,
        ).require()

    def without_kept_files(self) -> "Source":
        """Return a new file without the field KEEP_FILES."""
        text = self.text.replace(f"\n    {KEEP_FILES}: true\n", "\n")
        return msgspec.structs.replace(
            self, text=text, with_passwords=self.with_passwords and self.with_passwords.without_kept_files()
        )

    @property
    def error_pages(self) -> dict[str, dict[str, str]]:
        """The pages in the folders that the file names. Raises DeployFailedError."""
        return read_error_pages(self.text, str(self.folder))

    @property
    def has_secrets(self) -> bool:
        """Whether the text may contain passwords: commands and files of a compose project may have some."""
        return self.made_from is not None and not is_dockerfile(self.made_from) and self.made_from.name != INDEX

    @property
    def advice(self) -> str:
        """The advice for users whose deployment file `ship` has just written."""
        return f"it replaces {self.made_from} and its env files" if self.has_secrets else "keep it in git"

    @property
    def folder(self) -> Path:
        """The absolute path of the file's folder."""
        return self.path.absolute().parent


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


def read_source(
    file: Path, find_host: Callable[[], str], find_port: Callable[[list[int]], int], *, is_remote: bool = False
) -> Source:
    """Return the deployment file, or a new one for a compose file, a Dockerfile or the index.html of a site.

    `find_host`: returns where a new file serves the app; empty: by plain HTTP at the node's addresses. `find_port`:
    chooses the port of a new service from those that its Dockerfile exposes. `is_remote`: the node is another machine.
    Raises InvalidError.
    """
    if file.name in START_PAGES:
        return _from_site(file.parent, find_host, find_port)
    if is_dockerfile(file):
        _check_is_new(file)
        return _from_dockerfile(file, find_host(), find_port)
    try:
        text = decode_text(file.read_bytes())
    except UnicodeDecodeError as exc:
        raise InvalidError(f"{file} is not UTF-8 text", why=str(exc), fix="save it as UTF-8") from exc
    if not _is_compose(text):
        return Source(file, text)
    _check_is_new(file)
    return _from_compose(file, find_host(), is_remote=is_remote)


def is_dockerfile(path: Path) -> bool:
    """Return whether a file is a Dockerfile, by its name: `Dockerfile`, `Dockerfile.prod`, `web.dockerfile`."""
    name, kinds = path.name.lower(), [kind.lower() for kind in DOCKERFILES]
    return any(name == kind or name.startswith(f"{kind}.") or name.endswith(f".{kind}") for kind in kinds)


def _check_is_new(file: Path) -> None:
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
        if has_site(source.parse(), project, site):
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
    stages, names = read_stages(decode_text(file.read_bytes(), errors="replace")), FolderNames(())
    paths = (posixpath.normpath(path) for stage in stages for path in stage.volumes if path.startswith("/"))
    if volumes := [{"name": names.of(path), "target": path} for path in dict.fromkeys(paths) if path != "/"]:
        service["volumes"] = volumes
    remarks = (_UNUSED_DOTENV,) if (folder / ".env").is_file() else ()
    whole = {"version": "v1", "deployment": deployment_name(folder.name), "services": {SERVICE: service}}
    return Source(folder / FILE, write_plain(whole, is_short=True), file, remarks)


def _is_compose(text: str) -> bool:
    """Return whether the text is a compose file. Invalid YAML is not: the parser of deployment files explains it."""
    try:
        whole = read_located(text, source="", limits=SpecLimits()).value
    except SpecInvalidError:
        return False
    if not isinstance(whole, dict) or "deployment" in whole:
        return False
    is_ours = "version" in whole and whole["version"].value == "v1"
    return not is_ours and bool({"services", "include"} & whole.keys())


def _from_compose(file: Path, host: str, *, is_remote: bool) -> Source:
    folder = file.absolute().parent
    usual = usual_files([path.name for path in folder.iterdir()])
    names = usual if file.name in usual[:1] else (file.name,)
    files, disk = tuple(str(folder / name) for name in names), Disk(read_if_exists, list_names)
    hosts = (host,) if host else ()
    # Other absolute paths, such as /mnt/media, are meant for the node
    own_folders = [os.path.normpath(path) for path in (folder, Path.home())] if is_remote else []

    def make_source(converted: Converted, with_passwords: Source | None = None) -> Source:
        converted = with_kept_files(with_volumes(converted, own_folders))
        texts = (str(remark).removeprefix(f"{folder}/") for remark in converted.remarks)
        remarks = tuple(text.replace("add --profile ", "set COMPOSE_PROFILES=") for text in texts)
        remarks += tuple(_OVERRIDE.format(name, file.name) for name in names[1:])
        remarks += _describe_public_ports(converted.text)
        return Source(folder / FILE, converted.text, file, remarks, converted.needs, converted.secrets, with_passwords)

    with_passwords = make_source(convert(files, disk, os.environ, hosts=hosts))
    converted = convert(files, disk, os.environ, hosts=hosts, moves_passwords=True)
    return make_source(_with_secret_files(converted), with_passwords)


def _describe_public_ports(text: str) -> tuple[str, ...]:
    """Return a remark about the ports without a host name: on a laptop, they are often meant for the developer."""
    services = parse(text, source=FILE, limits=SpecLimits(), folder="/").require().services
    ports = [
        f"{endpoint.listen} ({name}{_PLAIN_TCP if endpoint.protocol == 'tcp' else ''})"
        for name, service in services.items()
        for endpoint in service.endpoints
        if endpoint.expose == "public" and endpoint.listen and not endpoint.hosts and not endpoint.listen_address
    ]
    return (f"these ports of the server become public: {', '.join(ports)}",) if ports else ()


def _with_secret_files(converted: Converted) -> Converted:
    """Return the project with the content of its secrets' files, in place of the commands that store them. The
    command stays for a file that is missing, empty or binary."""
    values = {}
    for name, path in converted.needs.secret_files.items():
        with contextlib.suppress(OSError, UnicodeDecodeError):
            if raw := read_if_exists(path):
                values[name] = raw.decode()
    done = tuple(f"zlayer secret set {name} " for name in values)
    commands = tuple(command for command in converted.needs.commands if not command.startswith(done))
    needs = msgspec.structs.replace(converted.needs, commands=commands)
    return msgspec.structs.replace(converted, needs=needs, secrets={**converted.secrets, **values})
