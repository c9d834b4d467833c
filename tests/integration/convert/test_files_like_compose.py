"""The sample projects have the same values after a conversion as in `docker compose config`, or a remark says why."""

import json
import os
import posixpath
import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import pytest
from rig.cli.docker_engine import PROGRAMS
from rig.convert.compose_projects import NAMES, PROJECTS, files_of

from zlayer.cli.spec.files import list_names, read_if_exists
from zlayer.config import SpecLimits
from zlayer.convert import Direct, Disk, convert, service_name
from zlayer.model.deployment import Service, env_source
from zlayer.model.text_references import fill_in
from zlayer.spec import parse

_REPLACED = ("/etc/localtime", "/etc/timezone", "/dev/random", "/dev/urandom")  # by TZ, and by the usual devices


def compare(theirs: dict[str, Any], ours: Service, others: Mapping[str, Service], folder: Path) -> Iterator[tuple]:
    """Yield the compose key, Compose's value and zlayer's value."""
    env = {name: fill_in(env_source(value)[1], lambda *_: "") for name, value in ours.env.items()}
    wanted = {name: value for name, value in theirs.get("environment", {}).items() if value is not None}
    yield "environment", wanted, {name: value for name, value in env.items() if name != "TZ" or name in wanted}
    yield "image", theirs.get("image", ours.image.name), ours.image.name
    yield "command", theirs.get("command") or [], [*(ours.command.args or ())]
    yield "entrypoint", theirs.get("entrypoint") or [], [*(ours.command.entrypoint or ())]
    yield "working_dir", theirs.get("working_dir"), ours.command.workdir
    yield "user", theirs.get("user"), ours.user
    yield "read_only", theirs.get("read_only", False), ours.read_only
    kind, *words = theirs.get("healthcheck", {}).get("test", ["NONE"])
    if kind != "NONE" and ours.rtype == "service":
        yield "healthcheck", ["/bin/sh", "-c"] * (kind == "CMD-SHELL") + words, [*ours.health.check.argv]
    needed = {service_name(name) for name in theirs.get("depends_on", ())} & others.keys()
    yield "depends_on", needed, {one.service for one in ours.depends}
    listens = {(one.listen, one.port) for other in others.values() for one in other.endpoints}
    if not ours.network.host and not any(one.hosts for one in ours.endpoints):
        ports = {
            (int(one["published"]), one["target"])
            for one in theirs.get("ports", ())
            if one.get("published", "").isdigit()
        }
        yield "ports", ports, ports & listens
    places = {one.target: one.host or (one.source and os.path.normpath(folder / one.source)) for one in ours.volumes}
    copied = {*(one.target for one in ours.files), *(one.path for one in ours.devices)}
    for mount in theirs.get("volumes", ()):
        target = posixpath.normpath(mount["target"])
        if target not in (*_REPLACED, *copied):
            source = os.path.normpath(mount["source"]) if mount["type"] == "bind" else None
            yield "volumes", (target, source), (target, places.get(target, "missing"))


@pytest.mark.parametrize("name", NAMES)
def test_a_project_has_the_values_of_docker_compose(name: str, tmp_path: Path) -> None:
    folder, files = PROJECTS / name, files_of(PROJECTS / name)
    environment = {"HOME": str(tmp_path), "PWD": str(folder), "DOCKER_HOST": f"unix://{tmp_path}/none"}
    argv = [
        PROGRAMS / "cli-plugins" / "docker-compose",
        *(f"--file={file}" for file in files),
        "config",
        "--format=json",
    ]
    done = subprocess.run(argv, cwd=folder, env=environment, capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stderr
    converted = convert(files, Disk(read_if_exists, list_names), environment, direct=Direct())
    services = parse(converted.text, source=name, limits=SpecLimits(), folder=str(folder)).require().services
    reported = {remark.place for remark in converted.remarks if "left out" in remark.text}
    silent = []
    for old_name, theirs in json.loads(done.stdout.replace("$$", "$"))["services"].items():
        if f"services.{old_name}" not in reported:
            for key, wanted, found in compare(theirs, services[service_name(old_name)], services, folder):
                if wanted != found and not any(place.endswith(f".{key}") for place in reported):
                    silent.append((old_name, key, wanted, found))
    assert silent == []
