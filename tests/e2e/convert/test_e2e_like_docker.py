"""The differential test: each project runs under the real Docker Engine and by `zlayer ship`, and its containers must
see the same. It has no expected values.

A project is a folder in `projects`, whose image `probe:1` has busybox. Each folder in its `then` is an edit: its files
are copied over the project. The facts are compared after the first start, after each edit, and after a crash of all
containers. Before each step, a marker is written into each mount. Facts come from rig/convert/facts.sh, and accepted
differences are in rig/convert/differences.py.
"""

import json
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from rig.cli.docker_engine import DockerEngine
from rig.convert import differences
from rig.convert.differences import INTENDED, KNOWN
from rig.convert.project_folder import ProjectFolder
from rig.instance import Instance

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(600)]

PROJECTS = Path(__file__).parent / "projects"
FACTS = Path(differences.__file__).with_name("facts.sh").read_text()
STARTED = "awk '{print $22}' /proc/1/stat"
Facts = dict[tuple[str, str, str], str]  # by kind, service and subject


class UnderDocker:
    def __init__(self, docker: DockerEngine, folder: Path) -> None:
        self.docker = docker
        self.folder = folder

    def up(self) -> None:
        self.docker.run("compose", "up", "--detach", "--remove-orphans", "--pull", "never", folder=self.folder)

    def run(self, service: str, script: str) -> str:
        return self.docker.run("compose", "exec", "-T", service, "sh", "-c", script, folder=self.folder, check=False)

    def count(self, service: str) -> int:
        return len(self.docker.run("compose", "ps", "--quiet", service, folder=self.folder).split())

    def services(self) -> dict[str, Any]:
        return json.loads(self.docker.run("compose", "config", "--format", "json", folder=self.folder))["services"]


class UnderZlayer:
    def __init__(self, project: ProjectFolder) -> None:
        self.project = project
        self.folder = project.path

    def up(self) -> None:
        self.project.type("ship", "--yes")

    def run(self, service: str, script: str) -> str:
        name = f"{self.project.name}/{service}/1"
        return self.project.node.zlayer("exec", name, "--", "sh", "-c", script, check=False).stdout.strip()

    def count(self, service: str) -> int:
        return sum(one["phase"] == "running" for one in self.project.node.replicas(f"{self.project.name}/{service}"))


Side = UnderDocker | UnderZlayer


@pytest.fixture(scope="module")
def docker(module_node: Instance) -> Iterator[DockerEngine]:
    """An engine in its own network. The node has the same image."""
    with DockerEngine(settings={"dns": ["127.0.0.1"]}) as engine:
        engine.import_busybox("probe:1")
        engine.run("save", "--output", str(engine.base / "probe.tar"), "probe:1")
        module_node.zlayer("push", str(engine.base / "probe.tar"))
        yield engine


def targets_of(service: dict[str, Any]) -> list[str]:
    secrets = (one.get("target") or f"/run/secrets/{one['source']}" for one in service.get("secrets", ()))
    return [*(one["target"] for key in ("volumes", "configs") for one in service.get(key, ())), *secrets]


def read_facts(side: Side, services: dict[str, Any], before: Facts) -> Facts:
    names, places = [], []
    for name, service in services.items():
        aliases = (alias for network in service["networks"].values() for alias in (network or {}).get("aliases", ()))
        names += [name, service.get("container_name", f"{side.folder.name}-{name}-1"), *aliases]
        places += [f"{name}:{port}" for port in re.findall(r"httpd -p (\d+)", str(service.get("command")))]
    facts: Facts = {}
    for name, service in services.items():
        settings = f"TARGETS='{' '.join(targets_of(service))}' NAMES='{' '.join(names)}' PLACES='{' '.join(places)}'"
        for line in side.run(name, f"{settings}\n{FACTS}").splitlines():
            kind, _, rest = line.partition(" ")
            subject, _, value = rest.partition("=")
            facts[kind, name, subject] = value
        started = ("process", name, "started")
        assert started in facts, f"{name} does not run in {side.folder}"
        facts["step", name, "replaced"] = "no" if before.get(started) == facts[started] else "yes"
        facts["step", name, "replicas"] = str(side.count(name))
    return facts


def write_markers(side: Side, services: dict[str, Any], step: str) -> None:
    for name, service in services.items():
        for target in targets_of(service):
            marker = f"{name} {target} before {step}"
            side.run(
                name, f"if [ -d {target} ]; then echo {marker} >>{target}/marker; else echo {marker} >>{target}; fi"
            )


def crash(side: Side, services: dict[str, Any], node: Instance) -> None:
    for name in services:
        started = side.run(name, f"{STARTED}; kill -USR1 1")
        node.wait(lambda name=name, old=started: side.run(name, STARTED) not in ("", old), f"{name} to restart", 60)
    for name in services:
        node.wait(lambda name=name: side.count(name) >= services[name].get("deploy", {}).get("replicas", 1), name, 60)
    side.up()  # waits until the services are ready


@pytest.mark.parametrize("name", sorted(path.name for path in PROJECTS.iterdir()))
def test_a_project_behaves_as_under_docker(name: str, docker: DockerEngine, shared: Instance, tmp_path: Path) -> None:
    theirs = UnderDocker(docker, tmp_path / "docker" / name)
    sides = (theirs, UnderZlayer(ProjectFolder(shared, tmp_path / "zlayer", name)))
    edits = {"start": PROJECTS / name} | {path.name: path for path in sorted((PROJECTS / name).glob("then/*"))}
    facts: list[Facts] = [{}, {}]
    services: dict[str, Any] = {}
    unexpected, seen = [], set()
    try:
        for step in (*edits, "crash"):
            for side in sides:
                write_markers(side, services, step)
                if step == "crash":
                    crash(side, services, shared)
                else:
                    side.folder.mkdir(parents=True, exist_ok=True)
                    subprocess.run(["cp", "-R", "--preserve=mode", f"{edits[step]}/.", side.folder], check=True)
                    shutil.rmtree(side.folder / "then", ignore_errors=True)
                    side.up()
            services = theirs.services()
            facts = [read_facts(side, services, before) for side, before in zip(sides, facts, strict=True)]
            for kind, service, subject in sorted(facts[0].keys() | facts[1].keys()):
                values = [one.get((kind, service, subject)) for one in facts]
                if values[0] != values[1] and subject != "started":
                    text = f"{kind} {subject}: {values[0]} -> {values[1]}"
                    rows = {row for row in (*INTENDED, *KNOWN) if row.allows(text, step)}
                    seen |= rows
                    unexpected += [] if rows else [f"{step}: {service}: {text}"]
            print(f"{step}: {len(facts[0])} facts")
    finally:
        docker.run("compose", "down", "--volumes", "--timeout", "0", folder=theirs.folder, check=False)
    assert not unexpected, "\n".join(unexpected)
    gone = [row.facts for row in (*INTENDED, *KNOWN) if row.project == name and row not in seen]
    assert not gone, f"remove these rows from rig/convert/differences.py: {gone}"
