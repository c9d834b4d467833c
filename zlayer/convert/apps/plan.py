"""Turns the apps of a project into the parts of one deployment."""

import posixpath
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from msgspec.structs import replace

from zlayer.convert.apps.api_calls import (
    connect,
    connect_in_image,
    warn_of_admin,
    warn_of_hosted_calls,
    warn_of_local_calls,
    warn_of_redirects,
)
from zlayer.convert.apps.bundled_pages import list_bundled_pages
from zlayer.convert.apps.detect import complete_app, read_examples
from zlayer.convert.apps.findings import WEB, App, list_services
from zlayer.convert.apps.layout import Layout, Part
from zlayer.convert.apps.project import Project
from zlayer.convert.apps.required_values import check_public_values
from zlayer.convert.apps.storage import ENGINES, Database
from zlayer.convert.apps.values import Values
from zlayer.convert.apps.variables import name_secret
from zlayer.convert.service_draft import service_name
from zlayer.errors import InvalidError, SpecError

API = "api"


class PlannedApp(NamedTuple):
    """An app with the names of its services, by process. `paths`: those of its public endpoints, each with whether the
    proxy removes it; the empty path is the whole domain. `addresses`: the variables that connect pages and API."""

    project: Project
    app: App
    services: Mapping[str, str]
    paths: Mapping[str, bool]
    addresses: Mapping[str, str] = {}


class Plan(NamedTuple):
    """The apps of a deployment, the public ones first. `left_out`: the reason, by folder."""

    apps: Sequence[PlannedApp]
    databases: Mapping[str, Database]
    secrets: Mapping[str, str]
    left_out: Mapping[str, str]


def plan_apps(layout: Layout, read_values: Callable[[str], Values]) -> Plan:
    """Return the plan. `read_values` gets the folder of an app. Raises ZlayerError."""
    parts, front, api = layout.parts, layout.web, layout.api
    values = {part.folder: read_values(part.folder)._replace(is_one_of_several=len(parts) > 1) for part in parts}
    paths: dict[str, Mapping[str, bool]] = {front.folder: {"": False}} if front is not None else {}
    if front is not None and api is not None:
        examples = {**read_examples(front.project), **values[front.folder].local}
        address = f"http://{API}:{api.runtime.port}"
        connection = connect(front.project, front.runtime, api.project, api.runtime, address, examples)
        values[front.folder] = values[front.folder]._replace(fixed=connection.front_env)
        values[api.folder] = values[api.folder]._replace(fixed=connection.api_env)
        paths[api.folder] = connection.paths
    bundled = [] if front is None or api is not None else [*list_bundled_pages(front.project, front.runtime)]
    if front is not None and bundled and not front.project.keeps_guesses:
        fixed = _connect_bundled(front, bundled, values[front.folder], read_values)
        values[front.folder] = values[front.folder]._replace(fixed=fixed)
    apps = []
    for part, services in zip(parts, _name_services(layout), strict=True):
        app = complete_app(part.project, part.marker, part.runtime, values[part.folder])
        if not part.project.is_established:
            check_public_values(part.project, app)
        known = {**app.variables.env, **app.variables.args}
        if part.runtime.is_front_end:
            hosted = warn_of_hosted_calls(part.project, known) if api is not None else ()
            app = replace(app, warnings=(*app.warnings, *warn_of_local_calls(part.project, known), *hosted))
        elif part is front:
            app = replace(app, warnings=(*app.warnings, *_warn_of_bundled(part.project, bundled, known)))
        own_paths = paths.get(part.folder, {})
        if part is api:
            admin = warn_of_admin(part.project, part.runtime, own_paths)
            app = replace(app, warnings=(*app.warnings, *warn_of_redirects(part.runtime, own_paths), *admin))
        if app.storage.media is not None:  # that service answers the path of the uploads
            own_paths = {path: is_stripped for path, is_stripped in own_paths.items() if path != app.storage.media[0]}
        apps.append(PlannedApp(part.project, app, services, own_paths, values[part.folder].fixed))
    return Plan(apps, _merge_databases(apps), _merge_secrets(apps), layout.left_out)


def _connect_bundled(
    server: Part, bundled: Sequence[Project], values: Values, read_values: Callable[[str], Values]
) -> dict[str, str]:
    """Return the variables of an app whose image has its front ends, too."""
    fixed: dict[str, str] = {}
    for pages in bundled:
        local = {**values.inherited, **values.local}
        with suppress(InvalidError, SpecError):  # the app gets no value of that folder's .env
            local |= read_values(pages.folder).local
        examples = {**read_examples(server.project), **read_examples(pages), **local}
        fixed |= connect_in_image(pages, server.project, server.runtime, examples, {**local, **server.runtime.env})
    # A value that the owner has stored wins
    return {name: value for name, value in fixed.items() if name_secret(values.deployment, name) not in values.stored}


def _warn_of_bundled(server: Project, bundled: Sequence[Project], known: Mapping[str, str]) -> Iterator[str]:
    for pages in bundled:
        if pages is not server:  # the server's own code may call localhost
            yield from warn_of_local_calls(pages, known)
            yield from warn_of_hosted_calls(pages, known)


def _name_services(layout: Layout) -> Iterator[dict[str, str]]:
    taken = {WEB, API, "media", *(row.service for row in ENGINES.values())} if len(layout.parts) > 1 else set()
    for part in layout.parts:
        names = {}
        for process in list_services(part.runtime.processes) or [WEB]:
            if process == WEB and (part is layout.web or part is layout.api):
                names[process] = WEB if part is layout.web else API
            else:
                names[process] = _choose_name(part, process, taken)
            taken.add(names[process])
        yield names


def _choose_name(part: Part, process: str, taken: set[str]) -> str:
    folder = posixpath.basename(part.folder) or "main"
    names = [folder if process == WEB else process, f"{folder}-{process}", f"{part.folder}-{process}"]
    if free := next((name for name in map(service_name, names) if name not in taken), ""):
        return free
    raise InvalidError(f"the process {process} of {part.folder} has the name of another", fix="rename one of them")


def _merge_databases(apps: Sequence[PlannedApp]) -> dict[str, Database]:
    """The apps of a project share one database of each kind, as they do on a laptop."""
    databases: dict[str, Database] = {}
    for planned in apps:
        for name, database in planned.app.storage.databases.items():
            first = databases.setdefault(name, database)
            if first.engine != database.engine:
                titles = " and ".join(ENGINES[one.engine].title for one in (first, database))
                raise InvalidError(
                    f"the apps need both {titles}", fix=f"ship one alone: zlayer ship {planned.project.folder}"
                )
            databases[name] = first._replace(has_tls=first.has_tls or database.has_tls)
    return databases


def _merge_secrets(apps: Sequence[PlannedApp]) -> dict[str, str]:
    secrets: dict[str, str] = {}
    for planned in apps:
        for name, value in planned.app.variables.secrets.items():
            if secrets.setdefault(name, value) != value:
                raise InvalidError(
                    f"{name.partition('.')[2]} has different values in the .env files of two apps",
                    fix=f"remove it from the one in {planned.project.folder}, and set it for that service later",
                )
    return secrets
