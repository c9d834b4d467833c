"""Turns `build` of images into orders for a builder."""

import os
import shutil
from collections.abc import Mapping
from pathlib import Path

from zlayer.base.files import decode_text
from zlayer.cli.ship.build_core import BuildOrder
from zlayer.cli.spec.files import read_if_exists
from zlayer.convert import read_env_file
from zlayer.convert.variables import Variables
from zlayer.errors import InvalidError
from zlayer.model.deployment import BuildSpec, Deployment, env_source
from zlayer.spec.reference import built_image_name

DOCKERFILES = ("Dockerfile", "Containerfile")


def image_name(deployment: str, service: str, digest: str = "") -> str:
    """Return the name of a service's image, with its digest as the tag."""
    return built_image_name(deployment, service, digest)


def shared_builds(deployment: Deployment) -> list[tuple[BuildSpec, list[str]]]:
    """Return each image to build, with the services that run it."""
    builds: list[tuple[BuildSpec, list[str]]] = []
    for name, service in deployment.services.items():
        users = next((names for build, names in builds if build == service.image.build), None)
        if users is not None:
            users.append(name)
        elif service.image.build is not None:
            builds.append((service.image.build, [name]))
    return builds


def make_order(
    name: str,
    build: BuildSpec,
    folder: Path,
    platforms: tuple[str, ...],
    secrets: Path,
    variables: Mapping[str, str] | None = None,
) -> BuildOrder:
    """Return the order for one image. `folder`: where relative paths start; `secrets`: an empty folder, which gets the
    files of secrets. `variables`: those of a compose project; None: the caller's, and those in the folder's `.env`.

    Raises InvalidError.
    """
    where = f"build of {name.rpartition('/')[2]}"
    context = _folder(folder / Path(build.context).expanduser(), where)
    return BuildOrder(
        name=name,
        context=context,
        file=_dockerfile(context, build.file, where),
        platforms=platforms,
        target=build.target or "",
        args={key: _value(value, folder, variables, f"{where}: args.{key}") for key, value in build.args.items()},
        secrets={
            key: _write_secret(secrets / key, source, folder, variables, f"{where}: secrets.{key}")
            for key, source in build.secrets.items()
        },
    )


def _folder(path: Path, where: str) -> Path:
    if not path.is_dir():
        raise InvalidError(f"there is no folder {path}", where=where, fix="correct the context")
    return path.resolve()


def _dockerfile(context: Path, name: str | None, where: str) -> Path:
    names = (name,) if name else DOCKERFILES
    for candidate in names:
        if (context / candidate).is_file():
            return context / candidate
    fix = "correct file" if name else "write a Dockerfile (https://docs.docker.com/guides/), or name it in file"
    raise InvalidError(f"there is no {names[0]} in {context}", where=where, fix=fix)


def _value(text: str, folder: Path, variables: Mapping[str, str] | None, where: str) -> str:
    """Return a text, or the value of the variable that it refers to."""
    source, value = env_source(text)
    if source == "secret":
        raise InvalidError(
            "a build cannot read secrets of the cluster", where=where, fix="write a file of this machine in secrets"
        )
    if source == "text":
        return value
    found = (os.environ if variables is None else variables).get(value)
    if found is None and variables is None:
        dotenv = decode_text(read_if_exists(str(folder / ".env")) or b"", errors="replace")
        found = read_env_file(dotenv, Variables(os.environ), ".env").get(value)
    if found is None:
        why = "" if variables is None else "the build needs it, and the server cannot give it back"
        raise InvalidError(f"the variable {value} is not set", where=where, why=why, fix=f"export {value}=…")
    return found


def _write_secret(target: Path, source: str, folder: Path, variables: Mapping[str, str] | None, where: str) -> Path:
    """Write a secret to `target`, whose path has no comma, and return that path."""
    target.touch(0o600)
    if env_source(source)[0] != "text":
        target.write_text(_value(source, folder, variables, where))
        return target
    file = folder / Path(source).expanduser()
    if not file.is_file():
        raise InvalidError(f"there is no file {file}", where=where, fix="correct the path, or write $E:NAME")
    with file.open("rb") as reader, target.open("wb") as writer:
        shutil.copyfileobj(reader, writer)
    return target
