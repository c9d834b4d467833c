"""Decides which files of a folder a static site publishes."""

from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from zlayer.cli.images.folder_image import SiteEntry
from zlayer.cli.output import printable
from zlayer.cli.ship.deployment_file import FILE
from zlayer.cli.ship.private_files import SERVER, describe_others, find_private_files
from zlayer.convert.apps.languages import BY_MARKER
from zlayer.errors import InvalidError
from zlayer.model.deployment import Endpoint
from zlayer.model.edge.site_logins_core import find_exposed
from zlayer.model.edge.static import Static

_WRITE_AUTH = "write `auth: {basic: SECRET}` at the endpoint"


class Selection(NamedTuple):
    """The files to publish, and a line for each group of the others."""

    entries: list[SiteEntry]
    left_out: list[str]


def select_files(
    site: Path,
    entries: Sequence[SiteEntry],
    rules: Mapping[str, str],
    static: Static,
    endpoints: Sequence[Endpoint],
    where: str,
) -> Selection:
    """Leave out private files, and those whose login has no effect. `rules`: the texts of `_headers` and its like.

    Raises InvalidError for the code of a server, and for such a login at the start page.
    """
    names = [entry.name for entry in entries]
    included = {path.strip("/") for path in static.include}
    private = find_private_files(site, [name for name in names if name not in included])
    if SERVER in private:
        raise _refuse_server(site, private[SERVER], where)
    exposed = find_exposed(rules, names, endpoints)
    _check_start_page(exposed, static, where)
    lines = [
        f"left out {found[0]}, which is {kind}{describe_others(found)}. To publish it, write `include: [/{found[0]}]`"
        for kind, found in private.items()
    ]
    lines += [
        f"left out {found[0]}{describe_others(found)}, because {place} restricts it, and has no effect here. "
        f"To publish it, {_WRITE_AUTH}, or delete that rule"
        for place, found in exposed.items()
    ]
    omitted = {name for found in (*private.values(), *exposed.values()) for name in found}
    return Selection(_without(site, entries, omitted), lines)


def _check_start_page(exposed: Mapping[str, Sequence[str]], static: Static, where: str) -> None:
    pages = {"index.html", "index.htm", (static.fallback or "").lstrip("/")}
    for place, found in exposed.items():
        if pages.intersection(found):
            raise InvalidError(
                f"{printable(place)} restricts the start page, and has no effect here",
                where=where,
                why="everybody could read the site; nothing was deployed",
                fix=f"in {FILE}, {_WRITE_AUTH}. For a public site, delete that rule",
            )


def _refuse_server(site: Path, found: Sequence[str], where: str) -> InvalidError:
    marker = next((name for name, language in BY_MARKER.items() if language.reader and (site / name).is_file()), "")
    run = f"type `zlayer ship {marker}` there" if marker else "ship its package.json, requirements.txt or Dockerfile"
    if (site / FILE).exists():
        run = f"delete {FILE}, and {run}"
    return InvalidError(
        f"{site.absolute()} has the code of a server",
        where=where,
        why=printable(f"in a static site, {found[0]} would become public{describe_others(found)}"),
        fix=printable(
            f"to run the server, {run}. For a site, move the code out of the folder; or publish it, by "
            f"`include: [/{found[0]}]` beside `folder` in {FILE}"
        ),
    )


def _without(site: Path, entries: Sequence[SiteEntry], omitted: Collection[str]) -> list[SiteEntry]:
    """Return the other entries, except links to an omitted file."""
    targets = {site.resolve() / name for name in omitted}
    kept = (entry for entry in entries if entry.name not in omitted)
    return [entry for entry in kept if not entry.link or (site / entry.name).resolve() not in targets]
