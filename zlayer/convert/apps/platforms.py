"""Reads what a project declares for Heroku, Render, Railway and Fly.io. The first declaration of a process counts."""

import re
import shlex
from collections.abc import Iterable
from typing import Any, Literal

import msgspec

from zlayer.convert.apps.data import add_database, add_volume, refer_to_database
from zlayer.convert.apps.project import OWN_HOST, OWN_URL, RELEASE, WEB, App, Project, check_plain, generate_secret
from zlayer.convert.apps.variables import declare_variable
from zlayer.convert.service_draft import service_name
from zlayer.errors import InvalidError

_Scalar = str | bool | int | float
_ADDONS = {"postgres": "postgres", "redis": "redis", "key-value": "redis", "jawsdb": "mysql", "cleardb": "mysql"}
_MAX_COMMAND_CHARS = 4000


class _Reference(msgspec.Struct, rename="camel"):
    name: str = ""
    type: str = ""
    property: str = ""
    env_var_key: str = ""


class _Variable(msgspec.Struct, rename="camel"):
    key: str = ""
    value: _Scalar | None = None
    generator: str = ""
    generate_value: bool = False
    from_database: _Reference | None = None
    from_service: _Reference | None = None


class _Heroku(msgspec.Struct):
    env: dict[str, _Variable | _Scalar] = {}
    addons: list[str | dict[str, Any]] = []
    scripts: dict[str, Any] = {}
    formation: Any = None
    buildpacks: Any = None


class _Service(msgspec.Struct, rename="camel"):
    """A service or group of variables of Render, or `deploy` of Railway."""

    name: str = ""
    type: Literal["web", "worker", "pserv", "cron", "redis", "keyvalue", "workflow"] = "web"
    root_dir: str = "."
    start_command: str = ""
    pre_deploy_command: str | list[str] = ""
    schedule: str = ""
    cron_schedule: str = ""
    static_publish_path: str = ""
    required_mount_path: str = ""
    env_vars: list[_Variable] = []
    disk: dict[str, _Scalar] = {}


class _Render(msgspec.Struct, rename="camel"):
    services: list[dict[str, Any]] = []
    databases: list[_Reference] = []
    env_var_groups: list[_Service] = []
    projects: "list[_Render]" = []
    environments: "list[_Render]" = []


class _Railway(msgspec.Struct):
    build: dict[str, Any] = {}
    deploy: dict[str, Any] = {}


class _Mount(msgspec.Struct):
    destination: str


class _Fly(msgspec.Struct):
    env: dict[str, _Scalar] = {}
    processes: dict[str, str] = {}
    deploy: dict[str, Any] = {}
    mounts: _Mount | list[_Mount] = []
    http_service: dict[str, Any] = {}
    build: Any = None
    statics: Any = None
    services: Any = None


def read_platforms(project: Project, app: App) -> None:
    """Add the declarations, and a warning for those without effect. Raises InvalidError, SpecInvalidError."""
    for number, line in enumerate(project.read("Procfile").split("\n"), 1):
        if match := re.fullmatch(r"([\w-]+)(?:\s*:|(?<=^web)\s)(.+)", line.strip()):
            _declare(app, match[1], match[2], "Procfile")
        elif line.strip() and not line.lstrip().startswith(("#", "//")):
            raise InvalidError("Procfile cannot be read", where=f"Procfile:{number}", fix="write NAME: COMMAND there")
    _read_heroku(project, app)
    _read_render(project, app)
    for file in project.select("railway.json", "railway.toml"):
        railway = project.decode(file, _Railway)
        service = _convert_service(app, railway.deploy, file)
        _add_service(project, app, "cron" if service.cron_schedule else WEB, service, file)
        _name_unused(app, file, railway.build.keys() - {"builder"})
    _read_fly(project, app)


def _declare(app: App, name: str, command: str, file: str) -> None:
    name = service_name(name)
    if len(command) > _MAX_COMMAND_CHARS:
        raise InvalidError(f"the command of {name} in {file} is too long", fix="move it into a script")
    if hidden := re.search(r"[\0\x1b\xa0]", command):
        raise InvalidError(f"the command of {name} in {file} has the character {hidden[0]!r}", fix="type it again")
    if command and app.processes.get(name, command.strip()) != command.strip():
        _name_unused(app, file, [f"the command of {name}, which {app.origins[name]} has already"])
    app.add_process(name, command, file)


def _name_unused(app: App, file: str, keys: Iterable[str]) -> None:
    if names := ", ".join(sorted(keys)):
        app.warnings.append(f"no effect in {file}: {names}")


def _add_variable(app: App, name: str, variable: _Variable | _Scalar, file: str) -> None:
    variable = variable if isinstance(variable, _Variable) else _Variable(value=variable)
    text = str(variable.value).lower() if isinstance(variable.value, bool) else str(variable.value)
    if not declare_variable(app, name, "" if variable.value is None else text, file):
        return
    other = variable.from_database or variable.from_service or _Reference()
    if variable.generator or variable.generate_value:
        app.env[name] = generate_secret(name)
    elif variable.from_database or other.type in ("redis", "keyvalue"):
        app.env[name] = refer_to_database(app, "postgres" if variable.from_database else "redis", other.property, file)
    elif other.env_var_key.startswith("RENDER_EXTERNAL_"):
        app.env[name] = OWN_URL if other.env_var_key.endswith("URL") else OWN_HOST


def _read_heroku(project: Project, app: App, file: str = "app.json") -> None:
    heroku = project.decode(file, _Heroku)
    unused = [*heroku.scripts, *(key for key in ("formation", "buildpacks") if getattr(heroku, key))]
    for name, variable in heroku.env.items():
        _add_variable(app, name, variable, file)
    for addon in heroku.addons:
        plan = addon if isinstance(addon, str) else str(addon.get("plan"))
        if engine := next((engine for word, engine in _ADDONS.items() if word in plan), ""):
            app.env["REDIS_URL" if engine == "redis" else "DATABASE_URL"] = refer_to_database(app, engine, "", file)
        else:
            unused.append(plan)
    _name_unused(app, file, unused)


def _read_render(project: Project, app: App, file: str = "render.yaml") -> None:
    whole, has_web = project.decode(file, _Render), False
    environments = [environment for group in whole.projects for environment in group.environments]
    _name_unused(app, file, ["all environments but the first"] if environments[1:] else [])
    for part in (whole, *environments[:1]):
        if part.databases:
            add_database(app, "postgres", file)
            _name_unused(app, file, [f"the further database {other.name}" for other in part.databases[1:]])
        for group in part.env_var_groups:
            _add_service(project, app, "", group, file)
        for service in [_convert_service(app, plain, file) for plain in part.services]:
            if service.type in ("redis", "keyvalue"):
                add_database(app, "redis", file)
            elif service.root_dir.strip("./") or not (service.start_command or (service.type == WEB and not has_web)):
                _name_unused(app, file, [f"the service {service.name}, which has another folder or no startCommand"])
            elif service.type == WEB and not has_web:
                has_web = True
                _add_service(project, app, WEB, service, file)
            else:
                # Under a second name, a worker of the Procfile would run twice
                same = (name for name, command in app.processes.items() if command == service.start_command)
                name = service_name(service.name) if service.schedule else next(same, service_name(service.name))
                _add_service(project, app, name, service, file)
                if service.type == WEB:
                    app.warnings.append(f"{name} ({file}) is not public: it may lack a login. Try: add its `endpoints`")


def _convert_service(app: App, plain: dict[str, Any], file: str) -> _Service:
    _name_unused(app, file, plain.keys() - {*_Service.__struct_encode_fields__, "env", "runtime", "plan", "region"})
    try:
        return msgspec.convert(plain, _Service, strict=False)
    except msgspec.ValidationError as exc:
        raise InvalidError(f"{file} cannot be read", why=str(exc), fix="correct the file") from exc


def _add_service(project: Project, app: App, name: str, service: _Service, file: str) -> None:
    before = service.pre_deploy_command
    _declare(app, name, service.start_command, file)
    _declare(app, RELEASE, before if isinstance(before, str) else " && ".join(before), file)
    if schedule := service.schedule or service.cron_schedule:
        if name not in app.processes:
            raise InvalidError(f"the schedule in {file} has no command", fix="write its startCommand there")
        app.schedules[name] = schedule
    if service.static_publish_path.strip("./"):
        app.site = check_plain(service.static_publish_path.removeprefix("./"), file)
    if path := str(service.disk.get("mountPath", service.required_mount_path)):
        add_volume(project, app, path.replace("/opt/render/project/src", "/app"), file)
    for variable in (variable for variable in service.env_vars if variable.key):
        if isinstance(variable.value, str):
            variable.value = variable.value.replace("/opt/render/project/src", "/app")
        _add_variable(app, variable.key, variable, file)


def _read_fly(project: Project, app: App, file: str = "fly.toml") -> None:
    fly = project.decode(file, _Fly)
    public = fly.http_service.get("processes")
    for name, command in fly.processes.items():
        _declare(app, WEB if [name] == (public or ["app"]) else name, command, file)
    release = fly.deploy.get("release_command", "")
    _declare(app, RELEASE, shlex.join(map(str, release)) if isinstance(release, list) else str(release), file)
    for name, value in fly.env.items():
        _add_variable(app, name, value, file)
    for mount in fly.mounts if isinstance(fly.mounts, list) else [fly.mounts]:
        add_volume(project, app, mount.destination, file)
    _name_unused(app, file, (key for key in ("build", "statics", "services") if getattr(fly, key)))
