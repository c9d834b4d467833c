"""What the steps find out about an app. Mappings keep the order in which they are printed and written."""

from collections.abc import Mapping, Set
from typing import NamedTuple

import msgspec

from zlayer.convert.apps.storage import Storage

WEB, RELEASE = "web", "release"
OWN_URL, OWN_HOST = "${URL:web}", "${HOST:web}"
COPY = "COPY --chown=1000:1000"
_DECLARING_FILES = ("Procfile", "render.yaml", "fly.toml")  # in these, `web` means that a process serves requests


class Process(NamedTuple):
    """A shell command that becomes a service, or the one of RELEASE."""

    command: str
    origin: str  # the file or package that names it
    schedule: str = ""


Processes = Mapping[str, Process]


class Declared(msgspec.Struct, frozen=True, kw_only=True):
    """What a project declares for other platforms."""

    processes: Processes = {}
    env: Mapping[str, str] = {}  # as in the deployment file
    wanted: Set[str] = frozenset()  # all variables, also those without a value
    site: str = ""  # the output folder of a static site
    storage: Storage = Storage()
    warnings: tuple[str, ...] = ()


class Recipe(msgspec.Struct, frozen=True, kw_only=True):
    """How an image is built."""

    base: str  # the official image
    stage: tuple[str, ...] = ()  # Dockerfile lines of an earlier stage
    setup: tuple[str, ...] = ()  # Dockerfile lines that run as root
    install: tuple[str, ...] = ()  # Dockerfile lines that run before the source is copied
    build: tuple[str, ...] = ()  # shell commands that run after the source is copied
    secrets: Mapping[str, str] = {}  # files that only the build gets, by their IDs


class Site(NamedTuple):
    """The output of a build that needs no server."""

    folder: str
    fields: Mapping[str, object]  # further fields of its `static`


class Runtime(msgspec.Struct, frozen=True, kw_only=True):
    """How an app is built and started: the declarations, completed by the rules of its language."""

    title: str  # such as "Django on Python 3.13 (.python-version)"
    packages: Set[str]
    recipe: Recipe
    port: int
    processes: Processes
    env: Mapping[str, str]
    wanted: Set[str]
    storage: Storage
    site: Site | None = None
    is_bundled: bool = False  # the build may compile variables into its output
    has_web_framework: bool = False
    settings: str = ""  # the text of Django's settings module
    warnings: tuple[str, ...] = ()


class Variables(msgspec.Struct, frozen=True, kw_only=True):
    """The values of an app's variables."""

    env: Mapping[str, str]  # as in the deployment file
    args: Mapping[str, str]  # of the build
    unset: tuple[str, ...]
    declined: Set[str]  # the unset variables that have a value in .env
    secrets: Mapping[str, str]  # to store on the server, by name
    stand_ins: Mapping[str, str] = {}  # the variables of the build
    replaced_databases: Set[str] = frozenset()  # the services in whose place the user has chosen existing databases
    warnings: tuple[str, ...] = ()


class App(msgspec.Struct, frozen=True, kw_only=True):
    """The results of all steps. `storage` and `variables` include those of `runtime`."""

    runtime: Runtime
    storage: Storage
    variables: Variables
    warnings: tuple[str, ...]
    guards_files: bool = False  # its services get `disposable`

    @property
    def may_be_worker(self) -> bool:
        """Whether `web` is only the command that starts the app, and nothing shows that it serves requests."""
        web = self.runtime.processes.get(WEB)
        return web is not None and not (web.origin.startswith(_DECLARING_FILES) or self.runtime.has_web_framework)


def with_process(processes: Processes, name: str, command: str, origin: str) -> Processes:
    """Add a process, unless its command is empty or an earlier source has declared it."""
    if not command.strip() or name in processes:
        return processes
    return {**processes, name: Process(command.strip(), origin)}


def without_web(processes: Processes) -> Processes:
    """Return all processes but WEB."""
    return {name: process for name, process in processes.items() if name != WEB}


def command_of(processes: Processes, name: str) -> str:
    """Return the command of a process, or nothing."""
    return processes[name].command if name in processes else ""


def describe_development_server(web: Process) -> str:
    """Return the warning for a declared command that is replaced."""
    return f"`{web.command}` ({web.origin}) is not used: it is for development"


def list_services(processes: Processes) -> list[str]:
    """Return the processes that become services: WEB first, and crons last."""
    names = (name for name in processes if name != RELEASE)
    return sorted(names, key=lambda name: (name != WEB, bool(processes[name].schedule)))
