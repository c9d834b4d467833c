"""One compose file on zlayer, and on Docker Compose with Traefik."""

import contextlib
import functools
from collections.abc import Iterator

from benchmarks.lifecycle.docker import REST_S, StackCase, Stage, measurements
from benchmarks.lifecycle.docker.platforms import running_platforms
from benchmarks.lifecycle.docker.projects import Project
from benchmarks.plan import Case, Notes, Plan

MANY, ONE = Project(20, is_compose_file=True), Project(1, is_compose_file=True)


class ComposeBench:
    """A complete node and a Docker Engine. They have the image before anything is measured."""

    def __init__(self) -> None:
        self._stage = Stage()
        case = functools.partial(StackCase, self._stage)
        self.cases: tuple[Case, ...] = (
            case("stack-deploy", "wall_s", 300.0, measurements.deploy, MANY, is_deployed=False),
            case("stack-idle-memory", "pss_mb", 120.0, measurements.idle_memory, MANY, rest_s=REST_S),
            case("stack-idle-cpu", "cpu_percent", 100.0, measurements.idle_cpu, MANY, rest_s=REST_S),
        )

    @contextlib.contextmanager
    def opened(self, plan: Plan, notes: Notes) -> Iterator[None]:
        """Start the platforms. Each runs the image once, which also loads its programs into the page cache."""
        with running_platforms(plan.folder, notes.versions, has_swarm=False) as platforms:
            self._stage.platforms, self._stage.notes = platforms, notes
            for platform in platforms:
                measurements.provide(platform, ONE)
            yield


BENCH = ComposeBench()
