"""What is known about frameworks and libraries for Node.js."""

from collections.abc import Collection
from typing import NamedTuple

from zlayer.convert.apps.findings import OWN_URL
from zlayer.convert.apps.project import generate_secret


class Framework(NamedTuple):
    """A framework. `server`: the command that serves its build."""

    package: str
    title: str
    majors: range | None = None  # the framework's major versions that this row describes; None: no details known
    server: str = ""
    site: str = ""  # the output folder, if there is no server
    is_single_page: bool = False
    renders_pages: bool = True


def _from(first: int, last: int) -> range:
    return range(first, last + 1)


# The first row whose package the app has counts
_FRAMEWORKS = (
    Framework("next", "Next.js", _from(9, 16), "next start"),
    Framework("nuxt", "Nuxt", _from(3, 4), "node .output/server/index.mjs"),
    Framework("@sveltejs/adapter-node", "SvelteKit", _from(1, 6), "node build"),
    Framework("@sveltejs/adapter-static", "SvelteKit", _from(1, 4), site="build"),
    Framework("@astrojs/node", "Astro", _from(5, 11), "node dist/server/entry.mjs"),
    Framework("astro", "Astro", _from(1, 7), site="dist"),
    Framework("@react-router/serve", "React Router", _from(7, 8), "react-router-serve build/server/index.js"),
    Framework("@react-router/dev", "React Router", _from(7, 8), site="build/client", is_single_page=True),
    Framework("@remix-run/serve", "Remix", _from(1, 2), "remix-serve build/server/index.js"),
    Framework("@nestjs/core", "Nest", _from(6, 12), "node dist/main", renders_pages=False),
    Framework("@docusaurus/core", "Docusaurus", _from(2, 3), site="build"),
    Framework("@11ty/eleventy", "Eleventy", _from(0, 3), site="_site"),
    Framework("gatsby", "Gatsby", _from(2, 5), site="public"),
    Framework("react-scripts", "Create React App", _from(1, 5), site="build", is_single_page=True),
    Framework("@angular/core", "Angular", _from(6, 22), site="dist", is_single_page=True),
    Framework("@vue/cli-service", "Vue", _from(3, 5), site="dist", is_single_page=True),
    Framework("vite", "Vite", _from(2, 8), site="dist", is_single_page=True),
    Framework("parcel", "Parcel", _from(1, 2), site="dist", is_single_page=True),
    *(Framework(name, name.title(), renders_pages=False) for name in ("express", "fastify", "hono", "koa")),
    Framework("webpack-dev-server", "webpack", _from(3, 6), site="dist", is_single_page=True),
)
VARIABLES = {
    "@sveltejs/adapter-node": {"ORIGIN": OWN_URL},
    "next-auth": {
        **{name: generate_secret("AUTH_SECRET") for name in ("AUTH_SECRET", "NEXTAUTH_SECRET")},
        "NEXTAUTH_URL": OWN_URL,
        "AUTH_TRUST_HOST": "true",
    },
    "better-auth": {"BETTER_AUTH_SECRET": generate_secret("AUTH_SECRET"), "BETTER_AUTH_URL": OWN_URL},
    "fastify-cli": {"FASTIFY_ADDRESS": "0.0.0.0"},  # noqa: S104 - in the container
}


def find_framework(packages: Collection[str]) -> Framework:
    """Return the app's framework, or a row without a package."""
    return next((row for row in _FRAMEWORKS if row.package in packages), Framework("", "an app", renders_pages=False))


def check_version(framework: Framework, major: int | None) -> list[str]:
    """Return a warning if the row may not hold for the app's version."""
    if framework.majors is None or major is None or major in framework.majors:
        return []
    known = f"{framework.package} {framework.majors[0]} to {framework.majors[-1]}"
    return [
        f"the rules are for {known}, but the app has {major}. Try: check the build and the start in zlayer.Dockerfile"
    ]
