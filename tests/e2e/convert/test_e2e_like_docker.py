"""The differential test: each project runs under the real Docker Engine and by `zlayer ship`, and its containers must
see the same. It has no expected values.

A project is a folder in `projects`, whose image `probe:1` has busybox. Each folder in its `then` is an edit: its files
are copied over the project. The facts are compared after the first start, after each edit, and after a crash of all
containers. Before each step, a marker is written into each mount.
"""

import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from rig.cli.docker_engine import DockerEngine
from rig.convert.differences import INTENDED, KNOWN
from rig.convert.project_folder import ProjectFolder
from rig.convert.side_by_side import Comparison, Service, UnderDocker, UnderZlayer
from rig.instance import Instance

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

PROJECTS = Path(__file__).parent / "projects"
OTHER_PROJECTS = sorted({path.name for path in PROJECTS.iterdir()} - {"mounts"})


@pytest.fixture(scope="module")
def docker(module_node: Instance) -> Iterator[DockerEngine]:
    """An engine in its own network. The node has the same image."""
    with DockerEngine(settings={"dns": ["127.0.0.1"]}) as engine:
        engine.import_busybox("probe:1")
        engine.run("save", "--output", str(engine.base / "probe.tar"), "probe:1")
        module_node.zlayer("push", str(engine.base / "probe.tar"))
        yield engine


def requests_to(services: dict[str, Service]) -> str:
    """Return a script that prints a fact for each web server of the project that answers."""
    return "\n".join(
        f"timeout 2 wget -qO- http://{name}:{port}/ 2>&1 | grep -q HTTP/1 && echo port {name}:{port}=answers"
        for name, service in services.items()
        for port in re.findall(r"httpd -p (\d+)", str(service.get("command")))
    )


@pytest.mark.parametrize("name", ["mounts", *(pytest.param(name, marks=pytest.mark.long) for name in OTHER_PROJECTS)])
def test_a_project_behaves_as_under_docker(name: str, docker: DockerEngine, shared: Instance, tmp_path: Path) -> None:
    theirs = UnderDocker(docker, tmp_path / "docker" / name)
    both = Comparison(theirs, UnderZlayer(ProjectFolder(shared, tmp_path / "zlayer", name)))
    edits = {"start": PROJECTS / name} | {path.name: path for path in sorted((PROJECTS / name).glob("then/*"))}
    try:
        for step, files in edits.items():
            both.write_markers(step)
            for side in both.sides:
                side.folder.mkdir(parents=True, exist_ok=True)
                subprocess.run(["cp", "-R", "--preserve=mode", f"{files}/.", side.folder], check=True)
                shutil.rmtree(side.folder / "then", ignore_errors=True)
                side.up()
            services = theirs.project()["services"]
            both.compare(step, services, requests_to(services))
        both.write_markers("crash")
        both.crash()
        both.compare("crash", services, requests_to(services))
    finally:
        theirs.down()
    assert not both.unexpected, "\n".join(both.unexpected)
    gone = [row.facts for row in (*INTENDED, *KNOWN) if row.project == name and row not in both.accepted]
    assert not gone, f"remove these rows from rig/convert/differences.py: {gone}"
