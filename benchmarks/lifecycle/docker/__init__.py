"""The life of a project on zlayer, and on Docker with Traefik: with Compose, and with Swarm."""

import contextlib
import functools
import statistics
import time
from collections.abc import Callable, Iterator, Sequence

import msgspec

from benchmarks.lifecycle.docker import measurements
from benchmarks.lifecycle.docker.platforms import Platform, running_platforms
from benchmarks.lifecycle.docker.projects import Project
from benchmarks.plan import Case, Contestant, Notes, Plan, Sample

MANY, ONE, WITH_DATABASE = Project(20), Project(1), Project(1, has_database=True)
QUICK_SERVICES = 3
REST_S = 30.0  # before idle platforms are measured; by then, they have freed the memory that they used for the starts
Measure = Callable[[Platform, Project], Sample]


class Stage:
    """What the cases share while the benchmark is open."""

    platforms: Sequence[Platform]
    notes: Notes


class Measured:
    """One measurement on one platform. Keeps its samples."""

    def __init__(self, platform: Platform, measure: Measure, project: Project) -> None:
        self.name = platform.name
        self._measure = functools.partial(measure, platform, project)
        self.samples: list[Sample] = []

    def measure(self) -> Sample:
        """Measure once. Raises MeasureError."""
        self.samples.append(self._measure())
        return self.samples[-1]


class StackCase(msgspec.Struct, frozen=True):
    """One measurement, on all platforms."""

    stage: Stage
    name: str
    unit: str
    limit_s: float
    measure: Measure
    project: Project
    is_deployed: bool = True  # whether the project runs before the first round
    rest_s: float = 0.0  # between that deploy and the first round

    @contextlib.contextmanager
    def contestants(self, plan: Plan) -> Iterator[Sequence[Contestant]]:
        """Yield all platforms. The project keeps running afterwards, because the next case may need it."""
        project, platforms = self.project, self.stage.platforms
        if plan.is_quick:
            project = msgspec.structs.replace(project, services=min(project.services, QUICK_SERVICES))
        is_new = any(platform.project != project for platform in platforms)
        for platform in platforms:
            measurements.provide(platform, project) if self.is_deployed else platform.remove()
        if is_new and not plan.is_quick:
            time.sleep(self.rest_s)
        contestants = [Measured(platform, self.measure, project) for platform in platforms]
        yield contestants
        self._note(contestants, plan)

    def _note(self, contestants: Sequence[Measured], plan: Plan) -> None:
        """Add the quantities that all platforms have to the page: their medians, but the sum of failed requests."""
        beside = {one.name: [sample.beside for sample in one.samples] for one in contestants if one.samples}
        rounds = [quantities for own in beside.values() for quantities in own]
        for quantity in sorted({name for one in rounds for name in one if all(name in other for other in rounds)}):
            is_sum = quantity == measurements.FAILED
            combine: Callable[[list[float]], float] = sum if is_sum else statistics.median
            values = {name: combine([one[quantity] for one in own]) for name, own in beside.items()}
            title = f"{self.name}, {quantity}{' in all rounds' if is_sum else ''}"
            self.stage.notes.beside[title] = values
            plan.say(f"{title}: {'  '.join(f'{name} {value:.4g}' for name, value in values.items())}")


class DockerBench:
    """A complete node and two Docker Engines. They have the images before anything is measured."""

    def __init__(self) -> None:
        self._stage = Stage()
        case = functools.partial(StackCase, self._stage)
        request_1, request_16 = (functools.partial(measurements.request, connections=count) for count in (1, 16))
        self.cases: tuple[Case, ...] = (
            case("stack-request-1", "wall_us", 100.0, request_1, WITH_DATABASE),
            case("stack-request-16", "wall_us", 100.0, request_16, WITH_DATABASE),
            case("stack-update", "wall_s", 120.0, measurements.update, ONE),
            case("stack-recovery", "wall_s", 120.0, measurements.recover, ONE, is_deployed=False),
            case("stack-deploy", "wall_s", 240.0, measurements.deploy, MANY, is_deployed=False),
            case("stack-idle-memory", "pss_mb", 120.0, measurements.idle_memory, MANY, rest_s=REST_S),
            case("stack-idle-cpu", "cpu_percent", 100.0, measurements.idle_cpu, MANY, rest_s=REST_S),
        )

    @contextlib.contextmanager
    def opened(self, plan: Plan, notes: Notes) -> Iterator[None]:
        """Start the platforms. Each runs both images once, which also loads its programs into the page cache."""
        with running_platforms(plan.folder, notes.versions) as platforms:
            self._stage.platforms, self._stage.notes = platforms, notes
            for platform in platforms:
                measurements.provide(platform, WITH_DATABASE)
            yield


BENCH = DockerBench()
