"""The notes of a case of `lifecycle-docker`."""

from types import SimpleNamespace

from benchmarks.lifecycle.docker import StackCase, Stage
from benchmarks.plan import Notes, Plan, Sample


def test_a_comparison_of_checkouts_leaves_the_unmeasured_peers_out(tmp_path):
    stage = Stage()
    stage.notes = Notes()
    stage.platforms = [SimpleNamespace(name=name, project=None, remove=lambda: None) for name in ("zlayer", "compose")]
    case = StackCase(stage, "update", "wall_s", 1.0, lambda *_: Sample(1.0, {"cpu s": 0.5}), None, is_deployed=False)
    with case.contestants(Plan((), 1, False, tmp_path, print)) as contestants:
        contestants[0].measure()
    assert stage.notes.beside == {"update, cpu s": {"zlayer": 0.5}}
