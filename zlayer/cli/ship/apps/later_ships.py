"""Later ships of an app whose Dockerfile zlayer wrote: names what has changed since, and edits no file."""

import posixpath
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from zlayer.cli.ship.apps.first_ship import add_secrets, make_missing_files
from zlayer.cli.ship.apps.folder import FIRST_WORDS, IGNORE_FILE, SETTINGS_FILE, AppFolder, escape
from zlayer.cli.ship.apps.former_files import warn_of_stale_cache, warn_of_unused_migrations
from zlayer.cli.ship.apps.kept_guesses import GUESSES, keeps_guesses
from zlayer.cli.ship.apps.new_needs import NewNeeds
from zlayer.cli.ship.deployed import read_deployed
from zlayer.cli.ship.deployment_file import FILE, Source
from zlayer.cli.ship.ignore_core import IgnoreRules
from zlayer.cli.ship.kinds import deployment
from zlayer.cli.ship.kinds.kind import Reading
from zlayer.cli.spec.files import read_if_exists
from zlayer.convert.apps.detect import detect_app
from zlayer.convert.apps.dockerfile_text import DOCKERFILE
from zlayer.convert.apps.languages import PAGES
from zlayer.convert.apps.plan import API
from zlayer.convert.apps.project import find
from zlayer.convert.apps.values import Values
from zlayer.convert.apps.variables import OWN_ADDRESS, is_remote_database, name_secret
from zlayer.errors import InvalidError, SpecError
from zlayer.model.deployment import Deployment
from zlayer.spec.flow import to_flow_style

_PLAIN_VARIABLE = re.compile(r"\w+=([\w.-]+|http://[\w.:/-]+)")
_OF_EARLIER_RELEASE = re.compile(rf"{FIRST_WORDS}0\.[56]\.")
_CHANGES = {
    "lock": f"the project has other lock files than {DOCKERFILE} expects. Try: delete {DOCKERFILE}",
    "versions": f"the project names other versions than {DOCKERFILE} was written for. Try: delete {DOCKERFILE}",
    "Procfile": f"Procfile has changed, which has no effect. Try: edit the commands in {FILE}, and delete {DOCKERFILE}",
}


class _Build(NamedTuple):
    """A written Dockerfile. `folder`: of its app; `context`: that of its build; both below the project's."""

    folder: str
    context: str
    args: dict[str, dict[str, str]]  # by service, without the jobs of `release`


def read_written_app(reading: Reading, markers: Sequence[str]) -> Source | None:
    """Return the deployment file with remarks; None: no Dockerfile is zlayer's. Raises ZlayerError."""
    source = deployment.read(reading)
    spec = source.parsed.deployment
    builds = [build for build in _list_builds(spec) if _is_written(source.folder / build.folder)] if spec else []
    if spec is None or not builds:
        return None
    root, remarks, files = AppFolder(source.folder), list[str](), dict[Path, str]()
    guesses = GUESSES
    for build in builds:
        written = _rewrite_missing(root, build, spec, reading, markers)
        paths = (root.path / build.folder / name for name in (DOCKERFILE, IGNORE_FILE))
        text, ignored = (written.get(path) or root.project.read(str(path.relative_to(root.path))) for path in paths)
        remarks += [f"writing   {path.relative_to(root.path)} again" for path in written]
        context = root.open(build.context)
        warnings = [*_check_files(context, text, ignored), *_check_arguments(source, build, text)]
        warnings += [*warn_of_stale_cache(text), *warn_of_unused_migrations(context.project, source.text)]
        remarks += [f"warning: {f'in {build.folder}/: ' if build.folder else ''}{warning}" for warning in warnings]
        files |= written
        if _OF_EARLIER_RELEASE.search(text):
            guesses = 0
    servers = (build for build in builds if any(spec.services[name].static is None for name in build.args))
    main = next((build for build in builds if API in build.args), None) or next(servers, builds[0])
    try:
        local, env_files = root.read_variables(reading.environment, main.folder)
    except (SpecError, InvalidError) as exc:  # the deploy does not depend on that file
        local, env_files = {}, ""
        remarks.insert(0, f"warning: new variables were not searched: {exc}")
    needs = NewNeeds(reading, source, root.open(main.folder), local, env_files, main.args)
    if reading.client is None:
        return replace(source, remarks=(*remarks, *needs.describe(markers, None)), files=files, is_guessed=True)
    deployed = read_deployed(reading.client, spec.base or spec.name, reading.environment, reading.branch)
    source = replace(source, remarks=(*remarks, *needs.describe(markers, deployed)), files=files, is_guessed=True)
    if not keeps_guesses(deployed):  # such as after a failed first build, whose files have stayed
        source = replace(source, guesses=guesses)
    variables = _list_variables(spec, main) if deployed.keeps_origins else {}
    lacking = {
        name: one[3:] for name, one in variables.items() if one[:3] == "$S:" and one[3:] not in deployed.view.secrets
    }
    _check_inherited_secrets(source, main, lacking)
    # After a failed first build, or for a new line in the file. A stored value is never replaced by a laptop's
    names = [name for name in lacking if local.get(name) and lacking[name] == name_secret(spec.grantee, name)]
    remote = [name for name in names if is_remote_database(name, local[name])]
    names = [name for name in names if reading.dialog.can_ask or name not in remote]
    question = f"Store {', '.join(names)} from {env_files} on the server?"
    if remote:
        question = f"{', '.join(remote)} names an existing database. {question}"
    secrets = {lacking[name]: local[name] for name in names} if names and reading.dialog.agrees(question) else {}
    return add_secrets(replace(source, deployed=deployed), secrets)


def _list_builds(spec: Deployment) -> list[_Build]:
    builds: dict[str, _Build] = {}
    for name, service in spec.services.items():
        build = service.image.build
        if build is None or name.endswith("-release") or posixpath.basename(build.file or "") != DOCKERFILE:
            continue
        context = posixpath.normpath(build.context)
        if not context.startswith(("..", "/", "~")):
            context = "" if context == "." else context
            folder = posixpath.join(context, posixpath.dirname(build.file or "")).rstrip("/")
            builds.setdefault(folder, _Build(folder, context, {})).args[name] = build.args
    return [*builds.values()]


def _is_written(folder: Path) -> bool:
    dockerfile = read_if_exists(str(folder / DOCKERFILE))
    return folder.is_dir() and (dockerfile is None or FIRST_WORDS.encode() in dockerfile)


def _list_variables(spec: Deployment, build: _Build) -> dict[str, str]:
    return {name: value for service in build.args for name, value in spec.services[service].env.items()}


def _rewrite_missing(
    root: AppFolder, build: _Build, spec: Deployment, reading: Reading, markers: Sequence[str]
) -> dict[Path, str]:
    needed = [DOCKERFILE, IGNORE_FILE]
    if "=zlayer_settings" in root.project.read_start(posixpath.join(build.folder, DOCKERFILE)):
        needed.append(SETTINGS_FILE)
    if all((root.path / build.folder / name).exists() for name in needed):
        return {}
    if reading.client is not None:  # all environments share the file, so production decides
        root.project.keeps_guesses = keeps_guesses(read_deployed(reading.client, spec.base or spec.name, "", ""))
    if build.folder:
        project = root.project.within(build.folder, is_member=build.folder != build.context)
    else:
        project = root.project.without([other.folder for other in _list_builds(spec) if other.context])
    # The Dockerfile has the command of `web`, which must not become a worker's
    is_unguarded = all(spec.services[name].disposable is None for name in build.args)
    project.is_established = is_unguarded and not build.folder and (project.keeps_guesses or reading.client is None)
    project.keeps_guesses |= project.is_established
    if not (marker := next(iter(project.select(*markers, PAGES)), "")):
        return {}
    args = {name: value for own in build.args.values() for name, value in own.items()}
    variables, local = _list_variables(spec, build), {}
    with suppress(SpecError, InvalidError):
        local = root.read_variables(reading.environment, build.folder)[0]
    stored = [name_secret(spec.name, name) for name, value in variables.items() if "S:" in value]
    app = detect_app(project, marker, Values(spec.name, local, stored, lambda _: False, lambda _: False))
    plain = {
        name: one for name, one in variables.items() if _PLAIN_VARIABLE.fullmatch(f"{name}={one}") and name != "PORT"
    }
    stand_ins = {name: value for name, value in {**plain, **app.variables.stand_ins}.items() if name not in args}
    unset = tuple(name for name in app.variables.unset if name not in args)
    chosen = replace(app.variables, args=args, unset=unset, stand_ins=stand_ins)
    return make_missing_files(root, project, replace(app, variables=chosen), spec.base or spec.name)


def _check_files(folder: AppFolder, dockerfile: str, ignore_text: str) -> Iterator[str]:
    """Yield warnings. Raises InvalidError for a key or database that the image would get without the user's wish."""
    rules, listed = IgnoreRules(ignore_text), ignore_text.splitlines()
    if private := [name for name in map(escape, folder.list_private(rules)) if f"!{name}" not in listed]:
        raise InvalidError(
            f"the image would get private keys or local databases: {' '.join(private[:20])}",
            fix=f"add a line for each to {IGNORE_FILE}: `{private[0]}` leaves it out, and `!{private[0]}` sends it",
        )
    recorded = dict(re.findall(r"(\w+)=(\S+)", find(f"^{FIRST_WORDS}(.*)", dockerfile)))
    for key, value in folder.describe_inputs().items():
        if recorded.get(key, value) != value:
            yield f"{_CHANGES[key]}; or adapt it, and write {key}={value} in its first line"
    if copied := [name for name in folder.ignored if not rules.excludes(name)]:
        lines = " ".join(map(escape, copied[:20]))
        yield f"the image gets ignored files. Try: add a line for each to {IGNORE_FILE}: {lines}"


def _check_arguments(source: Source, build: _Build, dockerfile: str) -> Iterator[str]:
    spec = source.parse()
    builds = _list_builds(replace(source, environment="", branch="").parse()) if source.environment else []
    production = {service: args for one in builds for service, args in one.args.items()}
    hosts = {host for service in spec.services.values() for endpoint in service.endpoints for host in endpoint.hosts}
    for service, args in list(build.args.items())[:1]:
        for name, value in args.items():
            if not re.search(rf"(?m)^ARG .*\b{re.escape(name)}\b", dockerfile):
                yield f"the build does not get {name}. Try: add `ARG {name}` to {DOCKERFILE}, before the build's RUN"
            if "://" in value and production.get(service, {}).get(name) == value:
                line = to_flow_style(dict.fromkeys(build.args, {"image": {"build": {"args": {name: "URL"}}}}))  # noqa: RUF024
                yield f"{source.environment} inherits {name}={value}. Try, in its entry: services: {line}"
            elif OWN_ADDRESS.fullmatch(name) and hosts and "://" in value and not any(host in value for host in hosts):
                yield f"{name} is {value}, which is no host of the app. Try: correct it in {FILE}"


def _check_inherited_secrets(source: Source, build: _Build, lacking: Mapping[str, str]) -> None:
    """The server would refuse the file, too, but advise to grant production's keys to the environment."""
    spec = source.parse()
    inherited = [name for name in lacking if spec.base and lacking[name] == name_secret(spec.base, name)]
    if own := {name: f"$S:{name_secret(spec.grantee, name)}" for name in inherited}:
        services = {name: {"env": own} for name in build.args if spec.services[name].env}
        raise InvalidError(
            f"{source.environment} needs its own {', '.join(own)}",
            why="it does not get the secrets of production",
            fix=f"put the values into .env.{source.environment}, and write in its entry of `environments`: "
            f"services: {to_flow_style(services)}",
        )
