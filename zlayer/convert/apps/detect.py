"""The steps from the files of an app to all findings about it."""

import importlib
import re
from collections.abc import Iterator

from msgspec.structs import replace

from zlayer.convert.apps.data import Data, find_data
from zlayer.convert.apps.existing_databases import check_databases
from zlayer.convert.apps.findings import RELEASE, App, Runtime
from zlayer.convert.apps.languages import BY_MARKER
from zlayer.convert.apps.platforms import read_platforms
from zlayer.convert.apps.project import Project
from zlayer.convert.apps.stand_ins import choose_stand_ins
from zlayer.convert.apps.storage import CONTENT_FILE, Storage, has_files
from zlayer.convert.apps.values import Values, choose_values
from zlayer.convert.apps.variables import list_variables
from zlayer.errors import InvalidError

_EXAMPLES = r"^(\.?env[\w.]*[._-](example|sample|template|dist)|\.?(example|sample)\.env)$"


def detect_app(project: Project, marker: str, values: Values) -> App:
    """Return all findings. `marker`: the file that shows the language. Raises ZlayerError."""
    runtime = read_runtime(project, marker)
    if runtime.site is None and not runtime.processes.keys() - {RELEASE}:
        raise _refuse_without_command(project, marker, runtime)
    examples = read_examples(project)
    reads = list_variables(project, runtime.packages, runtime.wanted | examples.keys())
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
        variables = replace(variables, stand_ins=choose_stand_ins(runtime, variables, reads.wanted, examples))
    warnings = (*runtime.warnings, *data.warnings, *_warn_of_filled_volumes(project, data.storage), *variables.warnings)
    return App(runtime=runtime, storage=replace(data.storage, databases=kept), variables=variables, warnings=warnings)


def read_runtime(project: Project, marker: str) -> Runtime:
    """Return how the app is built and started, which may be without any process. Raises ZlayerError."""
    language, declared = BY_MARKER[marker], read_platforms(project)
    unread = project.load_code(language.code)
    runtime: Runtime = importlib.import_module(language.reader).read(project, declared)
    warnings = [*declared.warnings]
    if unread:
        warnings.append(f"the code is large: {unread} and deeper files were not searched for data it writes")
    return replace(runtime, warnings=(*warnings, *runtime.warnings))


def read_examples(project: Project) -> dict[str, str]:
    """Return the variables of files such as .env.example, which are often no valid files of variables."""
    text = "\n".join(map(project.read, project.match(_EXAMPLES)))
    return dict(re.findall(r"""(?m)^(?:export )?([A-Z][A-Z0-9_]{0,99}) *= *["']?([^"'\s]{0,300})""", text))


def _refuse_without_command(project: Project, marker: str, runtime: Runtime) -> InvalidError:
    fix = "write `web: COMMAND` in a file called Procfile; the command must listen on $PORT"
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
