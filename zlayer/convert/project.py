"""Reads a compose project: merges its files with those of `include` and `extends`, and removes services of other
profiles."""

import contextlib
import posixpath
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence

import msgspec

from zlayer.config import SpecLimits
from zlayer.convert.compose_tree import Item, Value, read_tree
from zlayer.convert.dotenv import Substitution, read_env_file
from zlayer.convert.merge import merge, normalize
from zlayer.convert.remarks import Remark
from zlayer.convert.value_sources import Git, ValueSources
from zlayer.convert.variables import Variables
from zlayer.errors import SpecError
from zlayer.model.origins import Origins
from zlayer.spec import read_located

Reader = Callable[[str], bytes | None]  # returns a file's bytes by its absolute path, or None if it does not exist

_UTF16 = (b"\xff\xfe", b"\xfe\xff")  # byte order marks, which PowerShell's `>` writes
_FILES = ("compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml")
_OVERRIDES = tuple(f"{stem}.override.{end}" for stem in ("compose", "docker-compose") for end in ("yml", "yaml"))
_MAX_DEPTH = 16  # maximum nesting of `include` and `extends`
_MAX_FILES = 100
_MAX_BYTES = 4 << 20  # of a compose file
_MAX_SERVICES = 500


class Direct(msgspec.Struct, frozen=True, kw_only=True):
    """How a project is deployed that is converted again each time. Its mounted files are sent, and not copied."""

    deployment: str = ""  # empty: named after the project
    secret_owner: str = ""  # the deployment that gets the secrets, if that is an environment
    is_remote: bool = False  # the node is another machine
    copies_files: bool = False  # as `zlayer convert` does: nodes of earlier releases cannot receive files
    jobs: Collection[str] = ()  # the services that the deployment file makes jobs or crons
    running_env: Mapping[str, Mapping[str, str]] = {}  # `env` of the deployed services
    running_volumes: Collection[tuple[str, str]] = ()  # service and target of their named volumes
    running_mounts: Collection[tuple[str, str]] = ()  # the same of all their mounts
    exposed_ports: Callable[[str], Sequence[int]] = lambda _: ()  # returns those of an image
    entrypoint_of: Callable[[str], Sequence[str]] = lambda _: ()  # returns that of an image; empty: none, or unknown
    running_files: Mapping[str, Sequence[Mapping[str, str]]] = {}  # `files` of the deployed services
    # Returns whether the content of a path may be copied into the file. It is told whether an earlier copy is deployed
    may_copy: Callable[[str, bool], bool] = lambda _path, _is_deployed: True
    check_values: Callable[[str], None] = lambda _: None  # raises if a file's variables or secret must not be sent
    origins: Origins | None = None  # of the running revision
    stored: Mapping[str, Sequence[str]] = {}  # see `OriginsView.variables`
    git: Git = Git()
    limits_restarts: bool = True  # False: the server has a release before 0.4.0
    stores_tokens: bool = False  # False: a value that only looks like a key becomes no new secret
    is_valid: Callable[[str], bool] = lambda _: False  # True: the caller has parsed this result, and found no mistake


class Project(msgspec.Struct, frozen=True):
    """The merged project. `folders`: the folder at which relative paths start, by file."""

    name: str
    services: dict[str, Item]
    volumes: dict[str, Item]
    secrets: dict[str, Item]
    configs: dict[str, Item]
    networks: dict[str, Item]
    folders: dict[str, str]
    variables: Variables
    remarks: tuple[Remark, ...]
    sources: ValueSources
    folder: str = "/"  # the folder of the deployment file, at which its relative paths start
    has_dotenv: bool = False
    direct: Direct | None = None  # None: the result is a file that replaces the compose files
    settings: dict[str, Item] = {}  # the keys `name` and `include`
    included_values: dict[str, str] = {}  # the variables that only included projects have

    def path(self, text: str, item: Item) -> str:
        """Return the absolute path for a path in the file of `item`. `~` is the user's home folder."""
        return posixpath.normpath(posixpath.join(self.folders.get(item.source, "/"), self.at_home(text)))

    def at_home(self, text: str) -> str:
        """Return the path with `~` replaced by the home folder."""
        home = self.variables.get("HOME")
        return home + text[1:] if home and (text == "~" or text.startswith("~/")) else text


def read_values(path: str, read: Reader, direct: Direct | None) -> bytes | None:
    """Return a file with variables or a secret. Raises what `Direct.check_values` does."""
    raw = read(path)
    if raw and direct is not None:
        direct.check_values(path)
    return raw


def usual_files(names: Collection[str]) -> tuple[str, ...]:
    """Return the files that docker compose reads by default (compose-go, DefaultFileNames). `names`: the files of the
    folder."""
    found = next((name for name in _FILES if name in names), "")
    over = next((name for name in _OVERRIDES if name in names), "")
    return tuple(name for name in (found, over) if name) if found else ()


def named_files(folder: str, read: Reader, environment: Mapping[str, str]) -> tuple[str, ...]:
    """Return the files in COMPOSE_FILE, which may be set in the environment or in `.env`."""
    values = _read_own_values(folder, read, environment)
    separator = values.get("COMPOSE_PATH_SEPARATOR") or ":"
    return tuple(name for name in values.get("COMPOSE_FILE", "").split(separator) if name)


def find_project_name(files: Sequence[str], read: Reader, environment: Mapping[str, str]) -> str:
    """Return the project's name, also if a required variable has no value yet. Raises SpecInvalidError, SpecError."""
    folder, name = posixpath.dirname(files[0]), ""
    variables = Variables(_read_own_values(folder, read, environment))
    for file in files:
        text = _text(read(file) or b"", file)
        top = read_located(text, source=file, limits=SpecLimits()).value if len(text) <= _MAX_BYTES else None
        if isinstance(top, dict) and "name" in top:
            name = variables.fill(str(top["name"].value or "")).text or name
        elif isinstance(top, dict) and "include" in top:
            with contextlib.suppress(SpecError):
                return read_project(tuple(files), read, environment, frozenset("*")).name
    return variables.get("COMPOSE_PROJECT_NAME") or name or posixpath.basename(folder)


def _read_own_values(folder: str, read: Reader, environment: Mapping[str, str]) -> dict[str, str]:
    dotenv = read_env_file(_text(read(posixpath.join(folder, ".env")) or b"", ".env"), Variables(environment), ".env")
    return {**{name: value for name, value in dotenv.items() if value is not None}, **environment}


def read_project(
    files: tuple[str, ...],
    read: Reader,
    environment: Mapping[str, str],
    profiles: frozenset[str],
    target: str = "",
    is_named: Callable[[str], bool] = lambda _: False,
    direct: Direct | None = None,
) -> Project:
    """Read compose files, given by absolute paths. `target`: the folder of the deployment file. `is_named`: whether a
    service counts whatever its profiles are, as with `docker compose run`. Raises SpecInvalidError and SpecError."""
    folder = posixpath.dirname(files[0])
    known = direct or Direct()
    sources = ValueSources(target or folder, known.origins or Origins(), known.git)
    raw = read_values(posixpath.join(folder, ".env"), read, direct)
    replaced: list[Substitution] = []
    text = None if raw is None else _text(raw, ".env")
    variables = sources.read_variables(posixpath.join(folder, ".env"), text, environment, replaced.append)
    variables.stored = known.stored
    loader = _Loader(read, direct, sources)
    whole = Item({}, files[0])
    for file in files:
        whole = merge(whole, loader.load(file, folder, variables))
    for empty in whole.map["services"].map.values() if "services" in whole.map else ():
        if not empty.map:
            where = f"{empty.source}:{empty.line}"
            raise SpecError("a service has no keys", where=where, fix="correct the indentation")
    named = whole.map["name"].text if "name" in whole.map else ""
    name = variables.get("COMPOSE_PROJECT_NAME") or named or posixpath.basename(folder)
    asked = frozenset(one.strip() for one in (variables.get("COMPOSE_PROFILES") or "").split(","))
    services, remarks = _select_services(whole, profiles or asked, is_named)
    services = {name: _with_volumes_from(service, services) for name, service in services.items()}
    if len(services) > _MAX_SERVICES:
        what = f"the project has {len(services)} services, at most {_MAX_SERVICES} are allowed"
        raise SpecError(what, where=files[0], fix="split it into several projects")
    if not services:
        fix = "select a profile with --profile" if remarks else "pass the path of the compose file"
        raise SpecError("there is no service to convert", where=files[0], fix=fix)
    parts = {
        key: whole.map[key].map if key in whole.map else {} for key in ("volumes", "secrets", "configs", "networks")
    }
    return Project(
        name=name,
        services=services,
        **parts,
        folders=loader.folders,
        variables=variables,
        sources=sources,
        remarks=(*remarks, *_find_override(files, read), *unset_remarks(posixpath.join(folder, ".env"), replaced)),
        folder=target or folder,
        has_dotenv=raw is not None,
        direct=direct,
        settings={key: whole.map[key] for key in ("name", "include") if key in whole.map},
        included_values=loader.included_values,
    )


def unset_remarks(file: str, replaced: list[Substitution]) -> list[Remark]:
    """Return a remark for each value of a file with variables of which a part is missing. Compose also warns."""
    return [Remark(file, one.line, "", one.advice) for one in replaced if one.has_unset_variable]


class _Loader:
    """Reads compose files with the files that they include and extend."""

    def __init__(self, read: Reader, direct: Direct | None, sources: ValueSources) -> None:
        self._sources = sources
        self._direct = direct
        self._read = read
        self.folders: dict[str, str] = {}
        self.included_values: dict[str, str] = {}

    def load(self, file: str, folder: str, variables: Variables, depth: int = 0) -> Item:
        """Return a file's tree, merged with its includes and extended services."""
        tree = self._tree(file, folder, variables, depth)
        whole = Item({}, file)
        for included in tree.map["include"].items if "include" in tree.map else ():
            whole = merge(whole, self._include(included, folder, variables, depth))
        services = tree.map.get("services", Item({}, file))
        known = {name: normalize(service) for name, service in services.map.items()}
        extended = {name: self._extend(service, known, file, variables, depth) for name, service in known.items()}
        return merge(whole, Item({**tree.map, "services": Item(extended, file, services.line)}, file))

    def _include(self, included: Item, folder: str, variables: Variables, depth: int) -> Item:
        """Return another project's files as one, read with its own folder and variables (compose-spec, include)."""
        paths = included.map["path"].items if "path" in included.map else [included]
        files = [posixpath.normpath(posixpath.join(folder, path.text)) for path in paths]
        if not files:
            raise SpecError("an include without a file", where=f"{included.source}:{included.line}", fix="write `path`")
        below = posixpath.dirname(files[0])
        if "project_directory" in included.map:
            below = posixpath.normpath(posixpath.join(folder, included.map["project_directory"].text))
        named = included.map["env_file"].items if "env_file" in included.map else []
        for name in [posixpath.join(folder, one.text) for one in named] or [posixpath.join(below, ".env")]:
            raw = read_values(name, self._read, self._direct)
            found = self._sources.read_file(name, None if raw is None else _text(raw, name), variables) or {}
            values = {key: value for key, value in found.items() if value is not None}
            variables = variables.overriding(values)
            self.included_values = values | self.included_values
        whole = Item({}, files[0])
        for file in files:
            whole = merge(whole, self.load(file, below, variables, depth + 1))
        return whole

    def _extend(self, service: Item, known: dict[str, Item], file: str, variables: Variables, depth: int) -> Item:
        """Return the service, merged with the one that it extends."""
        extends = service.map.get("extends")
        if extends is None:
            return service
        name = extends.map["service"].text if "service" in extends.map else extends.text
        path = file
        if "file" in extends.map:
            path = posixpath.normpath(posixpath.join(self.folders[file], extends.map["file"].text))
            found = self._tree(path, posixpath.dirname(path), variables, depth + 1).map.get("services", Item({}))
            known = {key: normalize(one) for key, one in found.map.items()}
        if name not in known or depth >= _MAX_DEPTH:
            why = "they extend each other" if name in known else f"{path} has no service {name}"
            raise SpecError(
                "a service cannot be extended", where=f"{file}:{extends.line}", why=why, fix="correct extends"
            )
        base = self._extend(known[name], known, path, variables, depth + 1)
        own = {key: value for key, value in service.map.items() if key != "extends"}
        return merge(base, msgspec.structs.replace(service, value=own))

    def _tree(self, file: str, folder: str, variables: Variables, depth: int) -> Item:
        raw = self._read(file)
        if raw is None:
            raise SpecError(f"the file {file} does not exist", fix="correct its name")
        if len(raw) > _MAX_BYTES:
            raise SpecError(f"{file} has more than {_MAX_BYTES >> 20} MiB", fix="move large texts into mounted files")
        if depth >= _MAX_DEPTH or len(self.folders) >= _MAX_FILES:
            raise SpecError("too many included files", where=file, fix="look for a file that includes itself")
        self.folders[file] = folder
        tree = read_tree(_text(raw, file), file, variables, SpecLimits())
        services = tree.map.get("services")
        if tree.value is not None and not isinstance(tree.value, dict):
            raise SpecError(f"{file} is not a compose file", why="it is not a map", fix="pass a file with services")
        if services is None and any(one.map.keys() & {"image", "build"} for one in tree.map.values()):
            fix = "write `services:` in the first line, and indent the rest"
            raise SpecError(f"{file} has the format of compose version 1", why="it has no services", fix=fix)
        odd = [one for one in services.map.values() if not isinstance(one.value, dict | None)] if services else []
        if odd:
            empty = odd[0]
            raise SpecError("a service has no keys", where=f"{file}:{empty.line}", fix="correct the indentation")
        return tree


def _find_override(files: tuple[str, ...], read: Reader) -> Iterator[Remark]:
    """Yield a remark if there is an override file, which docker compose reads by default."""
    folder, first = posixpath.split(files[0])
    names = _OVERRIDES if len(files) == 1 and first in _FILES else ()
    if name := next((name for name in names if read(posixpath.join(folder, name)) is not None), ""):
        text = f"{name} was left out, but docker compose reads it, too: pass both files, {first} first"
        yield Remark(files[0], 1, "", text)


def _select_services(
    whole: Item, profiles: frozenset[str], is_named: Callable[[str], bool]
) -> tuple[dict[str, Item], list[Remark]]:
    """Return the services that compose would start, and remarks about the others."""
    services, remarks = dict[str, Item](), list[Remark]()
    for name, service in whole.map["services"].map.items():
        if "provider" in service.map:
            provider = service.map["provider"]
            text = "left out: a provider of compose runs it outside of containers; write its address in `env`"
            remarks.append(Remark(provider.source, provider.line, f"services.{name}.provider", text))
            continue
        own = service.map.get("profiles")
        names = [item.text for item in own.items] if own else []
        if own is None or not names or "*" in profiles or profiles & {*names} or is_named(name):
            services[name] = service
        else:
            text = f"left out, because its profile is not selected: add --profile {names[0]}"
            remarks.append(Remark(own.source, own.line, f"services.{name}", text))
    return services, remarks


def _with_volumes_from(service: Item, services: Mapping[str, Item]) -> Item:
    """Return the service with the volumes of the services that `volumes_from` names: `NAME` or `NAME:ro`."""
    named = service.map.get("volumes_from", Item([])).items
    found = [(item, *item.text.removeprefix("container:").partition(":")[::2]) for item in named]
    if not found or any(name not in services for _, name, _ in found):
        return service
    volumes = list(service.map.get("volumes", Item([])).items)
    for item, name, mode in found:
        for one in services[name].map.get("volumes", Item([])).items:
            text = f"{one.text}:ro" if one.text and mode == "ro" and not one.text.endswith(":ro") else one.text
            value: Value = {**one.map, "read_only": Item(value=True)} if one.map and mode == "ro" else one.map or text
            volumes.append(msgspec.structs.replace(item, value=value))
    entries = {key: one for key, one in service.map.items() if key != "volumes_from"}
    return msgspec.structs.replace(service, value={**entries, "volumes": Item(volumes, service.source, service.line)})


def _text(raw: bytes, file: str) -> str:
    try:
        return raw.decode("utf-16" if raw.startswith(_UTF16) else "utf-8-sig")
    except UnicodeDecodeError as exc:
        raise SpecError(f"{file} is not UTF-8 text", why=str(exc), fix="save it as UTF-8 text") from None
