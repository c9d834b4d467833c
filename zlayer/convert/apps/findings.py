"""What the steps find out about an app. Mappings keep the order in which they are printed and written."""

from collections.abc import Mapping, Set
from typing import NamedTuple

import msgspec

from zlayer.convert.apps.storage import Storage

WEB, WORKER, RELEASE = "web", "worker", "release"
OWN_URL, OWN_HOST = "${URL:web}", "${HOST:web}"
COPY = "COPY --chown=1000:1000"
_DECLARING_FILES = ("Procfile", "render.yaml", "fly.toml")  # in these, `web` means that a process serves requests


class Process(NamedTuple):
    """A shell command that becomes a service, or the one of RELEASE."""

    command: str
    origin: str  # the file or package that names it
    schedule: str = ""
    fields: Mapping[str, object] = {}  # further ones of its service
    is_single: bool = False  # two replicas would do the same work twice


Processes = Mapping[str, Process]


class Declared(msgspec.Struct, frozen=True, kw_only=True):
    """What a project declares for other platforms."""

    processes: Processes = {}
    env: Mapping[str, str] = {}  # as in the deployment file
    wanted: Set[str] = frozenset()  # all variables, also those without a value
    site: str = ""  # the output folder of a static site
    system_packages: Set[str] = frozenset()  # of Debian
    versions: Mapping[str, str] = {}  # of `nodejs` and `python` at Replit
    functions: str = ""  # a file that only Vercel can run
    storage: Storage = Storage()
    warnings: tuple[str, ...] = ()


class Recipe(msgspec.Struct, frozen=True, kw_only=True):
    """How an image is built."""

    base: str  # the official image; empty: the files are not built
    full_base: str = ""  # the official image with compilers, on which the packages are installed
    libraries: Set[str] = frozenset()  # packages of Debian for `base`
    headers: Set[str] = frozenset()  # packages of Debian for `full_base`
    # Lines of the Dockerfile:
    stage: tuple[str, ...] = ()  # a whole earlier stage
    setup: tuple[str, ...] = ()  # run as root on each image
    env: tuple[str, ...] = ()  # on each image
    install: tuple[str, ...] = ()  # on `full_base`, before the source is copied
    installed: str = ""  # the folder that `install` fills
    after_install: tuple[str, ...] = ()
    build: tuple[str, ...] = ()  # shell commands that run after the source is copied
    # A folder that the next build gets, but not the image. Its entries must be addressed by their content
    build_cache: str = ""
    user_home: str = ""  # of the user who runs the app
    secrets: Mapping[str, str] = {}  # files that only the build gets, by their IDs


class Site(NamedTuple):
    """The output of a build that needs no server."""

    folder: str
    fields: Mapping[str, object]  # further fields of its `static`


class OwnImage(NamedTuple):
    """The project's own Dockerfile."""

    file: str
    passes_arguments: bool  # its ENTRYPOINT runs another command if it gets one


class Schema(NamedTuple):
    """The database that the settings of a tool for tables name."""

    tool: str
    file: str
    engine: str  # a key of ENGINES, `sqlite`, or the tool's own word; empty: unknown
    variables: Set[str] = frozenset()  # one of them has its address; none: the file has it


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
    own_image: OwnImage | None = None  # with it, `recipe` is empty
    is_bundled: bool = False  # the build may compile variables into its output
    has_web_framework: bool = False
    is_front_end: bool = False  # a site, or a framework that renders pages
    is_bot: bool = False
    listens: bool = False  # its code opens a port
    breaks_with_root_path: bool = False  # it finds none of its routes if uvicorn knows a path that the proxy removes
    commands: str = ""  # those of its processes and its build, with the scripts that they run
    push: Process | None = None  # creates the tables from a schema without migrations
    schema: Schema | None = None
    disposable: tuple[str, ...] = ()  # paths at which its programs write their own settings
    settings: str = ""  # the text of Django's settings module
    warnings: tuple[str, ...] = ()

    @property
    def is_declared(self) -> bool:
        """Whether a file for another platform names one of its services."""
        return any(self.processes[name].origin.startswith(_DECLARING_FILES) for name in list_services(self.processes))

    @property
    def is_surely_an_app(self) -> bool:
        """Whether it has a service, and is neither a library nor a script."""
        has_evidence = self.has_web_framework or self.listens or self.is_bot or self.is_declared
        return has_evidence and bool(list_services(self.processes))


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
