"""The languages that `zlayer ship` recognizes, and the folders that have an app in one of them."""

import re
from collections.abc import Iterable
from typing import NamedTuple


class Language(NamedTuple):
    """A language has either a `reader`, or a way to a Dockerfile."""

    title: str
    markers: tuple[str, ...]  # file names that identify an app in this language
    reader: str = ""  # the module with `read(project, declared) -> Runtime`; it is slow to import
    code: str = ""  # an expression for the paths of the source files
    dockerfile: str = ""  # how to get one


# The first one whose marker exists counts. Apps in all languages may have a package.json for their styles and scripts
LANGUAGES = (
    Language(
        "Ruby", ("Gemfile",), dockerfile="for Rails: bundle add dockerfile-rails && bin/rails generate dockerfile"
    ),
    Language(
        "PHP",
        ("composer.json",),
        dockerfile="for Laravel: composer require --dev fly-apps/dockerfile-laravel, which generates one",
    ),
    Language("Elixir", ("mix.exs",), dockerfile="for Phoenix: mix phx.gen.release --docker"),
    Language("Rust", ("Cargo.toml",), dockerfile="`docker init` generates one"),
    Language("Java", ("pom.xml", "build.gradle", "build.gradle.kts"), dockerfile="see https://docs.docker.com/guides/"),
    Language("Go", ("go.mod",), "zlayer.convert.apps.go", r"\.go$"),
    Language(
        "Python", ("requirements.txt", "pyproject.toml", "Pipfile"), "zlayer.convert.apps.python.reader", r"\.py$"
    ),
    Language(
        "Node.js",
        ("package.json",),
        "zlayer.convert.apps.node.reader",
        r"\.([cm]?[jt]sx?|prisma|svelte|vue|astro)$|^bin/www$|^config/\w+\.json$",
    ),
)
BY_MARKER = {marker: language for language in LANGUAGES for marker in language.markers}
BUILT_MARKERS = tuple(marker for marker, language in BY_MARKER.items() if language.reader)
PAGES = "index.html"  # the marker of a front end without a build; it counts only beside an API
PAGES_LANGUAGE = Language("HTML", (PAGES,), "zlayer.convert.apps.pages", r"\.(m?js|html)$")
MAX_DEPTH = 3  # of an app's folder
_NOT_DEPLOYED = {
    "examples or tests": r"examples?|samples?|demos?|templates?|_*tests?_*|e2e|cypress|fixtures|benchmarks?",
    "documentation": r"docs?|documentation|storybook",
    "an app for phones or desktops": r"(.*[_-])?(mobile|android|ios|desktop|extension)([_-].*)?",
    "tools or copies": r"scripts|tools|tooling|infra|terraform|contracts|vendor|static|public|dist|build|backups?|old",
}


def find_app_folders(paths: Iterable[str]) -> dict[str, str]:
    """Return the marker of each folder that has one, except hidden folders and those inside another app's."""
    found: dict[str, set[str]] = {}
    for path in paths:
        folder, _, name = path.rpartition("/")
        if folder and name in BY_MARKER and path.count("/") <= MAX_DEPTH and "/." not in f"/{folder}":
            found.setdefault(folder, set()).add(name)
    topmost = (folder for folder in sorted(found) if not any(parent in found for parent in _list_parents(folder)))
    return {folder: next(marker for marker in BY_MARKER if marker in found[folder]) for folder in topmost}


def why_not_deployed(folder: str) -> str:
    """Return what a folder's name shows it to contain, if that is no part of the running project."""
    parts = folder.lower().split("/")
    return next((why for why, names in _NOT_DEPLOYED.items() if any(re.fullmatch(names, part) for part in parts)), "")


def _list_parents(folder: str) -> list[str]:
    parts = folder.split("/")
    return ["/".join(parts[:count]) for count in range(1, len(parts))]
