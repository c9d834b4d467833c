"""The steps from the files of an app to all findings about it."""

import re
from collections.abc import Iterator

from zlayer.convert.apps.data import ENGINES, find_data
from zlayer.convert.apps.go import read_go
from zlayer.convert.apps.node import read_node
from zlayer.convert.apps.platforms import read_platforms
from zlayer.convert.apps.project import RELEASE, App, Project
from zlayer.convert.apps.python import read_python
from zlayer.convert.apps.variables import Values, choose_stand_ins, choose_values, list_variables
from zlayer.errors import InvalidError

_READERS = {"package.json": read_node, "go.mod": read_go}
_EXAMPLES = r"^(\.?env[\w.]*[._-](example|sample|template|dist)|\.?(example|sample)\.env)$"


def detect_app(project: Project, marker: str, values: Values) -> tuple[App, dict[str, str]]:
    """Return the findings, and the secrets to store. `marker`: the file that shows the language. Raises ZlayerError."""
    app = App()
    read_platforms(project, app)
    _READERS.get(marker, read_python)(project, app)
    if not app.site and not app.processes.keys() - {RELEASE}:
        other = ". For Node.js: zlayer ship package.json" * (
            marker != "package.json" and "package.json" in project.names
        )
        if "index.html" in project.names:
            other += ". For a static site, move its files to public/, and type: zlayer ship public"
        raise InvalidError(
            "the command that starts the app in production is unknown",
            why="; ".join([f"found {app.title}", *app.warnings]),
            fix=f"write `web: COMMAND` in a file called Procfile; the command must listen on $PORT{other}",
        )
    # Examples are often no valid files of variables
    text = "\n".join(map(project.read, project.match(_EXAMPLES)))
    examples = dict(re.findall(r"""(?m)^(?:export )?([A-Z][A-Z0-9_]{0,99}) *= *["']?([^"'\s]{0,300})""", text))
    app.wanted |= examples.keys()
    examples |= {name: value[:300] for name, value in values.local.items()}
    names = list_variables(project, app) | values.local.keys()
    if not app.site:
        find_data(project, app, names, examples)
    if taken := app.processes.keys() & {*app.databases, *["media"] * bool(app.media)}:
        raise InvalidError(
            f"the name {min(taken)} is needed for the app's data",
            where=app.origins[min(taken)],
            fix="rename or remove that process",
        )
    secrets = choose_values(project, app, names, values)
    if not app.site:
        choose_stand_ins(app, examples)
    return app, secrets


def describe_app(app: App) -> Iterator[str]:
    """Yield a line for each finding, with its source."""
    yield f"found     {app.title}"
    if app.site:
        yield f"site      the files that the build writes to {app.site}/"
    for name, command in app.processes.items():
        schedule = f", at {app.schedules[name]}" if name in app.schedules else ""
        yield f"{name:9} {command}{schedule} ({app.origins[name]})"
    for engine, row in ENGINES.items():
        if engine in app.databases.get(row.service, ()):
            yield f"data      a new {row.title} {row.version} ({app.origins[engine]})"
    for path in app.volumes:
        is_public = app.media is not None and app.media[1] == path
        yield f"data      a volume for {path} ({app.origins[path]}){', whose files are public' * is_public}"
    if app.has_sqlite:
        yield "data      SQLite starts empty: no local database is sent"
    if app.guards_files:
        yield "data      a later ship stops before it deletes data that the app writes outside of volumes"
    elif not app.site:
        yield "data      each ship deletes the files that the app writes outside of volumes"
    if generated := [name for name, value in app.env.items() if value.startswith("$R:")]:
        yield f"secrets   {', '.join(generated)} {'are' if generated[1:] else 'is'} generated"
    if app.args:
        yield f"public    {', '.join(app.args)}: the build fixes the values"
    if app.unset:
        yield f"not set   {', '.join(app.unset)}: zlayer.yaml shows how to set them"
    yield from (f"warning: {text}" for text in dict.fromkeys(app.warnings))
