"""A folder with index.html, which becomes a static site."""

import contextlib
import os
import re
from collections.abc import Collection, Iterator
from itertools import filterfalse
from pathlib import Path

from zlayer.cli.images.folder_image import list_site
from zlayer.cli.ship.deployment_file import FILE, Source, read_text
from zlayer.cli.ship.kinds.kind import NewProject, Reading
from zlayer.cli.ship.new_project import SERVICE, describe_endpoint, read_deployed_folder
from zlayer.cli.ship.static.site_core import FALLBACK_PAGE, find_fallback, find_immutable
from zlayer.errors import InvalidError
from zlayer.model.deployment import Deployment
from zlayer.spec import read_compose

INDEX = "index.html"
START_PAGES = (INDEX, "index.htm", FALLBACK_PAGE)  # each marks a folder as a site
# Folders that site generators write, and delete before the next build
_OUTPUTS = ("dist", "build", "out", "public", "_site", "site", "_build", ".output", "output")
_CALLS_LOCALHOST = re.compile(rb"""(?<!href=)["'`](https?|wss?)://(localhost|127\.0\.0\.1):\d""")
_TEST_FILE = re.compile(r"(^|[/._-])(tests?|spec|e2e)[/._-]")
_SEARCHED_BYTES = 16 << 20
_PROJECT_FILES = ("package.json", "composer.json", "Gemfile", "Trunk.toml")


def find_file(_folder: Path, names: Collection[str]) -> str | None:
    """See `Kind`."""
    return next((name for name in START_PAGES if name in names), None)


def read(reading: Reading) -> Source | NewProject | None:
    """See `Kind`. The project's deployment file counts if it publishes the site."""
    if reading.file.name not in START_PAGES:
        return None
    site = reading.file.parent
    project = find_project(site)
    if not (file := project / FILE).exists():
        static, deployed = describe_site(site, project), read_deployed_folder(reading, project)
        endpoint = describe_endpoint(reading, deployed) | {"expose": "public"}
        return NewProject(
            folder=project,
            services={SERVICE: {"static": static, "endpoints": [endpoint]}},
            remarks=tuple(_check_site(site)),
            deployed=deployed,
        )
    if is_published(site):
        return Source(file, read_text(file), environment=reading.environment, branch=reading.branch)
    fix = f"add a service with `static: {os.path.relpath(site, project)}` to it, then: zlayer ship {file}"
    raise InvalidError(f"{file} exists already, and does not publish {site}", fix=fix)


def _check_site(site: Path) -> Iterator[str]:
    """Yield warnings about what would not work as on a laptop, or as at the site's former host."""
    if (site / "vercel.json").is_file():
        yield f"warning: vercel.json has no effect. Try: write its headers and redirects in {FILE}"
    left_bytes = _SEARCHED_BYTES
    names = (entry.name for entry in list_site(site) if entry.name.endswith((".js", ".mjs", ".html")))
    for name in filterfalse(_TEST_FILE.search, names):
        with contextlib.suppress(OSError), (site / name).open("rb") as file:
            left_bytes -= len(content := file.read(left_bytes))
            if _CALLS_LOCALHOST.search(content):
                yield f"warning: {name} may call localhost, which is each visitor's own machine"
                return
        if not left_bytes:
            return


def is_published(site: Path) -> bool:
    """Return whether the site's project has a deployment file that publishes it. Raises ZlayerError."""
    if not (file := find_project(site) / FILE).exists():
        return False
    text = read_text(file)
    return read_compose(text, str(file)) is None and has_site(Source(file, text).parse(), file.parent, site)


def find_project(site: Path) -> Path:
    """Return the folder for the deployment file of a site: outside of the site, if a build replaces that."""
    site, here = Path(os.path.normpath(site.absolute())), Path.cwd()
    above = [folder for folder in site.parents if folder == site.parent or folder.is_relative_to(here)]
    for folder in above if site != here else ():  # the nearest first
        if any((folder / name).exists() for name in _PROJECT_FILES):
            return folder
    outputs = [folder for folder in (site, *above[:-1]) if folder.name in _OUTPUTS]
    return outputs[-1].parent if outputs else site


def has_site(deployment: Deployment, project: Path, site: Path) -> bool:
    """Return whether a deployment, whose file is in `project`, publishes the folder."""
    folders = (service.static.folder for service in deployment.services.values() if service.static is not None)
    return any((project / Path(folder).expanduser()).resolve() == site.resolve() for folder in folders if folder)


def describe_site(site: Path, project: Path) -> object:
    """Return the value of `static`. Raises InvalidError for a folder with source code, which must not become public."""
    sources = sorted(path.name for path in site.iterdir() if path.name in _PROJECT_FILES or path.suffix == ".php")
    if sources:
        raise InvalidError(
            f"{site.absolute()} is not a finished site",
            why=f"it has {sources[0]}, so its source code would become public",
            fix=f"build the site, and ship the result: zlayer ship {find_output(site) or site / 'dist'}. Without a "
            "build, move the pages there. An app with a server needs a Dockerfile, or a `start` script in package.json",
        )
    names = [entry.name for entry in list_site(site)]
    relative = os.path.relpath(site, project)
    static: dict[str, object] = {"folder": relative if relative == "." else f"./{relative}"}
    static |= {"fallback": fallback} if (fallback := find_fallback(names)) else {}
    static |= {"immutable": immutable} if (immutable := find_immutable(names)) else {}
    return static if len(static) > 1 else static["folder"]


def find_output(project: Path) -> Path | None:
    """Return the folder into which the project's site was probably built. Angular writes to dist/NAME/browser."""
    patterns = (f"{name}/{page}" for name in (*_OUTPUTS, ".output/public", "dist/*/browser") for page in START_PAGES)
    return next((index.parent for pattern in patterns for index in sorted(project.glob(pattern))), None)
