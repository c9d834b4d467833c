"""The types that benchmarks implement, and the records that they exchange with the common code."""

import contextlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Protocol, runtime_checkable

import msgspec

ROOT = Path(__file__).parents[1]
RESULTS = ROOT / "benchmarks" / "results"  # committed; only complete runs write here
SCRATCH = ROOT / "build" / "benchmarks"  # results of --quick and --case runs


class MeasureError(Exception):
    """A measurement is impossible: a tool is missing, a program does not start, or an answer is wrong. Says what to
    do."""


class Plan(msgspec.Struct, frozen=True):
    """The options of one run of the benchmarks."""

    cases: tuple[str, ...]
    rounds: int
    is_quick: bool
    folder: Path  # temporary; removed when the run ends
    say: Callable[[str], None]
    earlier: str = ""  # path of an earlier build, which replaces all other contestants
    is_together: bool = False  # whether the contestants of a round run at the same time
    is_alone: bool = False  # whether only zlayer is measured


class Sample(msgspec.Struct, frozen=True):
    """One measurement of one contestant: the figure that the goals refer to, and additional quantities."""

    figure: float
    beside: Mapping[str, float] = {}  # maps a quantity with its unit, such as "wall requests/s", to its value


class Contestant(Protocol):
    """zlayer or a program that it is compared with, ready for repeated measurements."""

    @property
    def name(self) -> str:
        """The name in the table, such as zlayer, nginx or podman."""

    def measure(self) -> Sample:
        """Measure once, in a limited time. Raises MeasureError."""


class Case(Protocol):
    """One case of a benchmark."""

    @property
    def name(self) -> str:
        """The name for `--case`, in goals and in results."""

    @property
    def unit(self) -> str:
        """The unit of the figure; less is better."""

    @property
    def limit_s(self) -> float:
        """A complete run starts no further round after this time."""

    def contestants(self, plan: Plan) -> contextlib.AbstractContextManager[Sequence[Contestant]]:
        """Start all contestants, zlayer first; stop them at the end of the context."""


@runtime_checkable
class PacedCase(Protocol):
    """A case whose time is decided by an emulated link or a sleeping app, so that its rounds are long and alike."""

    @property
    def most_rounds(self) -> int:
        """The number of rounds in a complete run."""

    @property
    def is_together(self) -> bool:
        """Whether the contestants of a round run at the same time."""


class Notes(msgspec.Struct):
    """Additional results of a benchmark: versions of the other programs, phases, costs that only zlayer has."""

    versions: dict[str, str] = {}
    beside: dict[str, object] = {}


class Bench(Protocol):
    """One benchmark."""

    cases: Sequence[Case]

    def opened(self, plan: Plan, notes: Notes) -> contextlib.AbstractContextManager[None]:
        """Set up what all cases share, such as a registry or a node, and measure what is measured once."""


@contextlib.contextmanager
def nothing_shared() -> Iterator[None]:
    """For benchmarks whose cases share nothing."""
    yield
