"""An app with its own Dockerfile: what its other files declare, and what Rails and Laravel need."""

import base64
import re
from collections.abc import Callable, Collection, Mapping, Sequence, Set
from contextlib import suppress
from typing import Any, NamedTuple

from msgspec.structs import replace

from zlayer.convert.apps.detect import read_runtime
from zlayer.convert.apps.findings import (
    OWN_URL,
    RELEASE,
    WEB,
    WORKER,
    Declared,
    OwnImage,
    Process,
    Processes,
    Recipe,
    Runtime,
    list_services,
    with_process,
    without_web,
)
from zlayer.convert.apps.languages import BUILT_MARKERS
from zlayer.convert.apps.platforms import read_platforms
from zlayer.convert.apps.project import Project, find, generate_secret
from zlayer.convert.apps.rails_credentials import has_secret_key_base, read_master_key
from zlayer.convert.apps.storage import Storage, refer_to_database
from zlayer.convert.apps.variables import name_secret
from zlayer.convert.dockerfile import Stage
from zlayer.errors import InvalidError
from zlayer.model.security.secrets import generated_prefix

_PASSES_ARGUMENTS = re.compile(r"\$\{?[@*]")
_WRAPPERS = ("tini", "dumb-init", "docker-php-entrypoint", "docker-entrypoint.sh", "/init")  # they run their arguments
_RAILS_DRIVERS = {
    "pg": ("postgres", "${URL:db}"),
    "mysql2": ("mysql", "${URL:db:mysql2}"),
    "trilogy": ("mysql", "${URL:db:trilogy}"),
}
_SIGNING_KEY = "SECRET_KEY_BASE"
_TRUSTS_PROXY = r"""trustProxies\(|\$proxies *= *["'\[]|forceScheme\(|forceHttps\("""
_LARAVEL_CONNECTIONS = {"postgres": "pgsql", "mysql": "mysql"}


class _Needs(NamedTuple):
    """The declarations, completed by a framework's row."""

    title: str
    packages: Set[str]
    processes: Processes
    env: Mapping[str, str]
    storage: Storage
    warnings: tuple[str, ...] = ()


def read_own_image(project: Project, file: str, stages: Sequence[Stage], port: int) -> Runtime:
    """Return the app, whose `web` has the image's command. Sets the project's `home`. Raises ZlayerError."""
    project.home = _find_home(stages)
    declared = read_platforms(project)
    needs = _read_rails(project, declared) or _read_laravel(project, declared) or _read_other(project, declared)
    storage, user = needs.storage, next((stage.user for stage in reversed(stages) if stage.user), "root")
    for path in (path for stage in stages for path in stage.volumes if path.startswith("/")):
        storage = storage.with_own_volume(path, file)
    warnings = [*declared.warnings, *needs.warnings]
    for path in storage.volumes if user.partition(":")[0] not in ("root", "0") else ():
        is_copied = project.match(f"^{re.escape(path.removeprefix(f'{project.home}/'))}/")
        if not is_copied and path.rpartition("/")[2] not in project.read(file):
            warnings.append(f"{user} may not write to the volume at {path}. Try: create that folder for it in {file}")
    return Runtime(
        title=f"{needs.title} with its own {file}",
        packages=needs.packages,
        recipe=Recipe(base=""),
        port=port,
        processes={WEB: Process("the image's command", file), **without_web(needs.processes)},
        env=needs.env,
        wanted=declared.wanted,
        storage=storage,
        has_web_framework=True,
        own_image=OwnImage(file, _passes_arguments(project, stages)),
        warnings=tuple(warnings),
    )


def list_keys(project: Project, runtime: Runtime, draw: Callable[[int], bytes]) -> dict[str, str]:
    """Return the secrets that the server cannot generate, by variable. `draw` returns that many random bytes."""
    if "laravel/framework" in runtime.packages:
        return {"APP_KEY": f"base64:{base64.b64encode(draw(32)).decode()}"}
    key = read_master_key(project) if "railties" in runtime.packages else ""
    return {"RAILS_MASTER_KEY": key} if key else {}


def with_signing_key(project: Project, runtime: Runtime, deployment: str, stored: Collection[str]) -> Runtime:
    """Return a Rails app with a generated SECRET_KEY_BASE, unless that would replace the one in its credentials, with
    which IDs in its database are signed. `stored`: the server's secrets. Raises InvalidError."""
    if "railties" not in runtime.packages or _SIGNING_KEY in runtime.env:
        return runtime
    generated = generate_secret(_SIGNING_KEY)
    is_in_use = generated_prefix(deployment) + generated.removeprefix("$R:") in stored
    is_key_stored = name_secret(deployment, "RAILS_MASTER_KEY") in stored
    has_own = has_secret_key_base(project, is_key_stored=is_key_stored)
    if has_own and not is_in_use:
        return runtime
    runtime = replace(runtime, env={**runtime.env, _SIGNING_KEY: generated})
    if has_own:
        what = f"the deployment keeps its generated {_SIGNING_KEY}; a new one would use that of the credentials"
        return replace(runtime, warnings=(*runtime.warnings, what))
    return runtime


def _find_home(stages: Sequence[Stage]) -> str:
    """Return the folder into which the app is copied. Images for PHP set their own WORKDIR."""
    workdirs = (stage.workdir for stage in reversed(stages))
    targets = (target for stage in reversed(stages) for source, target in stage.copies if source in (".", "./"))
    return next(
        (path.rstrip("/") for path in (*workdirs, *targets) if path[:1] == "/" and path != "/"), "/var/www/html"
    )


def _passes_arguments(project: Project, stages: Sequence[Stage]) -> bool:
    """Return whether the ENTRYPOINT runs the command that it gets. Those of official images do."""
    entrypoint = next((stage.entrypoint for stage in reversed(stages) if stage.entrypoint), "[]")
    if not entrypoint.startswith("["):  # the shell form drops all arguments
        return False
    words = [
        word
        for word in re.findall(r'"([^"]*)"', entrypoint)
        if word not in ("--", "sh", "bash", "/bin/sh", "/bin/bash")
    ]
    if not words:
        return True
    name = words[-1].rpartition("/")[2]
    sources = [source for stage in stages for source, target in stage.copies if target.endswith(f"/{name}")]
    if scripts := [
        *project.select(*(one.removeprefix("./") for one in sources)),
        *project.match(f"(^|/){re.escape(name)}$"),
    ]:
        return _PASSES_ARGUMENTS.search(project.read_start(scripts[0])) is not None
    return str(words[-1]).endswith(_WRAPPERS)


def _read_rails(project: Project, declared: Declared) -> _Needs | None:
    gems = {*re.findall(r"(?m)^    ([\w-]+) \(", project.read("Gemfile.lock"))}
    if "railties" not in gems:
        return None
    project.load_code(r"^(app|config|lib)/.*\.(rb|yml)$")
    processes, storage = with_process(declared.processes, RELEASE, "bin/rails db:prepare", "Rails"), declared.storage
    env = {"RAILS_ENV": "production", "RAILS_LOG_TO_STDOUT": "1", "RAILS_SERVE_STATIC_FILES": "1", **declared.env}
    production = find(r"^production:.*\n((?:(?: .*)?\n)*)", project.read("config/database.yml") + "\n")
    further = dict(re.findall(r"(?m)^  (cache|queue|cable):(.*\n(?:(?:   .*)?\n)*)", production))  # those of Rails 8
    if driver := next((name for name in _RAILS_DRIVERS if name in gems), ""):
        engine, url = _RAILS_DRIVERS[driver]
        storage, env["DATABASE_URL"] = storage.with_database(engine, driver), url
        env |= {f"{name.upper()}_DATABASE_URL": f"{url}_{name}" for name in further}
        if further and not project.keeps_guesses and (mysql := storage.find_database("mysql")) is not None:
            storage = replace(storage, databases={**storage.databases, "db": mysql._replace(has_siblings=True)})
    elif "sqlite3" in gems:
        storage = replace(storage, has_sqlite=True)
        env["DATABASE_URL"] = f"sqlite3:{project.home}/storage/production.sqlite3"
        for name, settings in further.items():
            if not re.search(r"(?m)^ +(database|url):", settings):  # as after `rails new --skip-kamal`
                env[f"{name.upper()}_DATABASE_URL"] = f"sqlite3:{project.home}/storage/production_{name}.sqlite3"
    has_worker = list_services(without_web(processes)) != []
    if "sidekiq" in gems:
        storage, env["REDIS_URL"] = storage.with_database("redis", "sidekiq"), refer_to_database("redis")
        if not has_worker:
            processes = with_process(processes, WORKER, "bundle exec sidekiq", "sidekiq")
    elif "solid_queue" in gems and project.select("bin/jobs") and not has_worker:
        processes = with_process(processes, WORKER, "bin/jobs", "solid_queue")
    if storage.has_sqlite or "Disk" in project.read("config/storage.yml"):
        storage = storage.with_own_volume(f"{project.home}/storage", "Rails")
    return _Needs("Rails", gems - _RAILS_DRIVERS.keys() - {"redis"}, processes, env, storage)


def _read_laravel(project: Project, declared: Declared) -> _Needs | None:
    required = project.decode("composer.json", dict[str, Any]).get("require")
    if not isinstance(required, dict) or "laravel/framework" not in required:
        return None
    project.load_code(r"^(app|routes|bootstrap)/.*\.php$")
    example, folder = project.read(".env.example"), f"{project.home}/storage/app"
    processes = with_process(declared.processes, RELEASE, "php artisan migrate --force", "Laravel")
    env = {"APP_ENV": "production", "APP_DEBUG": "false", "APP_URL": OWN_URL, "LOG_CHANNEL": "stderr", **declared.env}
    storage = declared.storage.with_own_volume(folder, "Laravel")
    connection = declared.env.get("DB_CONNECTION") or find(r"^DB_CONNECTION=\W?(\w+)", example)
    if engine := {"pgsql": "postgres", "mysql": "mysql", "mariadb": "mysql"}.get(connection):
        storage = storage.with_database(engine, "DB_CONNECTION")
    if (database := storage.databases.get("db")) is not None:
        env["DB_CONNECTION"] = _LARAVEL_CONNECTIONS[database.engine]
        env |= dict.fromkeys(("DB_URL", "DATABASE_URL"), "${URL:db}")  # Laravel 11 renamed it
    else:
        storage = replace(storage, has_sqlite=True)
        env |= {"DB_CONNECTION": "sqlite", "DB_DATABASE": f"{folder}/database.sqlite"}
    if re.search(r"(?m)^(QUEUE_CONNECTION|CACHE_STORE|CACHE_DRIVER|SESSION_DRIVER)=redis", example):
        storage, env["REDIS_URL"] = storage.with_database("redis", ".env.example"), refer_to_database("redis")
    commands = " ".join(process.command for process in processes.values())
    has_worker = re.search(r"queue:(work|listen)|horizon", commands)
    if has_worker or (file := project.locate(r"\bimplements\b.*\bShouldQueue\b")):
        env.setdefault("QUEUE_CONNECTION", "redis" if "QUEUE_CONNECTION=redis" in example else "database")
        if not has_worker:
            processes = with_process(processes, WORKER, "php artisan queue:work", file)
    if "schedule:" not in commands and (file := project.locate(r"\bSchedule::|\$schedule->")):
        # A task that lasts until the next minute must not make the scheduler skip that minute
        scheduler = Process("php artisan schedule:run", file, "* * * * *", {"concurrency": "allow"})
        processes = {**processes, "scheduler": scheduler}
    warnings: tuple[str, ...] = ()
    if not (project.locate(_TRUSTS_PROXY) or project.select("config/trustedproxy.php")):
        warnings = (_advise_on_proxy(project),)
        if not project.keeps_guesses:
            env.setdefault("ASSET_URL", OWN_URL)
    return _Needs("Laravel", {"laravel/framework"}, processes, env, storage, warnings)


def _advise_on_proxy(project: Project) -> str:
    what = "Laravel trusts no proxy, so its links, forms and redirects start with http://"
    if middleware := project.select("app/Http/Middleware/TrustProxies.php"):  # before Laravel 11
        return f"{what}. Try: write `protected $proxies = '*';` in {middleware[0]}"
    return f"{what}. Try: call `$middleware->trustProxies(at: '*');` in withMiddleware of bootstrap/app.php"


def _read_other(project: Project, declared: Declared) -> _Needs:
    """The rules of a language find the app's drivers. Its commands are guesses, which need zlayer's own image."""
    packages: Set[str] = frozenset()
    for marker in project.select(*BUILT_MARKERS)[:1]:
        with suppress(InvalidError):  # such as for a build script that only the Dockerfile can run
            packages = read_runtime(project, marker).packages
    return _Needs("an app", packages, declared.processes, declared.env, declared.storage)
