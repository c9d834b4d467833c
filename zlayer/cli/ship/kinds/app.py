"""An app without a Dockerfile, and the deployment file that was written for one."""

import re
from collections.abc import Collection
from pathlib import Path

from zlayer.cli.ship.deployment_file import FILE, Source, check_is_new
from zlayer.cli.ship.kinds import site
from zlayer.cli.ship.kinds.kind import Reading
from zlayer.cli.spec.files import read_if_exists
from zlayer.errors import InvalidError, NotFoundError

# Languages without rules, each with the way to a Dockerfile
_OTHERS = {
    "Gemfile": ("Ruby", "for Rails: bundle add dockerfile-rails && bin/rails generate dockerfile"),
    "composer.json": ("PHP", "for Laravel: composer require --dev fly-apps/dockerfile-laravel, which generates one"),
    "mix.exs": ("Elixir", "for Phoenix: mix phx.gen.release --docker"),
    "Cargo.toml": ("Rust", "`docker init` generates one"),
    **dict.fromkeys(("pom.xml", "build.gradle", "build.gradle.kts"), ("Java", "see https://docs.docker.com/guides/")),
}
# Apps in all languages may have a package.json for their styles and scripts
MARKERS = (*_OTHERS, "go.mod", "requirements.txt", "pyproject.toml", "Pipfile", "package.json")
_SERVER = re.compile(
    rb"\b(ListenAndServe|(gin|echo|fiber)\.(Default|New)|Flask|FastAPI|Litestar|Starlette|Quart|Bottle"
    rb"|execute_from_command_line)\("
)


def find_file(folder: Path, names: Collection[str]) -> str | None:
    """See `Kind`. A folder with a start page is a site, unless it has packages to install.

    Raises InvalidError if it may be either, and the site would publish the code of a server."""
    marker = next((name for name in MARKERS if name in names), None)
    if page := site.find_file(folder, names):
        is_app = re.search(rb'"(scripts|dependencies)"', read_if_exists(str(folder / "package.json")) or b"")
        for name in sorted(name for name in names if marker and not is_app and name.endswith((".go", ".py"))):
            if _SERVER.search(read_if_exists(str(folder / name)) or b"") and not site.is_published(folder):
                raise InvalidError(
                    f"{folder.absolute()} has both {page} and a server",
                    why=f"in a static site, {name} would become public",
                    fix=f"there, type `zlayer ship {marker}` to run the server, or `zlayer ship {page}` for the site",
                )
        if not is_app or site.is_published(folder):
            return None
    return marker


def read(reading: Reading) -> Source | None:
    """See `Kind`. The rules are slow to import, and few projects need them."""
    file = reading.file
    if file.name in _OTHERS:
        language, how = _OTHERS[file.name]
        why = f"an app in {language} ({file.name}) needs a Dockerfile; only Node.js, Python and Go need none"
        built = f". For the static site: zlayer ship {output}" if (output := site.find_output(file.parent)) else ""
        raise NotFoundError("there is nothing to ship", why=why, fix=f"add a Dockerfile; {how}{built}")
    if file.name in MARKERS:
        from zlayer.cli.ship.apps.first_ship import read_new_app

        check_is_new(file)
        return read_new_app(reading)
    if file.name == FILE and "zlayer.Dockerfile" in reading.text and not re.search(r"(?m)^compose:", reading.text):
        from zlayer.cli.ship.apps.later_ships import read_written_app

        return read_written_app(reading, MARKERS[len(_OTHERS) :])
    return None
