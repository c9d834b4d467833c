"""The steps from the files of an app to all findings about it."""

import importlib
import posixpath
import re
import shlex
from collections.abc import Iterator
from itertools import islice

from msgspec.structs import replace

from zlayer.convert.apps.data import Data, find_data
from zlayer.convert.apps.existing_databases import check_databases
from zlayer.convert.apps.findings import RELEASE, App, Runtime, Variables
from zlayer.convert.apps.folder_commands import read_declared
from zlayer.convert.apps.languages import BY_MARKER, PAGES_LANGUAGE
from zlayer.convert.apps.project import Project
from zlayer.convert.apps.stand_ins import choose_stand_ins
from zlayer.convert.apps.storage import CONTENT_FILE, Storage, has_files
from zlayer.convert.apps.system_packages import list_disposable, list_libraries
from zlayer.convert.apps.values import Values, choose_values
from zlayer.convert.apps.variables import list_variables
from zlayer.errors import InvalidError

_EXAMPLES = r"^(\.?env[\w.]*[._-](example|sample|template|dist)|\.?(example|sample)\.env)$"
# Without files such as .env, whose values the app gets, and pages, which the front end's service has
_PATH_UPWARDS = r"""["'`]((?:\.\./)+\w[\w./-]*)(?<!\.html)["'`]"""
_CREATES_TABLES = r"""(?i)create table|\.sql["'`]|\.sync\(|create_all\b|synchronize: *true|AutoMigrate"""


def detect_app(project: Project, marker: str, values: Values) -> App:
    """Return all findings. `marker`: the file that shows the language. Raises ZlayerError."""
    return complete_app(project, marker, read_runtime(project, marker), values)


def complete_app(project: Project, marker: str, runtime: Runtime, values: Values) -> App:
    """Return all findings, with the result of `read_runtime`. Raises ZlayerError."""
    if runtime.site is None and not runtime.processes.keys() - {RELEASE}:
        raise _refuse_without_command(project, marker, runtime)
    examples = read_examples(project)
    reads = list_variables(project, runtime.packages, runtime.wanted | examples.keys())
    inherited = {name: value for name, value in values.inherited.items() if name in reads.names}
    values = values._replace(local={**inherited, **values.local})
    reads = reads._replace(names=reads.names | values.local.keys())
    examples |= {name: value[:300] for name, value in values.local.items()}
    data = Data(runtime.storage, runtime.env)
    if runtime.site is None:
        data = find_data(project, runtime, reads.names, examples)
    _check_names(runtime, data.storage)
    variables = choose_values(project, runtime, data, reads, values)
    kept = {name: one for name, one in data.storage.databases.items() if name not in variables.replaced_databases}
    if runtime.site is None:
        check_databases(project, runtime, variables, values.deployment)
        stand_ins = choose_stand_ins(project, runtime, variables, reads.wanted, examples)
        variables = replace(variables, stand_ins=stand_ins)
    storage = replace(data.storage, databases=kept)
    runtime = _with_tables(project, runtime, storage, variables)
    warnings = (*runtime.warnings, *data.warnings, *_warn_of_filled_volumes(project, storage), *variables.warnings)
    warnings += tuple(islice(_warn_of_outside_files(project), 1))
    warnings += tuple(islice(_warn_of_unused_schema(project, runtime, storage, values.deployment), 1))
    return App(runtime=runtime, storage=storage, variables=variables, warnings=warnings)


def read_runtime(project: Project, marker: str) -> Runtime:
    """Return how the app is built and started, which may be without any process. Raises ZlayerError."""
    language, declared = BY_MARKER.get(marker, PAGES_LANGUAGE), read_declared(project)
    unread = project.load_code(language.code)
    runtime: Runtime = importlib.import_module(language.reader).read(project, declared)
    warnings = [*declared.warnings]
    if unread:
        warnings.append(f"the code is large: {unread} and deeper files were not searched for data it writes")
    if declared.functions and runtime.site is not None:
        raise InvalidError(
            f"{declared.functions} is a function for Vercel, which no process of the site would run",
            fix="write a server for its routes and the site's files, and name it in a Procfile, as `web: COMMAND`",
        )
    words = {word for process in runtime.processes.values() for word in process.command.split()}
    libraries = runtime.recipe.libraries | list_libraries(runtime.packages, words) | declared.system_packages
    recipe = replace(runtime.recipe, libraries=libraries)
    disposable = list_disposable(runtime.packages | libraries, recipe.user_home)
    return replace(runtime, recipe=recipe, disposable=disposable, warnings=(*warnings, *runtime.warnings))


def read_examples(project: Project) -> dict[str, str]:
    """Return the variables of files such as .env.example, which are often no valid files of variables."""
    text = "\n".join(map(project.read, project.match(_EXAMPLES)))
    return dict(re.findall(r"""(?m)^(?:export )?([A-Z][A-Z0-9_]{0,99}) *= *["']?([^"'\s]{0,300})""", text))


def _with_tables(project: Project, runtime: Runtime, storage: Storage, variables: Variables) -> Runtime:
    """Return the app with the guessed step for its tables, unless that step names another database than the app gets.

    Templates leave the settings of a database that the app has never used."""
    schema, release = runtime.schema, runtime.processes.get(RELEASE)
    if schema is None or project.keeps_guesses or not ("db" in storage.databases or storage.has_sqlite):
        return _with_push(project, runtime, storage)
    engines = {database.engine for database in storage.databases.values()}
    if storage.has_sqlite:
        engines.add("sqlite")
    values = [variables.env[name] for name in schema.variables if name in variables.env]
    # Migrations also run on an existing database to which the user has agreed
    is_existing = any(value.startswith("$S:") for value in values) or bool(variables.replaced_databases)
    is_new = schema.engine in ("", *engines) and (not schema.variables or any(one[:3] != "$S:" for one in values))
    if is_new or (release is not None and (is_existing or schema.tool == "prisma")):
        return _with_push(project, runtime, storage)
    what = f"{schema.file} names another database than the app gets, so {schema.tool} creates no tables"
    processes = {name: process for name, process in runtime.processes.items() if name != RELEASE}
    warnings = (*runtime.warnings, f"{what}. Try, if the app needs that: correct the file, and add `release`")
    return replace(runtime, processes=processes, warnings=warnings)


def _with_push(project: Project, runtime: Runtime, storage: Storage) -> Runtime:
    """A push changes tables without a record of it, so it runs only on a database that is new."""
    if runtime.push is None or RELEASE in runtime.processes:
        return runtime
    if ("db" in storage.databases or storage.has_sqlite) and not project.is_established:
        return replace(runtime, processes={**runtime.processes, RELEASE: runtime.push})
    what = f"no migrations were found, so nothing creates tables. Try: add `release` with {runtime.push.origin}"
    return replace(runtime, warnings=(*runtime.warnings, what))


def _refuse_without_command(project: Project, marker: str, runtime: Runtime) -> InvalidError:
    fix = "write `web: COMMAND` in a file called Procfile, or `worker: COMMAND` if it does not listen on $PORT"
    if marker != "package.json" and "package.json" in project.names:
        fix += ". For Node.js: zlayer ship package.json"
    if "index.html" in project.names:
        fix += ". For a static site, move its files to public/, and type: zlayer ship public"
    why = "; ".join([f"found {runtime.title}", *runtime.warnings])
    return InvalidError("the command that starts the app in production is unknown", why=why, fix=fix)


def _check_names(runtime: Runtime, storage: Storage) -> None:
    needed = {*storage.databases, "media"} if storage.media else storage.databases.keys()
    if taken := runtime.processes.keys() & needed:
        raise InvalidError(
            f"the name {min(taken)} is needed for the app's data",
            where=runtime.processes[min(taken)].origin,
            fix="rename or remove that process",
        )


def _warn_of_filled_volumes(project: Project, storage: Storage) -> Iterator[str]:
    for path in storage.volumes:
        if has_files(project, path, CONTENT_FILE):
            yield f"the volume for {path} starts with your files there; later ships do not update them"


def _warn_of_unused_schema(project: Project, runtime: Runtime, storage: Storage, deployment: str) -> Iterator[str]:
    """Without migrations, a README often says to run an SQL file by hand. The file may also drop tables, or create
    accounts with known passwords, so the user decides."""
    if "db" not in storage.databases or RELEASE in runtime.processes or project.locate(_CREATES_TABLES):
        return
    for file in project.root.match(r"\.sql$"):
        if re.search(r"(?i)create table", project.root.read_start(file)):
            command = f"zlayer db load {deployment}/db {shlex.quote(file)}"
            yield f"a new database has no tables, and nothing runs {file}. Try, after the first ship: {command}"


def _warn_of_outside_files(project: Project) -> Iterator[str]:
    """The image of an app in a folder has only that folder. Code often continues without a file that it cannot read."""
    folder = project.folder
    if not folder or project.is_member:
        return
    for file, match in project.search(_PATH_UPWARDS):
        for start in (posixpath.dirname(file), ""):  # a path is relative to its file, or to the working directory
            path = posixpath.normpath(posixpath.join(folder, start, match[1]))
            if path not in project.root.names:
                continue
            if not path.startswith(f"{folder}/"):
                what = f"{folder}/{file} names {path}, which is outside of {folder}/, and so not in the image"
                yield f"{what}. Try: move it into that folder"
            break
