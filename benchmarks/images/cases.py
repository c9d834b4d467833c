"""Cases that pull an image into an empty store, or into one that already contains another image."""

import contextlib
import json
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from benchmarks.children import load_tool, output_of
from benchmarks.images.pullers import Puller, ctr, podman, zlayer
from benchmarks.images.registry import layer_files
from benchmarks.images.stage import CALL_S, Stage
from benchmarks.plan import Contestant, Plan, Sample

Open = Callable[[Stage, Path], contextlib.AbstractContextManager[Puller]]
MIB = 1 << 20


class Pull:
    """Wall seconds until the image is pulled, unpacked and synced to disk."""

    unit = "wall_s"

    def __init__(self, name: str, stage: Stage, *, image: str, limit_s: float, before: str = "") -> None:
        self.name = name
        self.limit_s = limit_s
        self._stage = stage
        self._image = image
        self._before = before

    @contextlib.contextmanager
    def contestants(self, plan: Plan) -> Iterator[Sequence[Contestant]]:
        """Yield the three clients, and the floor."""
        opens: tuple[tuple[str, Open], ...] = (("zlayer", zlayer), ("ctr", ctr), ("podman", podman))
        clients = [Measured(name, opened, self._stage, self._image, self._before) for name, opened in opens]
        yield [*clients, Floor(self._stage, self._image, self._before)]


class Floor:
    """Only inflates, hashes, writes and syncs the missing layers (benchmarks/load/pull_floor.c)."""

    name = "floor"

    def __init__(self, stage: Stage, image: str, before: str) -> None:
        self._stage = stage
        present = layer_files(stage.storage, before) if before else []
        self._layers = [str(path) for path in layer_files(stage.storage, image) if path not in present]

    def measure(self) -> Sample:
        """Write the layers once, into an empty folder."""
        with self._stage.fresh(self.name) as folder:
            self._stage.cool_down()
            done = json.loads(output_of([load_tool("pull_floor"), str(folder), *self._layers], timeout_s=CALL_S))
        steps = {f"cpu s to {step}": used_s for step, used_s in done["cpu_s"].items()}
        return Sample(done["wall_s"], {"cpu s": sum(steps.values()), **steps})


class Measured:
    """One client, with a new store for each measurement."""

    def __init__(self, name: str, opened: Open, stage: Stage, image: str, before: str) -> None:
        self.name = name
        self._open = opened
        self._stage = stage
        self._image = image
        self._before = before

    def measure(self) -> Sample:
        """Pull the image once. An image that must exist already is pulled before, without being measured."""
        with self._stage.fresh(self.name) as folder, self._open(self._stage, folder) as puller:
            if self._before:
                puller.pull(self._stage.reference(self._before))
            done = puller.pull(self._stage.reference(self._image))
        beside = {
            "cpu s": done.cpu_s,
            "peak MiB": done.peak_bytes / MIB,
            "peak above idle MiB": (done.peak_bytes - done.idle_bytes) / MIB,
        }
        return Sample(done.wall_s, beside)
