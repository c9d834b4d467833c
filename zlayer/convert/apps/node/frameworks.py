"""What is known about frameworks and libraries for Node.js."""

from collections.abc import Collection
from typing import NamedTuple

from zlayer.convert.apps.findings import OWN_URL
from zlayer.convert.apps.project import generate_secret


class Framework(NamedTuple):
    """A framework. `server`: the command that serves its build."""

    package: str
    title: str
    server: str = ""
    site: str = ""  # the output folder, if there is no server
    is_single_page: bool = False


# The first row whose package the app has counts
_FRAMEWORKS = (
    Framework("next", "Next.js", "next start"),
    Framework("nuxt", "Nuxt", "node .output/server/index.mjs"),
    Framework("@sveltejs/adapter-node", "SvelteKit", "node build"),
    Framework("@sveltejs/adapter-static", "SvelteKit", site="build"),
    Framework("@astrojs/node", "Astro", "node dist/server/entry.mjs"),
    Framework("astro", "Astro", site="dist"),
    Framework("@react-router/serve", "React Router", "react-router-serve build/server/index.js"),
    Framework("@react-router/dev", "React Router", site="build/client", is_single_page=True),
    Framework("@remix-run/serve", "Remix", "remix-serve build/server/index.js"),
    Framework("@nestjs/core", "Nest", "node dist/main"),
    Framework("@docusaurus/core", "Docusaurus", site="build"),
    Framework("@11ty/eleventy", "Eleventy", site="_site"),
    Framework("gatsby", "Gatsby", site="public"),
    Framework("react-scripts", "Create React App", site="build", is_single_page=True),
    Framework("@angular/core", "Angular", site="dist", is_single_page=True),
    Framework("@vue/cli-service", "Vue", site="dist", is_single_page=True),
    *(Framework(name, name.title(), site="dist", is_single_page=True) for name in ("vite", "parcel")),
    *(Framework(name, name.title()) for name in ("express", "fastify", "hono", "koa")),
    Framework("webpack-dev-server", "webpack", site="dist", is_single_page=True),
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
    return next((row for row in _FRAMEWORKS if row.package in packages), Framework("", "an app"))
