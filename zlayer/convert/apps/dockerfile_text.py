"""Makes the text of an app's Dockerfile, in syntax that buildah 1.28 knows."""

import json
import posixpath
import re
import shlex
from collections.abc import Iterator, Set

from zlayer.convert.apps.findings import COPY, App, Recipe, Runtime, list_services
from zlayer.convert.apps.variables import STAND_IN, is_public
from zlayer.model.deployment import WRITTEN_DOCKERFILE

DOCKERFILE = WRITTEN_DOCKERFILE  # Railway and Render would build the user's present production from `Dockerfile`
_OF_FULL_IMAGES = frozenset({"openssl", "ca-certificates", "curl", "make", "git", "g++", "python3"})
_AND = " \\\n && "


def write_dockerfile(app: App, first_line: str, home: str, cache_id: str) -> str:
    """Return the Dockerfile. `home`: the app's folder in the image. `cache_id`: distinguishes the app from others."""
    runtime, recipe, variables = app.runtime, app.runtime.recipe, app.variables
    lines = [first_line, "# You can edit this file. If you delete it, `zlayer ship` writes it again.", *recipe.stage]
    if not recipe.base:
        return "\n".join([*lines, "FROM scratch", "COPY . /site", ""])
    lines += [*_write_stages(app), *recipe.after_install, ""]
    if f"{COPY} . ./" not in recipe.after_install and (
        recipe.installed != "/app" or f"{COPY} . ./" not in recipe.install
    ):
        lines.append(f"{COPY} . ./")
    if home != "/app":
        lines.append(f"WORKDIR {home}")
    if public := [*variables.args, *(name for name in variables.unset if is_public(runtime, name))]:
        lines += ["# Public values, from `args` in zlayer.yaml", *(f"ARG {name}" for name in public)]
    if variables.args and runtime.site is None:
        lines.append("ENV " + " ".join(f"{name}=${name}" for name in variables.args))
    lines += [*_write_build(app, cache_id), "", *_write_end(runtime, home)]
    return "\n".join(lines).replace("\n\n\n", "\n\n") + "\n"


def split_command(command: str) -> list[str]:
    """Return the arguments that run a shell command. bash replaces itself with the last one, which gets the signals."""
    is_plain = re.fullmatch(r"[\w ./:=,@+-]+", command) and not re.match(r"\w+=|exec ", command)
    return command.split() if is_plain else ["bash", "-c", command]


def _write_stages(app: App) -> Iterator[str]:
    """Yield the lines up to the installed packages. A slim image keeps uploads small, but has no compiler."""
    recipe = app.runtime.recipe
    folders = ["/app", *(path for path in app.storage.volumes if not path.startswith("/app/"))]
    if app.runtime.site is not None or recipe.full_base in ("", recipe.base):
        image = f"{recipe.full_base} AS build" if app.runtime.site is not None else recipe.base
        is_full = bool(recipe.full_base)
        yield from _start_stage(
            recipe, image, recipe.libraries - _OF_FULL_IMAGES if is_full else recipe.libraries, folders
        )
        yield from ("", *recipe.install)
        return
    yield "# This image has the compilers that some packages need"
    yield from _start_stage(recipe, f"{recipe.full_base} AS packages", recipe.headers, ["/app"])
    yield from ("", *recipe.install, "")
    yield from _start_stage(recipe, recipe.base, recipe.libraries, folders)
    yield f"{COPY} --from=packages {recipe.installed} {recipe.installed}"


def _start_stage(recipe: Recipe, image: str, debian: Set[str], folders: list[str]) -> Iterator[str]:
    yield f"FROM docker.io/library/{image}"
    if debian:
        install = f"apt-get install -y --no-install-recommends {' '.join(sorted(debian))}"
        yield f"RUN apt-get update && {install} && rm -rf /var/lib/apt/lists/*"
    yield from recipe.setup
    if recipe.build_cache and not image.endswith(" AS packages"):  # a mount would create its folders for root
        parts = recipe.build_cache.split("/")
        folders = [*folders, *("/".join(parts[:count]) for count in range(3, len(parts) + 1))]
    yield from (f"RUN install -d -o 1000 -g 1000 {' '.join(folders)}", "USER 1000:1000", "WORKDIR /app", *recipe.env)


def _write_build(app: App, cache_id: str) -> Iterator[str]:
    """Yield a single RUN: each one after the source costs every ship a container and a layer."""
    steps, stand_ins, storage = list(app.runtime.recipe.build), app.variables.stand_ins, app.storage
    cache = app.runtime.recipe.build_cache
    if steps and stand_ins:
        yield "# A build gets no secret and no database. Add a stand-in for each variable without which the code fails"
        pairs = (f"{name}={shlex.quote(value)}" for name, value in stand_ins.items())
        steps.insert(0, "export " + " \\\n    ".join(pairs))
        if app.runtime.is_bundled and STAND_IN in steps[0]:
            advice = "These files contain a stand-in. Read that variable at run time, or pass it by ARG if it is public"
            skipped = "--exclude-dir=node_modules --exclude-dir=cache" if cache else "--exclude-dir=node_modules"
            steps.append(f"if grep -rlF {skipped} {STAND_IN} .; then \\\n    echo '{advice}'; exit 1; fi")
    inside = (path for path in storage.volumes if path.startswith("/app/"))
    folders = sorted({*inside, *map(posixpath.dirname, storage.links)} - {"/app"})
    if folders or storage.links:
        yield "# The new folders and links lead to volumes, which outlast this image"
    if folders:
        steps.append(f"mkdir -p {' '.join(folders)}")
    steps += [f"ln -sf {target} {path}" for path, target in storage.links.items()]
    if steps and cache:
        yield f"RUN --mount=type=cache,id={cache_id},target={cache},uid=1000,gid=1000 \\\n    {_AND.join(steps)}"
    elif steps:
        yield f"RUN {_AND.join(steps)}"


def _write_end(runtime: Runtime, home: str) -> list[str]:
    if runtime.site is not None:
        copy = f"COPY --from=build {home}/{runtime.site.folder} /site"
        return ["# The proxy serves these files itself", "FROM scratch", copy]
    first = runtime.processes[list_services(runtime.processes)[0]]
    return [f"ENV HOST=0.0.0.0 PORT={runtime.port}", f"CMD {json.dumps(split_command(first.command))}"]
