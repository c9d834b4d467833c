"""One compose project under the real Docker Engine and under zlayer, and the facts in which its containers differ.

Facts come from facts.sh, and accepted differences are in differences.py.
"""

import json
import shlex
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from rig.cli.docker_engine import DockerEngine
from rig.convert.differences import INTENDED, KNOWN, Difference
from rig.convert.project_folder import ProjectFolder
from zlayer.convert import service_name

FACTS = Path(__file__).with_name("facts.sh").read_text()
STARTED = "awk '{print $22}' /proc/${MAIN:-1}/stat"
Facts = dict[tuple[str, str, str], str]  # by kind, service and subject
Service = dict[str, Any]  # as `docker compose config` prints it


class UnderDocker:
    """The project's copy that Compose runs."""

    def __init__(self, docker: DockerEngine, folder: Path) -> None:
        self.docker = docker
        self.folder = folder

    def up(self) -> None:
        self._compose("up", "--detach", "--remove-orphans", "--pull", "never")

    def down(self) -> None:
        self._compose("down", "--volumes", "--timeout", "0", check=False)

    def run(self, service: str, *argv: str) -> str:
        return "".join(self.docker.run("exec", first, *argv, check=False) for first in self._containers(service)[:1])

    def count(self, service: str) -> int:
        return len(self._containers(service))

    def project(self) -> dict[str, Any]:
        return json.loads(self._compose("config", "--format", "json"))

    def _containers(self, service: str) -> list[str]:
        """Ask without Compose, which needs ten times the CPU time."""
        labels = (f"project.working_dir={self.folder}", f"service={service}")
        filters = (f"--filter=label=com.docker.compose.{label}" for label in labels)
        return sorted(self.docker.run("ps", "--format={{.Names}}", *filters).split())

    def _compose(self, *argv: str, check: bool = True) -> str:
        return self.docker.run("compose", *argv, folder=self.folder, check=check)


class UnderZlayer:
    """The project's copy that `zlayer ship` deploys."""

    def __init__(self, project: ProjectFolder) -> None:
        self.project = project
        self.folder = project.path

    def up(self) -> None:
        self.project.type("ship", "--yes")

    def run(self, service: str, *argv: str) -> str:
        done = self.project.node.zlayer("exec", f"{self._name(service)}/1", "--", *argv, check=False)
        print(f"{service}: exit code {done.returncode}: {done.stderr[-300:]}\n" * bool(done.returncode), end="")
        return done.stdout.strip()

    def count(self, service: str) -> int:
        return sum(one["phase"] == "running" for one in self.project.node.replicas(self._name(service)))

    def _name(self, service: str) -> str:
        return f"{self.project.name}/{service_name(service)}"


Side = UnderDocker | UnderZlayer


class Comparison:
    """Collects the differences of all steps. `shell`: the command to which a script is the last argument."""

    def __init__(self, theirs: UnderDocker, ours: UnderZlayer, shell: tuple[str, ...] = ("sh", "-c")) -> None:
        self.sides = (theirs, ours)
        self.unexpected: list[str] = []
        self.accepted: set[Difference] = set()
        self.services: Mapping[str, Service] = {}  # those of the last step
        self.facts: list[Facts] = [{}, {}]
        self._shell = shell

    def run(self, side: Side, service: str, script: str) -> str:
        """Return the output of a script in the service's first container."""
        return side.run(service, *self._shell, script)

    def write_markers(self, step: str) -> None:
        """Add a line to each mounted file, and to a file in each mounted folder."""
        for side in self.sides:
            for name, service in self.services.items():
                lines = (
                    f'file={target}; [ -d {target} ] && file="$file/marker"; echo {name} {target} {step} >>"$file"'
                    for target in map(shlex.quote, _targets_of(service))
                )
                self.run(side, name, "\n".join(lines))

    def crash(self) -> None:
        """Let each service exit with an error, and wait until those with a restart policy run again."""
        wait = self.sides[1].project.node.wait
        for side in self.sides:
            for name, service in self.services.items():
                old = self.run(side, name, f"{STARTED}; kill -USR1 ${{MAIN:-1}}")
                if service.get("restart", "no") != "no":
                    wait(lambda s=side, n=name, old=old: self.run(s, n, STARTED) not in ("", old), f"{name} again", 60)
                    count = service.get("deploy", {}).get("replicas", 1)
                    wait(lambda s=side, n=name, count=count: s.count(n) >= count, f"all replicas of {name}", 60)
            side.up()  # starts the others, and waits until the services are ready

    def compare(self, step: str, services: Mapping[str, Service], calls: str) -> None:
        """Read the facts of both sides. `calls`: a script that prints further facts in each container."""
        self.services = services
        self.facts = [self._read(side, old, calls) for side, old in zip(self.sides, self.facts, strict=True)]
        for kind, service, subject in sorted(self.facts[0].keys() | self.facts[1].keys()):
            theirs, ours = (one.get((kind, service, subject)) for one in self.facts)
            if theirs != ours and subject != "started":
                text = f"{kind} {subject}: {theirs} -> {ours}"
                rows = {row for row in (*INTENDED, *KNOWN) if row.allows(text, step)}
                self.accepted |= rows
                self.unexpected += [] if rows else [f"{step}: {service}: {text}"]
        print(f"{step}: {len(self.facts[0])} facts")

    def _read(self, side: Side, before: Facts, calls: str) -> Facts:
        names = []
        for name, service in self.services.items():
            networks = service.get("networks", {}).values()
            aliases = (alias for network in networks for alias in (network or {}).get("aliases", ()))
            names += [name, service.get("container_name", f"{side.folder.name}-{name}-1"), *aliases]
        facts: Facts = {}
        for name, service in self.services.items():
            settings = f"TARGETS='{' '.join(_targets_of(service))}' NAMES='{' '.join(names)}'"
            for line in self.run(side, name, f"{settings}\n{FACTS}\n{calls}\ntrue").splitlines():
                kind, _, rest = line.partition(" ")
                subject, _, value = rest.partition("=")
                facts[kind, name, subject] = value
            started = ("process", name, "started")
            assert started in facts, f"{name} does not run in {side.folder}"
            facts["step", name, "replaced"] = "no" if before.get(started) == facts[started] else "yes"
            facts["step", name, "replicas"] = str(side.count(name))
        return facts


def _targets_of(service: Service) -> list[str]:
    secrets = (one.get("target") or f"/run/secrets/{one['source']}" for one in service.get("secrets", ()))
    return [*(one["target"] for key in ("volumes", "configs") for one in service.get(key, ())), *secrets]
