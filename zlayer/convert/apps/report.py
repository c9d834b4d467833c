"""The lines in which the first ship reports its findings, each with its source."""

from collections.abc import Iterator

from zlayer.convert.apps.findings import Variables
from zlayer.convert.apps.plan import Plan, PlannedApp
from zlayer.convert.apps.storage import ENGINES, Storage

SHOWN_FOLDERS = 5


def describe_plan(plan: Plan) -> Iterator[str]:
    """Yield a line for each finding."""
    for planned in plan.apps:
        yield from _describe_app(planned)
    reasons: dict[str, list[str]] = {}
    for folder, why in plan.left_out.items():
        reasons.setdefault(why, []).append(folder)
    for why, folders in reasons.items():
        more = f" and {len(folders) - SHOWN_FOLDERS} more" if len(folders) > SHOWN_FOLDERS else ""
        yield f"left out  {', '.join(folders[:SHOWN_FOLDERS])}{more}: {why}"


def _describe_app(planned: PlannedApp) -> Iterator[str]:
    app, runtime, folder = planned.app, planned.app.runtime, planned.project.folder
    yield f"found     {f'in {folder}/: ' if folder else ''}{runtime.title}"
    if runtime.site is not None and runtime.recipe.base:
        yield f"site      the files that the build writes to {runtime.site.folder}/"
    for name, process in runtime.processes.items():
        schedule = f", at {process.schedule}" if process.schedule else ""
        text = (
            f"{process.origin} (no migrations)"
            if process is runtime.push
            else f"{process.command}{schedule} ({process.origin})"
        )
        yield f"{planned.services.get(name, name):9} {text}"
    if paths := [path for path in planned.paths if path]:
        yield f"public    at {', '.join(paths)} of the front end's address"
    yield from describe_storage(app.storage)
    if app.guards_files:
        yield "data      a later ship stops before it deletes data that the app writes outside of volumes"
    elif runtime.site is None:
        yield "data      each ship deletes the files that the app writes outside of volumes"
    yield from _describe_variables(app.variables)
    yield from (f"warning: {text}" for text in dict.fromkeys(app.warnings))


def describe_storage(storage: Storage) -> Iterator[str]:
    """Yield a line for each database and volume."""
    for engine, row in ENGINES.items():
        if (database := storage.find_database(engine)) is not None:
            yield f"data      a new {row.title} {row.version} ({database.origin})"
    for path, origin in storage.volumes.items():
        is_public = storage.media is not None and storage.media[1] == path
        yield f"data      a volume for {path} ({origin}){', whose files are public' if is_public else ''}"
    if storage.has_sqlite:
        yield "data      SQLite starts empty: no local database is sent"


def _describe_variables(variables: Variables) -> Iterator[str]:
    if generated := [name for name, value in variables.env.items() if value.startswith("$R:")]:
        yield f"secrets   {', '.join(generated)} {'are' if generated[1:] else 'is'} generated"
    if variables.args:
        yield f"public    {', '.join(variables.args)}: the build fixes the values"
    if variables.unset:
        yield f"not set   {', '.join(variables.unset)}: zlayer.yaml shows how to set them"
