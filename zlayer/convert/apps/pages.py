"""A folder of finished pages, as the front end of another app."""

from zlayer.convert.apps.findings import Declared, Recipe, Runtime, Site
from zlayer.convert.apps.project import Project


def read(_project: Project, declared: Declared) -> Runtime:
    """Return a site without a build."""
    return Runtime(
        title="pages without a build",
        packages=frozenset(),
        recipe=Recipe(base=""),
        port=0,
        processes={},
        env={},
        wanted=frozenset(),
        storage=declared.storage,
        site=Site(".", {}),
        is_front_end=True,
    )
