"""Later ships of an app whose Dockerfile zlayer wrote: names what has changed since, and edits no file."""

import re
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from msgspec.structs import replace

from zlayer.cli.ship.apps.first_ship import add_secrets, make_missing_files
from zlayer.cli.ship.apps.folder import FIRST_WORDS, IGNORE_FILE, SETTINGS_FILE, AppFolder, escape
from zlayer.cli.ship.apps.new_needs import NewNeeds
from zlayer.cli.ship.deployed import read_deployed
from zlayer.cli.ship.deployment_file import FILE, Source
from zlayer.cli.ship.ignore_core import IgnoreRules
from zlayer.cli.ship.kinds import deployment
from zlayer.cli.ship.kinds.kind import Reading
from zlayer.cli.spec.files import read_if_exists
from zlayer.convert.apps.detect import detect_app
from zlayer.convert.apps.dockerfile_text import DOCKERFILE
from zlayer.convert.apps.project import find
from zlayer.convert.apps.values import Values
from zlayer.convert.apps.variables import OWN_ADDRESS, is_remote_database, name_secret
from zlayer.errors import InvalidError, SpecError
from zlayer.model.deployment import Deployment
from zlayer.spec.flow import to_flow_style

_CHANGES = {
    "lock": f"the project has other lock files than {DOCKERFILE} expects. Try: delete {DOCKERFILE}",
    "versions": f"the project names other versions than {DOCKERFILE} was written for. Try: delete {DOCKERFILE}",
    "Procfile": f"Procfile has changed, which has no effect. Try: edit the commands in {FILE}, and delete {DOCKERFILE}",
}


def read_written_app(reading: Reading, markers: Sequence[str]) -> Source | None:
    """Return the deployment file with remarks; None: the Dockerfile is not zlayer's. Raises ZlayerError."""
    source = deployment.read(reading)
    spec, dockerfile = source.parsed.deployment, read_if_exists(str(source.folder / DOCKERFILE))
    if spec is None or not _list_own(spec) or (dockerfile is not None and FIRST_WORDS.encode() not in dockerfile):
        return None
    folder, remarks = AppFolder(source.folder), list[str]()
    try:
        local, env_files = folder.read_variables(reading.environment)
    except (SpecError, InvalidError) as exc:  # the deploy does not depend on that file
        local, env_files, remarks = {}, "", [f"warning: new variables were not searched: {exc}"]
    needed = [DOCKERFILE, IGNORE_FILE]
    if b"=zlayer_settings" in (dockerfile or b""):
        needed.append(SETTINGS_FILE)
    files = {} if all((folder.path / name).exists() for name in needed) else _rewrite(folder, spec, local, markers)
    text, ignored = (files.get(folder.path / name) or folder.project.read(name) for name in needed[:2])
    remarks += [f"writing   {path.name} again" for path in files]
    warnings = [*_check_files(folder, text, ignored), *_check_arguments(source, text)]
    remarks += [f"warning: {warning}" for warning in warnings]
    needs = NewNeeds(reading, source, folder, local, env_files)
    if reading.client is None:
        return replace(source, remarks=(*remarks, *needs.describe(markers, None)), files=files, is_guessed=True)
    deployed = read_deployed(reading.client, spec.base or spec.name, reading.environment, reading.branch)
    source = replace(source, remarks=(*remarks, *needs.describe(markers, deployed)), files=files, is_guessed=True)
    variables = _list_variables(spec) if deployed.keeps_origins else {}
    lacking = {
        name: one[3:] for name, one in variables.items() if one[:3] == "$S:" and one[3:] not in deployed.view.secrets
    }
    _check_inherited_secrets(source, lacking)
    # After a failed first build, or for a new line in the file. A stored value is never replaced by a laptop's
    names = [name for name in lacking if local.get(name) and lacking[name] == name_secret(spec.grantee, name)]
    remote = [name for name in names if is_remote_database(name, local[name])]
    names = [name for name in names if reading.dialog.can_ask or name not in remote]
    question = f"Store {', '.join(names)} from {env_files} on the server?"
    if remote:
        question = f"{', '.join(remote)} names an existing database. {question}"
    secrets = {lacking[name]: local[name] for name in names} if names and reading.dialog.agrees(question) else {}
    return add_secrets(replace(source, deployed=deployed), secrets)


def _list_own(spec: Deployment) -> dict[str, dict[str, str]]:
    """Return the build arguments of each service that the written Dockerfile builds, except the jobs of `release`."""
    builds = {name: one.image.build for name, one in spec.services.items() if not name.endswith("-release")}
    return {name: one.args for name, one in builds.items() if one and (one.context, one.file) == (".", DOCKERFILE)}


def _list_variables(spec: Deployment) -> dict[str, str]:
    return {name: value for service in _list_own(spec) for name, value in spec.services[service].env.items()}


def _rewrite(folder: AppFolder, spec: Deployment, local: Mapping[str, str], markers: Sequence[str]) -> dict[Path, str]:
    for marker in folder.project.select(*markers)[:1]:
        args = {name: value for own in _list_own(spec).values() for name, value in own.items()}
        variables = _list_variables(spec)
        stored = [name_secret(spec.name, name) for name, value in variables.items() if "S:" in value]
        app = detect_app(folder.project, marker, Values(spec.name, local, stored, lambda _: False, lambda _: False))
        plain = {
            name: one
            for name, one in variables.items()
            if re.fullmatch(r"\w+=[\w.-]+", f"{name}={one}") and name != "PORT"
        }
        stand_ins = {name: value for name, value in {**plain, **app.variables.stand_ins}.items() if name not in args}
        unset = tuple(name for name in app.variables.unset if name not in args)
        chosen = replace(app.variables, args=args, unset=unset, stand_ins=stand_ins)
        return make_missing_files(folder, replace(app, variables=chosen))
    return {}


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


def _check_arguments(source: Source, dockerfile: str) -> Iterator[str]:
    spec = source.parse()
    production = _list_own(replace(source, environment="", branch="").parse()) if source.environment else {}
    hosts = {host for service in spec.services.values() for endpoint in service.endpoints for host in endpoint.hosts}
    for service, args in list(_list_own(spec).items())[:1]:
        for name, value in args.items():
            if not re.search(rf"(?m)^ARG .*\b{re.escape(name)}\b", dockerfile):
                yield f"the build does not get {name}. Try: add `ARG {name}` to {DOCKERFILE}, before the build's RUN"
            if "://" in value and production.get(service, {}).get(name) == value:
                line = to_flow_style(dict.fromkeys(_list_own(spec), {"image": {"build": {"args": {name: "URL"}}}}))  # noqa: RUF024
                yield f"{source.environment} inherits {name}={value}. Try, in its entry: services: {line}"
            elif OWN_ADDRESS.fullmatch(name) and hosts and "://" in value and not any(host in value for host in hosts):
                yield f"{name} is {value}, which is no host of the app. Try: correct it in {FILE}"


def _check_inherited_secrets(source: Source, lacking: Mapping[str, str]) -> None:
    """The server would refuse the file, too, but advise to grant production's keys to the environment."""
    spec = source.parse()
    inherited = [name for name in lacking if spec.base and lacking[name] == name_secret(spec.base, name)]
    if own := {name: f"$S:{name_secret(spec.grantee, name)}" for name in inherited}:
        services = {name: {"env": own} for name in _list_own(spec) if spec.services[name].env}
        raise InvalidError(
            f"{source.environment} needs its own {', '.join(own)}",
            why="it does not get the secrets of production",
            fix=f"put the values into .env.{source.environment}, and write in its entry of `environments`: "
            f"services: {to_flow_style(services)}",
        )
