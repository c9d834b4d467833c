"""The languages that `zlayer ship` recognizes."""

from typing import NamedTuple


class Language(NamedTuple):
    """A language has either a `reader`, or a way to a Dockerfile."""

    title: str
    markers: tuple[str, ...]  # one of these files is in the folder of each app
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
