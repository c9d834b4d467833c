"""The fields that zlayer reads in the files of other platforms."""

from typing import Any, Literal

import msgspec

Scalar = str | bool | int | float


class Reference(msgspec.Struct, rename="camel"):
    """A database or service of Render."""

    name: str = ""
    type: str = ""
    property: str = ""
    env_var_key: str = ""


class Variable(msgspec.Struct, rename="camel"):
    """A variable of Heroku or Render."""

    key: str = ""
    value: Scalar | None = None
    generator: str = ""
    generate_value: bool = False
    from_database: Reference | None = None
    from_service: Reference | None = None


class Heroku(msgspec.Struct):
    """app.json."""

    env: dict[str, Variable | Scalar] = {}
    addons: list[str | dict[str, Any]] = []
    scripts: dict[str, Any] = {}
    formation: Any = None
    buildpacks: Any = None


class Service(msgspec.Struct, rename="camel"):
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
    env_vars: list[Variable] = []
    disk: dict[str, Scalar] = {}


class Render(msgspec.Struct, rename="camel"):
    """render.yaml."""

    services: list[dict[str, Any]] = []
    databases: list[Reference] = []
    env_var_groups: list[Service] = []
    projects: "list[Render]" = []
    environments: "list[Render]" = []


class Railway(msgspec.Struct):
    """railway.json or railway.toml."""

    build: dict[str, Any] = {}
    deploy: dict[str, Any] = {}


class _Mount(msgspec.Struct):
    destination: str


class Fly(msgspec.Struct):
    """fly.toml."""

    env: dict[str, Scalar] = {}
    processes: dict[str, str] = {}
    deploy: dict[str, Any] = {}
    mounts: _Mount | list[_Mount] = []
    http_service: dict[str, Any] = {}
    build: Any = None
    statics: Any = None
    services: Any = None
    kill_signal: str = ""
    kill_timeout: int | str = ""


class _Phase(msgspec.Struct, rename="camel"):
    cmds: list[str] = []
    apt_pkgs: list[str] = []
    nix_pkgs: list[str] = []


class Nixpacks(msgspec.Struct):
    """nixpacks.toml."""

    phases: dict[str, _Phase] = {}
    start: dict[str, Any] = {}
    variables: dict[str, Any] = {}


class _Nix(msgspec.Struct):
    packages: list[str] = []


class Replit(msgspec.Struct):
    """.replit."""

    nix: _Nix = msgspec.field(default_factory=_Nix)
    deployment: dict[str, Any] = {}
    modules: Any = None
