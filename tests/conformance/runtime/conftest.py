"""The container runtimes: each test of this folder runs on all of rig.runtimes.KINDS, and with the newest runc."""

from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path

import pytest
from rig.node.containerd import Containerd
from rig.node.runtimes import KINDS, NEWEST_RUNC_KIND, Machine, busybox_layer, clean_runtime, new_machine, run_to_end

from zlayer.node.runtime import Runtime


@pytest.fixture(scope="session")
def layer(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A root file system of busybox, as one layer."""
    return busybox_layer(tmp_path_factory.mktemp("layer"))


LONG_KINDS = ("oci-runc", "containerd-crun", NEWEST_RUNC_KIND)  # the two other kinds use runc and crun, too
ALL_KINDS = (*KINDS, NEWEST_RUNC_KIND)


@pytest.fixture(params=[pytest.param(kind, marks=[pytest.mark.long] * (kind in LONG_KINDS)) for kind in ALL_KINDS])
def kind(request: pytest.FixtureRequest) -> str:
    """The name of the runtime under test."""
    return str(request.param)


@pytest.fixture(scope="session")
def daemons() -> Iterator[Callable[[], Containerd]]:
    """`daemons()` returns the containerd of this test process, started on the first call."""
    started: list[Containerd] = []

    def give() -> Containerd:
        if not started:
            started.append(Containerd())
            started[0].start()
        return started[0]

    yield give
    for one in started:
        one.close()


@pytest.fixture
def containerd(kind: str, daemons: Callable[[], Containerd]) -> Containerd | None:
    """The containerd of the runtime; None for runtimes without a daemon."""
    return daemons() if kind.startswith("containerd") else None


@pytest.fixture
def machine(layer: Path, kind: str, containerd: Containerd | None) -> Iterator[Machine]:
    """A separate instance for each test."""
    with new_machine(layer, kind, containerd) as made:
        yield made


@pytest.fixture
async def runtime(machine: Machine) -> AsyncIterator[Runtime]:
    """A runtime whose containers are removed afterwards; the test fails if anything of them remains."""
    async with clean_runtime(machine) as made:
        yield made


@pytest.fixture
def run():
    """`await run(runtime, spec)` returns a `Ran`. A fixture, because test modules do not import each other."""
    return run_to_end
