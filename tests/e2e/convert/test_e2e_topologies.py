"""Large compose projects, with a probe as every program, run as under Docker: also after an edit, after a reordering of
their services, and after a crash of all containers. Each container calls every port of every service.

COMPOSE_PROJECTS names other folders than the samples, separated by spaces. Each has a compose.yaml without `build`.
"""

import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml
from rig.cli.docker_engine import DockerEngine
from rig.convert import probe
from rig.convert.compose_projects import PROJECTS, files_of
from rig.convert.project_folder import ProjectFolder
from rig.convert.side_by_side import Comparison, UnderDocker, UnderZlayer
from rig.instance import Instance

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(900)]

SAMPLES = [PROJECTS / name for name in ("analytics", "community", "papers")]
FOLDERS = [Path(path) for path in os.environ.get("COMPOSE_PROJECTS", "").split()] or SAMPLES


@pytest.fixture(scope="module")
def docker() -> Iterator[DockerEngine]:
    with DockerEngine(settings={"dns": ["127.0.0.1"]}) as engine:
        probe.compile_probe(engine.base)
        yield engine


def reverse_services(file: Path) -> None:
    document = yaml.compose(file.read_text())
    next(value for key, value in document.value if key.value == "services").value.reverse()
    file.write_text(yaml.serialize(document))


@pytest.mark.parametrize("source", FOLDERS, ids=lambda path: path.name)
def test_a_topology_equals_docker(source: Path, docker: DockerEngine, shared: Instance, tmp_path: Path) -> None:
    theirs = UnderDocker(docker, shutil.copytree(source, tmp_path / "docker" / source.name))
    project = theirs.project()
    ours = UnderZlayer(ProjectFolder(shared, tmp_path / "zlayer", project["name"]))
    shutil.copytree(source, ours.folder, dirs_exist_ok=True)
    services = project["services"]
    probe.refuse_machine_rights(services, theirs.folder)
    shared.zlayer("push", str(probe.write_images(docker, docker.base / "probe", services)))
    override, both = probe.override_of(services), Comparison(theirs, ours, probe.SHELL)
    running = {name: services[name] for name in override["services"]}
    try:
        for step in ("start", "edit", "reordering", "crash"):
            both.write_markers(step)
            if step == "edit":
                override["services"][max(running)]["environment"]["EDITED"] = "yes"
            for side in both.sides if step != "crash" else ():
                file = Path(files_of(side.folder)[0])
                file.with_suffix(f".override{file.suffix}").write_text(yaml.safe_dump(override))
                if step == "reordering":
                    reverse_services(file)
                side.up()
            if step == "crash":
                both.crash()
            both.compare(step, running, probe.calls_of(services))
            assert all(
                ("http", name, f"{name}:{ports[-1]}") in both.facts[0]
                for name, ports in probe.ports_of(services).items()
            )
    finally:
        theirs.down()
    assert not both.unexpected, "\n".join(both.unexpected)
