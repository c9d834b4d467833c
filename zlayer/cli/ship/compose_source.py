"""Makes the deployment file of a compose project, in memory and for each command: the compose files stay the source."""

import contextlib
import os
import re
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import cache, partial
from http import HTTPStatus
from pathlib import Path
from typing import Any

import click
import msgspec
import yaml

from zlayer.cli.images.images import TRANSFER_TIMEOUT_S
from zlayer.cli.ship.dialog import ASKING, Dialog
from zlayer.cli.ship.environment_files import (
    find_own_file,
    refuse_production_passwords,
    require_own_files,
    without_exported,
)
from zlayer.cli.ship.outside_files import OutsideFiles
from zlayer.cli.ship.source import FILE, Source, check_is_new, is_compose, read_text
from zlayer.cli.spec.files import list_names, read_if_exists
from zlayer.client.api_client import ApiClient, ApiError, deployment_path
from zlayer.client.error_pages import read_error_pages
from zlayer.config import SpecLimits
from zlayer.convert import Converted, Direct, Disk, convert, named_files, usual_files
from zlayer.convert.project import Reader, read_values
from zlayer.errors import InvalidError, NotFoundError
from zlayer.model.deployment import Service, environment_deployment
from zlayer.model.image_api import ImageDetails, PullRequest
from zlayer.model.previews import PREVIEW
from zlayer.model.storage.database_ports import database_port
from zlayer.model.storage.written_data import find_database, secret_in
from zlayer.spec import Compose, Located, parse, read_compose, read_located, write_plain

_OVERRIDE = "warning: {} is merged with {}, as by docker compose. If it is for development, remove it in " + FILE
_CHOICES = ("docker compose reads it, too", "its profile is not selected")  # in remarks that are not repeated


def read_compose_source(
    file: Path,
    text: str,
    client: ApiClient | None,
    target: tuple[str, str] = ("", ""),
    find_hosts: Callable[[bool], Sequence[str]] = lambda _: (),
    *,
    copies_files: bool = False,
    dialog: Dialog = ASKING,
) -> Source | None:
    """Return the project of a compose file, or of a deployment file with `compose`; None for any other file.

    `target`: environment and branch. `find_hosts`: returns further hosts; it is told whether the project is new.
    `copies_files`: convert as `zlayer convert` does. Raises InvalidError, NotFoundError, SpecError.
    """
    path, made_from = file, None
    if is_compose(text):
        path = file.parent / FILE
        text = read_text(path) if path.exists() else ""
        compose = read_compose(text, str(path))
        if compose is None or file.resolve() not in ((path.parent / name).resolve() for name in compose.files):
            if client is not None:  # the deploy would drop what that file says
                check_is_new(file)
            text, made_from, compose = "", file, Compose(files=_find_files(file))
    elif (compose := read_compose(text, str(path))) is None:
        return None
    folder = Path(os.path.normpath(path.absolute().parent))

    def read(name: str) -> bytes | None:
        return read_if_exists(find_own_file(name, target[0]))

    if missing := [name for name in compose.requires if read(str(folder / name)) is None]:
        raise NotFoundError(
            f"there is no file {folder / missing[0]}{target[0] and '.'}{target[0]}",
            why=f"{path.name} requires it: without its variables, passwords would be empty",
            fix="copy it here; or create an empty one, and set the variables in the shell",
        )
    hosts = {entry.rpartition("=")[2]: entry for entry in compose.hosts}
    for entry in find_hosts(made_from is not None):
        host = entry.rpartition("=")[2]
        hosts[host] = entry if "=" in entry else hosts.get(host, entry)
    files = tuple(os.path.normpath(folder / name) for name in compose.files)
    variables = without_exported(os.environ, Path(files[0]).with_name(".env")) if target[0] else os.environ
    convert_files = partial(convert, files, profiles=frozenset(), hosts=(*hosts.values(),), folder=str(folder))
    run = partial(convert_files, Disk(read, list_names), variables)
    jobs = _jobs_in(text)
    name = _name_in(text) or run(direct=Direct(jobs=jobs, exposed_ports=lambda _: (1,))).deployment
    owner = environment_deployment(name, target[0]).lower()
    running = _read_running(client, owner) if client is not None and target[0] != PREVIEW else {}
    server = client.transport.where if client is not None and client.is_remote else ""
    outside = OutsideFiles(folder, server, target[0], dialog)
    direct = Direct(
        running_files={name: service.get("files") or () for name, service in running.items()},
        may_copy=cache(outside.may_copy),
        check_values=outside.check_values,
        deployment=name,
        secret_owner=owner,
        is_remote=client is not None and client.is_remote,
        copies_files=copies_files,
        jobs=jobs,
        running_env={name: service.get("env") or {} for name, service in running.items()},
        running_volumes={
            (name, volume["target"])
            for name, service in running.items()
            for volume in service.get("volumes", ())
            if "name" in volume
        },
        exposed_ports=partial(_read_exposed_ports, client),
    )
    converted = _with_secret_files(
        run(moves_passwords=True, direct=direct), partial(read_values, read=read, direct=direct)
    )
    own = text
    if made_from is not None:
        requires = tuple(os.path.relpath(one, folder) for one in converted.needs.env_files)
        section = _write_compose(Compose(files=compose.files, hosts=converted.hosts, requires=requires))
        own = write_plain({"version": "v1", "deployment": name}) + section
    elif tuple(hosts.values()) != compose.hosts:
        own = _replace_compose(text, msgspec.structs.replace(compose, hosts=converted.hosts), path)
    source = Source(path, "", made_from, environment=target[0], branch=target[1], own_text=own, compose_files=files)
    with_passwords = _complete(source, run(direct=direct))
    source = _complete(source, converted)
    if copies_files:
        _refuse_database_urls(source)
    texts = require_own_files(converted.needs, folder, target[0]) if target[0] else ()
    if texts and target[0] == PREVIEW:
        of_production = msgspec.structs.replace(direct, secret_owner=name.lower())
        production = convert_files(
            Disk(read_if_exists, list_names), os.environ, moves_passwords=True, direct=of_production
        )
        refuse_production_passwords(source, _with_secret_files(production, read_if_exists).secrets, texts)
    unused = tuple(name for name in source.secrets if not re.search(rf"S:{re.escape(name)}(?![\w.-])", str(running)))
    return msgspec.structs.replace(source, with_passwords=with_passwords, secret_owner=owner, new_secrets=unused)


def _find_files(file: Path) -> tuple[str, ...]:
    """Return the files that docker compose reads together with this one."""
    folder = file.absolute().parent
    usual = usual_files([path.name for path in folder.iterdir()])
    named = tuple(map(os.path.normpath, named_files(str(folder), read_if_exists, os.environ)))
    return named if file.name in named[:1] else usual if file.name in usual[:1] else (file.name,)


def _name_in(text: str) -> str:
    name = _value_at(read_located(text, source="", limits=SpecLimits()), "deployment")
    return name if isinstance(name, str) else ""


def _jobs_in(text: str) -> frozenset[str]:
    services = _value_at(read_located(text, source="", limits=SpecLimits()), "services")
    entries = services.items() if isinstance(services, dict) else ()
    return frozenset(name for name, service in entries if _value_at(service, "rtype") in ("job", "cron"))


def _value_at(located: Located, key: str) -> object:
    return located.value[key].value if isinstance(located.value, dict) and key in located.value else None


def _complete(source: Source, converted: Converted) -> Source:
    """Return the source with the merged text. Raises SpecInvalidError with the lines of the user's file."""
    folder = source.folder
    parsed = parse(
        source.own_text,
        source=str(source.path),
        limits=SpecLimits(),
        folder=str(folder),
        error_pages=read_error_pages(source.own_text, str(folder)),
        converted=converted.text,
    )
    deployment = parsed.require()
    shown = (one for one in converted.remarks if source.made_from or not any(text in one.text for text in _CHOICES))
    texts = (str(remark).removeprefix(f"{folder}/") for remark in shown)
    remarks = [text.replace("add --profile ", "set COMPOSE_PROFILES=") for text in texts]
    first, *others = (Path(name).name for name in source.compose_files)
    remarks += [_OVERRIDE.format(name, first) for name in others if source.made_from is not None]
    ports = [
        f"{endpoint.listen} ({name})"
        for name, service in deployment.services.items()
        for endpoint in service.endpoints
        if endpoint.expose == "public" and endpoint.listen and not endpoint.hosts and not endpoint.listen_address
    ]  # on a laptop, they are often meant for the developer
    if ports and not source.environment:
        remarks.append(f"these ports of the server become public: {', '.join(ports)}")
    source = msgspec.structs.replace(source, text=parsed.merged, remarks=tuple(remarks), needs=converted.needs)
    services = source.parse().services.values()
    used = {name for service in services for name in service.secret_places}
    trimmed = _find_quoted_passwords(services) & converted.needs.secret_files.keys()
    secrets = {name: one.rstrip("\n") if name in trimmed else one for name, one in converted.secrets.items()}
    return msgspec.structs.replace(source, secrets={name: one for name, one in secrets.items() if name in used})


def _refuse_database_urls(source: Source) -> None:
    """Raise InvalidError for `${URL:db}` in a project without `like_docker`, where it would have no login."""
    services = source.parse().services
    for name, service in services.items():
        reference, is_database = f"${{URL:{name}}}", find_database(service) or database_port(service.image.name)
        if is_database and reference in source.own_text and f"tcp://{name}:" in str(services):
            raise InvalidError(
                f"{reference} would be no URL of a database",
                why="a node has an earlier release",
                fix=f"upgrade all nodes; or write the URL itself in the compose file, with `depends_on: [{name}]`",
            )


def _find_quoted_passwords(services: Collection[Service]) -> set[str]:
    """Return the secrets that are passwords of databases, and in a text such as a URL. A server ignores the line break
    at the end of a password's file, so the text must not have it."""
    passwords = {secret_in(value) for one in map(find_database, services) if one for value in one.passwords.values()}
    return passwords & {name for service in services for name in service.text_secrets}


def _write_compose(compose: Compose) -> str:
    fields = {name: list(value) for name, value in msgspec.structs.asdict(compose).items() if value}
    return write_plain({"compose": fields if len(fields) > 1 else fields["files"]}, is_short=True)


def _replace_compose(text: str, compose: Compose, path: Path) -> str:
    """Return the file with another value of `compose`. Its other lines stay as they are. Raises InvalidError."""
    lines = text.splitlines(keepends=True)
    start = next((number for number, line in enumerate(lines) if line.startswith("compose:")), None)
    if start is None:
        fix = f"write in it, below compose: hosts: [{', '.join(compose.hosts)}]"
        raise InvalidError(f"the host cannot be added to {path}", why="no line starts with `compose:`", fix=fix)
    end = start + 1
    for number, line in enumerate(lines[end:], end):
        if line[:1].isalpha() or line[:1] in "\"'.":
            break
        end = number + 1 if line.strip() and not line.lstrip().startswith("#") else end
    return "".join((*lines[:start], _write_compose(compose), *lines[end:]))


def _read_running(client: ApiClient, deployment: str) -> Mapping[str, Any]:
    """Return `services` of the deployed file. Raises ApiError."""
    try:
        text = client.raw("GET", deployment_path(deployment, "/spec"), query={"defaults": False})
    except ApiError as exc:
        if exc.status in (HTTPStatus.NOT_FOUND, HTTPStatus.FORBIDDEN):
            return {}
        raise
    return yaml.load(text, yaml.BaseLoader).get("services") or {}  # noqa: S506 - it makes only texts


def _read_exposed_ports(client: ApiClient | None, image: str) -> Sequence[int]:
    """Return the TCP ports that an image exposes; none if the node does not tell them."""
    if client is None:
        return ()
    for _ in range(2):
        with contextlib.suppress(ApiError):
            ports = client.get("/api/v1/images/inspect", ImageDetails, reference=image).ports
            return [int(number) for port in ports if (number := port.removesuffix("/tcp")).isdecimal()]
        try:
            client.raw("POST", "/api/v1/images/pull", body=PullRequest(reference=image), timeout_s=TRANSFER_TIMEOUT_S)
        except ApiError:
            break
    return ()


def _with_secret_files(converted: Converted, read: Reader) -> Converted:
    """Return the project with the content of its secrets' files, in place of the commands that store them. The
    command stays for a file that is missing, empty or binary."""
    values = dict(converted.secrets)
    for name, path in converted.needs.secret_files.items():
        with contextlib.suppress(OSError, UnicodeDecodeError):
            if raw := read(path):
                values[name] = raw.decode()
    done = tuple(f"zlayer secret set {name} " for name in values)
    commands = tuple(command for command in converted.needs.commands if not command.startswith(done))
    needs = msgspec.structs.replace(converted.needs, commands=commands)
    return msgspec.structs.replace(converted, needs=needs, secrets=values)


def warn_if_stale(file: Path) -> None:
    """Warn if the compose project beside a zlayer.yaml without `compose` has changed since that was written."""
    folder = file.parent
    names = usual_files([path.name for path in folder.iterdir()]) if file.name == FILE else ()
    if not names:
        return
    written_at = file.stat().st_mtime + 1  # a checkout writes all files at about the same time
    paths = (folder / name for name in (*names, ".env"))
    if newer := [path.name for path in paths if path.is_file() and path.stat().st_mtime > written_at]:
        fix = f"write `compose: [{names[0]}]` there, and keep of its services only what compose cannot say"
        click.echo(f"warning: {newer[0]} has changed, but {FILE} does not read it. Try: {fix}", err=True)
