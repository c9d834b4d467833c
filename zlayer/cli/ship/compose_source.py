"""Makes the deployment file of a compose project, in memory and for each command: the compose files stay the source."""

import contextlib
import os
import re
from collections.abc import Callable, Collection, Iterator, Sequence
from functools import cache, partial
from pathlib import Path
from typing import NamedTuple

import click
import msgspec

from zlayer.cli.ship.addresses.kept_addresses import has_hosts, list_compose_hosts
from zlayer.cli.ship.compose_section import (
    list_jobs,
    list_own_mounts,
    read_name,
    read_services,
    replace_compose,
    write_compose,
)
from zlayer.cli.ship.deployed import Deployed, has_image, read_deployed
from zlayer.cli.ship.deployment_file import FILE, Source, check_is_new, read_text
from zlayer.cli.ship.dialog import ASKING, Dialog
from zlayer.cli.ship.git_note import name_project
from zlayer.cli.ship.image_facts import read_entrypoint, read_exposed_ports
from zlayer.cli.ship.older_servers import lacks_compose_fields
from zlayer.cli.ship.outside_files import OutsideFiles
from zlayer.cli.ship.repository import find_root, is_ignored, is_tracked
from zlayer.cli.ship.values.environment_files import (
    describe_copied_passwords,
    find_own_file,
    read_values_text,
    refuse_production_passwords,
    require_own_files,
    without_exported,
)
from zlayer.cli.ship.values.kept_values import choose_removed, find_example
from zlayer.cli.ship.values.missing_values import find_doubtful, refuse_new_variables, refuse_placeholders
from zlayer.cli.ship.values.values_core import without_values
from zlayer.cli.ship.values.visible_secrets import describe_visible_secrets
from zlayer.cli.ship.volumes.compose_volumes import keep_own_volumes
from zlayer.cli.spec.files import list_names, read_if_exists
from zlayer.client.api_client import ApiClient
from zlayer.config import SpecLimits
from zlayer.convert import Converted, Direct, Disk, Needs, convert, deployment_name, named_files, usual_files
from zlayer.convert.project import Reader, find_project_name, read_values
from zlayer.convert.value_sources import Git
from zlayer.errors import InvalidError, NotFoundError, SpecError
from zlayer.model.deployment import Deployment, Service, environment_deployment
from zlayer.model.editions import INTRODUCED_IN
from zlayer.model.origins import Origins, short_hash
from zlayer.model.previews import PREVIEW
from zlayer.model.storage.database_ports import database_port
from zlayer.model.storage.written_data import find_database, secret_in
from zlayer.spec import Compose, Parsed, SpecInvalidError, read_compose, read_located, write_plain

_OVERRIDE = "warning: {} is merged with {}, as by docker compose. If it is for development, remove it in " + FILE
_NOT_READ = f"is not in `compose` of {FILE}, although docker compose reads it. If it is for production, add it there"
_OVERRIDE_KEY = "override"  # of that remark; it stays recorded when the next sender has no such file
_WORDING = (  # of remarks for `zlayer convert`, and for a project that is deployed
    ("add --profile ", "set COMPOSE_PROFILES="),
    ("was left out, but docker compose reads it, too: .*", _NOT_READ),
)


class _Project(NamedTuple):
    """The short deployment file of a compose project. `made_from`: the compose file, if there is no such file yet."""

    path: Path
    text: str
    compose: Compose
    made_from: Path | None = None

    @property
    def folder(self) -> Path:
        return Path(os.path.normpath(self.path.absolute().parent))

    @property
    def files(self) -> tuple[str, ...]:
        return tuple(os.path.normpath(self.folder / name) for name in self.compose.files)


def read_compose_source(
    file: Path,
    text: str,
    client: ApiClient | None,
    target: tuple[str, str] = ("", ""),
    find_hosts: Callable[[bool], Sequence[str]] | None = None,
    *,
    copies_files: bool = False,
    dialog: Dialog = ASKING,
    left_volumes: Collection[str] | None = None,
) -> Source | None:
    """Return the project of a compose file, or of a deployment file with `compose`; None for any other file.

    `target`: environment and branch. `find_hosts`: from a caller that writes the deployment file; it returns further
    hosts, and is told whether the project is new. `copies_files`: convert as `zlayer convert` does.
    `left_volumes`: see `Reading`. Raises InvalidError, NotFoundError, SpecError, ConflictError, ApiError.
    """
    if (project := _find_project(file, text, is_deployed=client is not None)) is None:
        return None
    reader = _ProjectReader(project, client, target, dialog, left_volumes)
    needs_host = project.made_from is not None and not has_hosts(reader.deployed)
    hosts = find_hosts(needs_host) if find_hosts is not None else ()
    is_first = project.made_from is not None and client is not None and not reader.deployed.is_running
    if is_first and find_hosts is not None and client is not None and client.is_remote:
        project = _choose_override(project, dialog)
    at_root, origins = _move_to_root(project), reader.deployed.origins
    if origins is not None and origins.compose_file == at_root.compose.files[0]:
        project = at_root
    source = reader.convert(project, hosts, copies_files=copies_files)
    if is_first and project != at_root and _mounts_files_above(source, at_root.folder):
        project, source = at_root, reader.convert(at_root, hosts, copies_files=copies_files)
    if client is not None and not copies_files and lacks_compose_fields(client, source, reader.deployed):
        source = reader.convert(project, hosts, copies_files=True)
    return source


class _ProjectReader:
    """Converts a project for one deployment of one server."""

    def __init__(
        self,
        project: _Project,
        client: ApiClient | None,
        target: tuple[str, str],
        dialog: Dialog,
        left_volumes: Collection[str] | None,
    ) -> None:
        self._client, (self._environment, self._branch) = client, target
        self._dialog, self._left_volumes = dialog, left_volumes
        self._examples: set[str] = set()  # files with variables that count as empty
        dotenv = Path(project.files[0]).with_name(".env")
        self._variables = without_exported(os.environ, dotenv) if self._environment else os.environ
        self._kept: Collection[str] = ()  # files with variables of which the server has a record
        name = read_name(project.text)
        self._name = name or deployment_name(find_project_name(project.files, self._read, self._variables))
        self.deployed = Deployed() if client is None else read_deployed(client, self._name, *target)
        if self.deployed.view.is_deleted and not _is_same_project(project, self.deployed.origins):
            view = msgspec.structs.replace(self.deployed.view, spec="", origins=None)
            self.deployed = Deployed(view, keeps_origins=True)
        self._outside = OutsideFiles(project.folder, client, self._environment, self.deployed, dialog)
        self._may_copy = cache(self._outside.may_copy)

    def convert(self, project: _Project, more_hosts: Sequence[str], *, copies_files: bool) -> Source:
        folder, compose, origins = project.folder, project.compose, self.deployed.origins or Origins()
        kept = [name for name in origins.files if name not in origins.tracked]
        self._kept = {os.path.normpath(folder / name) for name in kept}
        self._find_examples(folder, origins)
        missing = self._find_missing(project, origins)
        hosts = {entry.rpartition("=")[2]: entry for entry in compose.hosts}
        for entry in more_hosts:
            host = entry.rpartition("=")[2]
            hosts[host] = entry if "=" in entry else hosts.get(host, entry)
        convert_files = partial(convert, project.files, hosts=(*hosts.values(),), folder=str(folder))
        direct = self._describe_target(project, copies_files=copies_files)
        header = write_plain({"version": "v1", "deployment": self._name})
        short = Source(
            project.path,
            "",
            project.made_from,
            environment=self._environment,
            branch=self._branch,
            deployed=self.deployed,
            compose_files=project.files,
        )
        parse = cache(partial(short.parse_text, project.text or header + write_compose(compose)))
        if not read_services(project.text):  # they could hide a mistake for which the conversion removes a field
            direct = msgspec.structs.replace(direct, is_valid=lambda text: not parse(text).errors)
        run = partial(convert_files, Disk(self._read, list_names), self._variables, direct=direct)
        converted = run(moves_passwords=True)
        may_keep_hosts = project.made_from is not None and not hosts
        if may_keep_hosts and (running := tuple(list_compose_hosts(self.deployed, parse(converted.text).deployment))):
            run = partial(run, hosts=running)
            converted = run(moves_passwords=True)
        if removed := choose_removed(converted.values, self.deployed, folder, self._dialog, short.name_own_file):
            run = partial(run, direct=msgspec.structs.replace(direct, origins=without_values(origins, removed)))
            converted = run(moves_passwords=True)
        converted = _with_secret_files(converted, partial(read_values, read=self._read, direct=direct))
        for name in map(os.path.normpath, compose.requires):  # also one that the compose files no longer read
            converted.values.origins.files.setdefault(name, {})
        own, remarks = project.text, list[str]()
        if project.made_from is not None:
            requires = tuple(os.path.relpath(one, folder) for one in converted.needs.env_files)
            section = write_compose(Compose(files=compose.files, hosts=converted.hosts, requires=requires))
            own = header + section
            if self._client is not None and not self._environment:
                parse_with = partial(_parse_with, short, own, converted.text)
                volumes = keep_own_volumes(self._client, self.deployed, parse_with, self._left_volumes)
                remarks += volumes.remarks
                if volumes.section:
                    own += volumes.section
                    parse = cache(partial(short.parse_text, own))
            remarks += self._check_images(project.made_from, converted.needs, parse(converted.text))
        elif tuple(hosts.values()) != compose.hosts:
            own = replace_compose(own, msgspec.structs.replace(compose, hosts=converted.hosts), project.path)
        short = msgspec.structs.replace(short, own_text=own, files={project.path: own} if own != project.text else {})

        def complete(result: Converted) -> Source:
            return _complete(short, result, parse(result.text), self.deployed, self._outside)

        source, dotenv = complete(converted), Path(project.files[0]).with_name(".env")
        withheld = self._outside.find_withheld(source)
        if (name := os.path.relpath(dotenv, folder)) in missing:
            refuse_new_variables(converted.values, self.deployed, source.name_own_file(name))
        if copies_files:
            _refuse_database_urls(source)
        texts = require_own_files(converted.needs, folder, self._environment) if self._environment else ()
        if self._environment == PREVIEW and (texts := [*texts, *map(read_values_text, self._kept)]) and any(texts):
            of_production = msgspec.structs.replace(
                direct,
                secret_owner=self._name.lower(),
                origins=None,
                git=Git(partial(is_tracked, folder)),
                stores_tokens=True,
                is_valid=lambda _: True,
            )
            disk = Disk(read_if_exists, list_names)
            production = convert_files(disk, os.environ, moves_passwords=True, direct=of_production)
            refuse_production_passwords(source, _with_secret_files(production, read_if_exists).secrets, texts)
        elif self._environment:
            remarks += describe_copied_passwords(source, converted.needs)
        is_unrecorded = name not in origins.files and bool(self.deployed.view.spec)
        expects_dotenv = is_unrecorded and (dotenv.exists() or is_ignored(folder, str(dotenv)))
        return msgspec.structs.replace(
            source,
            doubtful=find_doubtful(source, converted.values, self.deployed, expects_dotenv=expects_dotenv),
            remarks=(*source.remarks, *remarks),
            withheld=withheld,
            with_passwords=lambda: complete(run()),
        )

    def _check_images(self, file: Path, needs: Needs, parsed: Parsed) -> Iterator[str]:
        """Yield a warning for each new service without `image` and `build`. Raises SpecError if it could not start."""
        fix = f"if {file.name} changes another file, name both: COMPOSE_FILE=compose.yaml:{file.name} zlayer ship"
        for name in sorted(set(needs.without_image) - self.deployed.services.keys()):
            what, image = f"the service {name} has neither an image nor a build", parsed.require().services[name].image
            if self._client is not None and not has_image(self._client, image.name):
                raise SpecError(what, where=str(file), fix=fix)
            yield f"warning: {what}, so it runs {image.name}. Try: {fix}"

    def _read(self, path: str) -> bytes | None:
        """Return the environment's own file. If it lacks one that the server keeps, production's does not count."""
        if path in self._examples:
            return b""
        own = find_own_file(path, self._environment)
        return None if self._environment and own == path and path in self._kept else read_if_exists(own)

    def _find_examples(self, folder: Path, origins: Origins) -> None:
        """Note the copied examples in the place of files with real secrets."""
        given = {os.path.normpath(folder / key.rpartition(":")[0]) for key in origins.givers}
        for path in sorted(given.intersection(self._kept) - self._examples):
            own = Path(find_own_file(path, self._environment))
            if self._read(path) and (example := find_example(own)) and not is_tracked(folder, str(own)):
                self._examples.add(path)
                self._dialog.say(
                    f"warning: {own.name} equals {example}, so it counts as empty. To use it, add a comment"
                )

    def _find_missing(self, project: _Project, origins: Origins) -> list[str]:
        """Return the required files that only the server has. Raises NotFoundError for any other missing file."""
        for name in project.compose.files[1:]:
            if self._read(str(project.folder / name)) is None and project.made_from is None:
                fix = f"add it to git, or remove it from `compose` in {project.path.name}"
                raise NotFoundError(f"the file {project.folder / name} does not exist", fix=fix)
        required = map(os.path.normpath, project.compose.requires)
        missing = [name for name in required if self._read(os.path.normpath(project.folder / name)) is None]
        if unknown := [name for name in missing if name not in origins.files]:
            why = f"{project.path.name} requires it: without its variables, passwords would be empty"
            if self.deployed.keeps_origins and not self.deployed.view.spec:
                why += ". The server keeps no values: the deployment is new, or was removed with a secret"
            raise NotFoundError(
                f"there is no file {project.folder / unknown[0]}{self._environment and '.'}{self._environment}",
                why=why,
                fix="copy it here, or deploy once from a machine that has it: the server then keeps its values",
            )
        return missing

    def _describe_target(self, project: _Project, *, copies_files: bool) -> Direct:
        # All previews share the names of their secrets, and get no file that an earlier release has copied
        running = Deployed() if self._environment == PREVIEW else self.deployed
        return Direct(
            deployment=self._name,
            secret_owner=environment_deployment(self._name, self._environment).lower(),
            is_remote=self._client is not None and self._client.is_remote,
            copies_files=copies_files,
            jobs=list_jobs(project.text),
            running_env={name: service.get("env") or {} for name, service in running.services.items()},
            running_files={name: service.get("files") or () for name, service in running.services.items()},
            running_volumes={(name, volume["target"]) for name, volume in running.mounts if "name" in volume},
            running_mounts={(name, volume["target"]) for name, volume in running.mounts},
            exposed_ports=partial(read_exposed_ports, self._client),
            entrypoint_of=partial(read_entrypoint, self._client, running),
            may_copy=self._may_copy,
            check_values=self._outside.check_values,
            origins=self.deployed.origins,
            stored=self.deployed.view.variables,
            limits_restarts=self._client is None or self.deployed.keeps_origins,
            stores_tokens=running.view.may_store_secrets,
            git=Git(
                cache(lambda path: is_tracked(project.folder, find_own_file(path, self._environment))),
                partial(is_ignored, project.folder),
            ),
        )


def _find_project(file: Path, text: str, *, is_deployed: bool) -> _Project | None:
    """Return the deployment file that names a compose file: beside it, or at the top of its repository."""
    if not is_compose(text):
        compose = read_compose(text, str(file))
        return None if compose is None else _Project(file, text, compose)
    for path in (file.parent / FILE, find_root(file.parent) / FILE):
        own = read_text(path) if path.exists() else ""
        compose = read_compose(own, str(path))
        if compose is not None and file.resolve() in ((path.parent / name).resolve() for name in compose.files):
            return _Project(path, own, compose)
    if is_deployed:  # the deploy would drop what that file says
        check_is_new(file)
    return _Project(file.parent / FILE, "", Compose(files=_find_files(file)), file)


def _find_files(file: Path) -> tuple[str, ...]:
    """Return the files that docker compose reads together with this one."""
    folder = file.absolute().parent
    usual = usual_files([path.name for path in folder.iterdir()])
    named = tuple(map(os.path.normpath, named_files(str(folder), read_if_exists, os.environ)))
    return named if file.name in named[:1] else usual if file.name in usual[:1] else (file.name,)


def _choose_override(project: _Project, dialog: Dialog) -> _Project:
    """Ask whether an override file that git ignores is production's or a developer's: either guess can expose the app.
    Raises InvalidError without a terminal."""
    files, folder = project.compose.files, project.folder
    if len(files) != 2 or named_files(str(folder), read_if_exists, os.environ) or not is_ignored(folder, files[1]):
        return project
    if not dialog.has_terminal:  # --yes does not choose
        raise InvalidError(
            f"{files[1]} may have the settings of production, or of a developer",
            where=str(folder),
            why="docker compose reads it, but git ignores it",
            fix=f"to deploy it: COMPOSE_FILE={':'.join(files)} zlayer ship; to leave it out: "
            f"COMPOSE_FILE={files[0]} zlayer ship. {FILE} keeps your choice",
        )
    is_merged = click.confirm(f"git ignores {files[1]}. Does it have production's settings?", default=None, err=True)
    return project if is_merged else project._replace(compose=Compose(files=files[:1]))


def _move_to_root(project: _Project) -> _Project:
    """Return a new project with its deployment file at the top of the repository, if that place is free."""
    root = find_root(project.folder)
    if project.made_from is None or root == project.folder.resolve() or (root / FILE).exists():
        return project
    files = tuple(os.path.relpath(project.folder.resolve() / name, root) for name in project.compose.files)
    return project._replace(path=Path(os.path.relpath(root / FILE)), compose=Compose(files=files))


def _mounts_files_above(source: Source, root: Path) -> bool:
    """Return whether the project mounts files of the repository that are not sent from its own folder."""
    names = (volume.source or "" for service in source.parse().services.values() for volume in service.volumes)
    paths = ((source.folder / name).resolve() for name in names if name.startswith(".."))
    return any(path.is_relative_to(root) and list_names(str(path)) for path in paths)


def _is_same_project(project: _Project, origins: Origins | None) -> bool:
    """A compose file without a deployment file may have a deployment's name only by that of its folder."""
    return origins is not None and (
        project.made_from is None or bool({*origins.project} & {*name_project(project.folder)})
    )


def _parse_with(source: Source, text: str, converted: str, section: str) -> Deployment | None:
    return source.parse_text(text + section, converted).deployment


def _complete(
    source: Source, converted: Converted, parsed: Parsed, deployed: Deployed, outside: OutsideFiles
) -> Source:
    """Return the source with the merged text. Raises InvalidError, such as SpecInvalidError with the user's lines."""
    if source.made_from is not None and source.environment:
        fix = f"ship it once without --env, --from and --preview; then add `environments` to {FILE}"
        raise InvalidError(f"{source.made_from} has no environments", fix=fix)
    services = parsed.require().services.values()
    used = {name for service in services for name in service.secret_places}
    trimmed = _find_quoted_passwords(services) & converted.needs.secret_files.keys()
    secrets = {
        name: one.rstrip("\n") if name in trimmed else one for name, one in converted.secrets.items() if name in used
    }
    refuse_placeholders([parsed.merged, *secrets.values(), *map(str, converted.remarks)], deployed)
    remarks, old = _list_remarks(source, converted, services), (deployed.origins or Origins()).remarks
    first = os.path.relpath(source.compose_files[0], source.folder)
    records_mounts = deployed.view.edition >= INTRODUCED_IN["Origins.own_mounts"]
    origins = msgspec.structs.replace(
        converted.values.origins,
        own_mounts=list_own_mounts(source.own_text, converted.text, services) if records_mounts else None,
        compose_file=first,
        own_files=tuple(outside.production.own),
        consents=outside.consents,
        remarks=tuple(dict.fromkeys((*remarks, *(one for one in old if one == _OVERRIDE_KEY)))),
    )
    unread = (path for name, path in converted.needs.secret_files.items() if name in used - secrets.keys())
    kept = (*converted.needs.kept, *(unread if deployed.view.spec else ()))
    return msgspec.structs.replace(
        source,
        text=parsed.merged,
        merged=parsed,
        remarks=tuple(text for key, text in remarks.items() if key not in old),
        needs=msgspec.structs.replace(
            converted.needs, kept=tuple(one.removeprefix(f"{source.folder}/") for one in kept)
        ),
        values=msgspec.structs.replace(converted.values, origins=origins),
        secrets=secrets,
    )


def _list_remarks(source: Source, converted: Converted, services: Collection[Service]) -> dict[str, str]:
    """Return the remarks by a key that stays the same when lines move."""
    remarks = {}
    for remark in converted.remarks:
        text = str(remark).removeprefix(f"{source.folder}/")
        for pattern, wording in _WORDING:
            text = re.sub(pattern, wording, text)
        if source.made_from is not None or "COMPOSE_PROFILES=" not in text:
            remarks[_OVERRIDE_KEY if _NOT_READ in text else short_hash(remark.place, remark.text)] = text
    first, *others = (Path(name).name for name in source.compose_files)
    texts = [_OVERRIDE.format(name, first) for name in others if source.made_from is not None]
    ports = [
        f"{endpoint.listen} ({service.name})"
        for service in services
        for endpoint in service.endpoints
        if endpoint.expose == "public" and endpoint.listen and not endpoint.hosts and not endpoint.listen_address
    ]  # on a laptop, they are often meant for the developer
    if ports and not source.environment:
        texts.append(f"these ports of the server become public: {', '.join(ports)}")
    texts += describe_visible_secrets(services)
    return remarks | {short_hash(text): text for text in texts}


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


def warn_if_stale(file: Path, dialog: Dialog = ASKING) -> None:
    """Warn if the compose project beside a zlayer.yaml without `compose` has changed since that was written."""
    folder = file.parent
    names = usual_files([path.name for path in folder.iterdir()]) if file.name == FILE else ()
    if not names:
        return
    written_at = file.stat().st_mtime + 1  # a checkout writes all files at about the same time
    paths = (folder / name for name in (*names, ".env"))
    if newer := [path.name for path in paths if path.is_file() and path.stat().st_mtime > written_at]:
        fix = f"write `compose: [{names[0]}]` there, and keep of its services only what compose cannot say"
        dialog.say(f"warning: {newer[0]} has changed, but {FILE} does not read it. Try: {fix}")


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
