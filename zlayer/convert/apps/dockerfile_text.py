"""Makes the text of an app's Dockerfile, in syntax that buildah 1.28 knows."""

import json
import posixpath
import re
import shlex
from collections.abc import Iterator

from zlayer.convert.apps.findings import COPY, App, Runtime, list_services
from zlayer.convert.apps.variables import STAND_IN, is_public
from zlayer.model.deployment import WRITTEN_DOCKERFILE

DOCKERFILE = WRITTEN_DOCKERFILE  # Railway and Render would build the user's present production from `Dockerfile`
_DEBIAN = {  # what a package needs to compile or to load
    **dict.fromkeys(("psycopg2", "django-heroku"), "gcc libc6-dev libpq-dev"),
    **dict.fromkeys(("sqlite3", "better-sqlite3"), "g++ make python3"),
    "psycopg": "libpq5",
    "mysqlclient": "gcc libc6-dev pkg-config libmariadb-dev",
    "python:3.8-slim": "build-essential libffi-dev libjpeg-dev libpq-dev zlib1g-dev",  # older pins have no wheels
    "uwsgi": "gcc libc6-dev",
    "python-magic": "libmagic1",
    "opencv-python": "libgl1 libglib2.0-0",
    "weasyprint": "libpango-1.0-0 libpangoft2-1.0-0",
    "prisma": "openssl ca-certificates",
    **{program: program for program in ("rsync", "make")},
    "curl": "curl ca-certificates",
    "git": "git ca-certificates",
}
_AND = " \\\n && "


def write_dockerfile(app: App, first_line: str) -> str:
    """Return the Dockerfile."""
    runtime, recipe, variables = app.runtime, app.runtime.recipe, app.variables
    lines = [first_line, "# You can edit this file. If you delete it, `zlayer ship` writes it again.", *recipe.stage]
    lines.append(f"FROM docker.io/library/{recipe.base}{'' if runtime.site is None else ' AS build'}")
    if debian := " ".join(_list_debian_packages(runtime)):
        install = f"apt-get install -y --no-install-recommends {debian}"
        lines.append(f"RUN apt-get update && {install} && rm -rf /var/lib/apt/lists/*")
    outside = " ".join(["/app", *(path for path in app.storage.volumes if not path.startswith("/app/"))])
    lines += [*recipe.setup, f"RUN install -d -o 1000 -g 1000 {outside}", "USER 1000:1000", "WORKDIR /app"]
    lines += [*recipe.install, ""]
    if f"{COPY} . ./" not in recipe.install:
        lines.append(f"{COPY} . ./")
    if public := [*variables.args, *(name for name in variables.unset if is_public(runtime, name))]:
        lines += ["# Public values, from `args` in zlayer.yaml", *(f"ARG {name}" for name in public)]
    if variables.args and runtime.site is None:
        lines.append("ENV " + " ".join(f"{name}=${name}" for name in variables.args))
    lines += [*_write_build(app), "", *_write_end(runtime)]
    return "\n".join(lines).replace("\n\n\n", "\n\n") + "\n"


def split_command(command: str) -> list[str]:
    """Return the arguments that run a shell command. bash replaces itself with the last one, which gets the signals."""
    is_plain = re.fullmatch(r"[\w ./:=,@+-]+", command) and not re.match(r"\w+=|exec ", command)
    return command.split() if is_plain else ["bash", "-c", command]


def _list_debian_packages(runtime: Runtime) -> list[str]:
    needing = {runtime.recipe.base, *runtime.packages}
    if {"binary", "psycopg-binary"} & runtime.packages:
        needing.discard("psycopg")
    words = {word for process in runtime.processes.values() for word in process.command.split()}
    needing |= {"rsync", "make", "curl"} & words
    return sorted({word for name in needing for word in _DEBIAN.get(name, "").split()})


def _write_build(app: App) -> Iterator[str]:
    """Yield a single RUN: each one after the source costs every ship a container and a layer."""
    steps, stand_ins, storage = list(app.runtime.recipe.build), app.variables.stand_ins, app.storage
    if steps and stand_ins:
        yield "# A build gets no secret and no database. Add a stand-in for each variable without which the code fails"
        pairs = (f"{name}={shlex.quote(value)}" for name, value in stand_ins.items())
        steps.insert(0, "export " + " \\\n    ".join(pairs))
        if app.runtime.is_bundled and STAND_IN in steps[0]:
            advice = "These files contain a stand-in. Read that variable at run time, or pass it by ARG if it is public"
            steps.append(
                f"if grep -rlF --exclude-dir=node_modules {STAND_IN} .; then \\\n    echo '{advice}'; exit 1; fi"
            )
    inside = (path for path in storage.volumes if path.startswith("/app/"))
    folders = sorted({*inside, *map(posixpath.dirname, storage.links)} - {"/app"})
    if folders or storage.links:
        yield "# The new folders and links lead to volumes, which outlast this image"
    if folders:
        steps.append(f"mkdir -p {' '.join(folders)}")
    steps += [f"ln -sf {target} {path}" for path, target in storage.links.items()]
    if steps:
        yield f"RUN {_AND.join(steps)}"


def _write_end(runtime: Runtime) -> list[str]:
    if runtime.site is not None:
        copy = f"COPY --from=build /app/{runtime.site.folder} /site"
        return ["# The proxy serves these files itself", "FROM scratch", copy]
    first = runtime.processes[list_services(runtime.processes)[0]]
    return [f"ENV HOST=0.0.0.0 PORT={runtime.port}", f"CMD {json.dumps(split_command(first.command))}"]
