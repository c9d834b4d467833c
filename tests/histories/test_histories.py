"""Simulated histories: some random ones, and those that once showed a fault."""

import asyncio

import pytest

from histories.simulated import method_of, simulate
from histories.simulated_nodes import Node, Replica
from histories.simulated_server import STANDBY
from histories.steps import Step, make_history, shrink
from zlayer.data.databases.seed_making import SeedMaking
from zlayer.data.previews import Previews
from zlayer.errors import HostError
from zlayer.model.storage.moments_core import find_covering

STREAMING, COPIED = Step("deploy", "streaming"), Step("deploy", "copied")
BACKUP, RESTORE, UNDO = Step("backup", "", 17.0), Step("restore"), Step("restore --undo")
PLAIN, SHIP = Step("deploy", "plain"), Step("ship preview", "a")
POWER_OFF = Step("power off", "home", 17.0)
FAILING_RELEASE, RENAME = Step("edit", "convert-beside-failing-release", 150.0), Step("edit", "rename")
PASSWORD = Step("edit", "other-password")
NEW_VOLUME, NO_FOLDER = Step("edit", "new-volume"), Step("return without folder", "home")
KEPT = {
    "down after a power cut": (STREAMING, POWER_OFF, Step("down")),
    "no standby after a power cut": (STREAMING, POWER_OFF, Step("deploy", "plain")),
    "no copies after a power cut": (COPIED, POWER_OFF, Step("deploy", "plain")),
    "a database without its folder": (STREAMING, BACKUP, Step("return without folder", "home", 150.0)),
    "a restore while the standby with the only data is cut off": (
        STREAMING,
        BACKUP,
        Step("cut", "standby", 2.5),
        Step("return without folder", "home", 1.0),
        Step("restore", "", 150.0),
    ),
    "a new standby on the node that still has the earlier one": (
        *(STREAMING._replace(wait_s=45.0), BACKUP, Step("cut", "standby", 45.0), RESTORE._replace(wait_s=45.0)),
        Step("power off", "home", 150.0),
    ),
    "a takeover after an undo": (STREAMING, BACKUP, RESTORE, UNDO, POWER_OFF, Step("node lost", "home")),
    "a move during a restore": (
        Step("deploy", "plain"),
        BACKUP,
        Step("target", "slow", 17.0),
        Step("restore", "", 1.0),
        Step("move", "other"),
    ),
    "a node that returns after a release": (
        Step("deploy", "plain"),
        BACKUP,
        POWER_OFF,
        Step("release", "", 1.0),
        Step("return without folder", "other"),
    ),
    "a lost node without a copy": (Step("deploy", "plain"), BACKUP, POWER_OFF),
    "a move to the node of the copy": (COPIED, Step("move", "standby", 17.0), POWER_OFF),
    "a power cut at the end of a restore": (
        STREAMING,
        BACKUP,
        Step("restore", "", 6.0),
        Step("node lost", "home", 1.0),
    ),
    "a moved volume without its folder": (
        Step("deploy", "plain"),
        Step("down", "", 0.3),
        Step("move", "other", 45.0),
        Step("return without folder", "home", 45.0),
    ),
    "a preview without its seed's files": (PLAIN, BACKUP, SHIP, Step("return without folder", "home")),
    "converted data beside a failing release": (PLAIN, FAILING_RELEASE),
    "converted data beside a failing service": (PLAIN, Step("edit", "convert-beside-failing-service", 150.0)),
    "two roll-backs in a row": (PLAIN, FAILING_RELEASE, FAILING_RELEASE),
    "another password, and no client that waits for it": (PLAIN, PASSWORD),
    "a backup with the password of an undone revision": (PLAIN, PASSWORD, BACKUP, Step("rollout undo"), RESTORE),
    "a backup with the password of a removed deployment": (PLAIN, BACKUP, PASSWORD, Step("down"), PLAIN, RESTORE),
    "a copy with the former password": (COPIED, PASSWORD._replace(wait_s=10.0), POWER_OFF, Step("node lost", "home")),
    "a former copy with the former password": (PLAIN, Step("move", "other"), PASSWORD, Step("move --former")),
    "a lost node with two volumes": (PLAIN, BACKUP, NEW_VOLUME, POWER_OFF),
    "a lost node with a host folder": (PLAIN, BACKUP, Step("edit", "host-folder"), POWER_OFF),
    "a volume that is added during a copy": (
        *(COPIED._replace(wait_s=45.0), Step("move", "standby", 150.0), Step("edit", "convert", 6.0)),
        *(Step("return without folder", "other", 45.0), Step("power off", "other", 2.5), Step("return", "", 6.0)),
        Step("edit", "new-volume", 150.0),
    ),
    "a standby that could convert its data first": (
        *(STREAMING._replace(wait_s=45.0), Step("move", "standby", 2.5), FAILING_RELEASE._replace(wait_s=1.0)),
        *(Step("move --from-standby", "standby", 0.3), Step("node rm", "home", 2.5)),
    ),
    "a second volume during a takeover": (
        *(STREAMING._replace(wait_s=45.0), Step("edit", "new-volume", 1.0), Step("node rm", "home", 17.0)),
        *(Step("node lost", "home", 0.0), Step("deploy", "plain", 45.0)),
    ),
    "a replica of a failed revision that still waits for a node": (
        *(COPIED._replace(wait_s=45.0), FAILING_RELEASE._replace(wait_s=0.3)),
        *(Step("node rm", "home", 45.0), Step("node rm", "home", 6.0)),
    ),
    "a lost node while its former copy returns": (
        *(STREAMING._replace(wait_s=45.0), BACKUP, Step("restore", "", 150.0), Step("move --former", "", 0.0)),
        *(Step("nearly fill disk", "home", 1.0), Step("node lost", "home", 2.5)),
    ),
    "a stop during a move": (STREAMING._replace(wait_s=45.0), Step("move", "standby", 2.5), Step("stop", "", 6.0)),
    "a database with a copy and without its folder": (
        COPIED._replace(wait_s=45.0),
        Step("return without folder", "home", 45.0),
    ),
    "a lost node, a backup, and a copy without its folder": (
        COPIED,
        BACKUP,
        POWER_OFF,
        Step("return without folder", "standby"),
    ),
    "volumes on two nodes": (
        PLAIN,
        NEW_VOLUME._replace(wait_s=6.0),
        Step("down", "", 45.0),
        Step("move", "other", 150.0),
    ),
    "a leader that ends while it removes a standby": (
        STREAMING._replace(wait_s=45.0),
        BACKUP,
        PLAIN._replace(wait_s=0.0),
        Step("moment", "", 0.0),
        Step("kill leader", "", 0.3),
    ),
    "a renamed database": (PLAIN, RENAME),
    "a lost node, and a copy without its folder": (COPIED, POWER_OFF, Step("return without folder", "standby")),
}


@pytest.mark.parametrize("name", KEPT)
def test_a_history_that_showed_a_fault_breaks_no_rule(name: str) -> None:
    violation, log = simulate(KEPT[name], "files")
    assert not violation, "\n".join((violation, *log))


def test_the_copy_of_a_lost_folder_is_offered_long_before_the_next_one_is_due(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(STANDBY, "copied", "standby: {every: 24h}")
    violation, log = simulate((COPIED._replace(wait_s=45.0), NO_FOLDER._replace(wait_s=45.0)), "files")
    assert not violation
    assert "--former" in log[-1]


def test_the_leader_pauses_between_attempts_to_remove_a_standby_whose_node_just_failed() -> None:
    steps = (STREAMING._replace(wait_s=45.0), PLAIN._replace(wait_s=1.0), Step("power off", "standby", 2.5))
    assert simulate(steps, "auto")[0] == ""


@pytest.mark.parametrize("steps", [(NEW_VOLUME, Step("move", "other")), (Step("move", "other"), NEW_VOLUME)])
def test_a_former_copy_returns_although_another_volume_has_none(steps: tuple[Step, ...]) -> None:
    violation, log = simulate((PLAIN, *steps, Step("move --former"), Step("move --former")))
    assert not violation
    assert [line.partition(": ")[2] for line in log if line.startswith("volume move")] == ["done"] * 3


def test_a_restore_after_which_the_service_lacks_a_folder_does_not_succeed() -> None:
    violation, log = simulate((PLAIN, BACKUP, NEW_VOLUME, NO_FOLDER, Step("restore", "", 150.0)))
    assert not violation
    assert "but does not run yet" in next(line for line in log if line.startswith("restore"))


@pytest.mark.parametrize("first", [0, *(pytest.param(first, marks=pytest.mark.long) for first in (25, 50, 75))])
def test_random_histories_break_no_rule(first: int) -> None:
    for seed in range(first, first + 25):
        violation, log = simulate(make_history(seed), method_of(seed))
        assert not violation, "\n".join((f"seed {seed}: {violation}", *log))


@pytest.mark.parametrize(
    ("method", "broken", "rule"),
    [
        ("_remove_volumes", lambda real: lambda self, name: real(self, "shop"), "1:"),
        ("_prepare", lambda real: lambda *_: asyncio.sleep(0), "6:"),  # a coroutine that does nothing
    ],
)
def test_a_preview_that_harms_production_or_shows_its_rows_is_found(monkeypatch, method, broken, rule) -> None:
    owner = Previews if hasattr(Previews, method) else SeedMaking
    steps = (PLAIN, BACKUP, SHIP, Step("down"), Step("down preview", "a"))
    assert simulate(steps)[0] == ""
    monkeypatch.setattr(owner, method, broken(getattr(owner, method)))
    assert simulate(steps)[0].startswith(rule)


def test_a_restore_to_another_moment_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    steps = (STREAMING, Step("moment"), Step("restore --at"))
    violation, log = simulate(steps)
    assert (violation, log[-1].rpartition(": ")[2]) == ("", "done")
    monkeypatch.setattr(
        "zlayer.data.continuous.moment_restores.find_covering", lambda record, _: find_covering(record, None)
    )
    assert simulate(steps)[0].startswith("2:")


def test_a_roll_back_onto_converted_data_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("zlayer.control.admission.kept_services.find_kept", lambda *_: {})
    assert simulate((PLAIN, FAILING_RELEASE))[0].startswith("7:")


def test_an_empty_database_after_a_rename_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("zlayer.control.admission.admission.find_spec_losses", lambda *_: ())
    assert simulate((PLAIN, RENAME))[0].startswith("8:")


def test_a_preview_that_writes_to_the_files_of_production_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    def mount(replica: Replica) -> tuple[str, str]:
        return (replica.allocation.deployment.partition("-preview-")[0], "data")

    monkeypatch.setattr(Replica, "volume", property(mount))
    assert simulate((PLAIN, BACKUP, SHIP, Step("write to previews")), "files")[0].startswith("5:")


@pytest.mark.parametrize("wait_s", [0.0, 0.1])
def test_a_preview_is_not_refused_right_after_a_kill_during_its_copy(wait_s: float) -> None:
    killed = (Step("ship preview", "a", 1.0), Step("kill leader", "", wait_s))
    violation, log = simulate((PLAIN, BACKUP, Step("ship preview", "b"), *killed, SHIP))
    assert not violation
    assert [line for line in log if line.startswith("ship a")] == ["ship a: the server was killed", "ship a: done"]


def test_a_deletion_of_the_last_copy_is_found_and_shrunk(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in ("zlayer.data.standby.standby_parts", "zlayer.data.volumes.former_copies_core"):
        monkeypatch.setattr(f"{module}.decide_deletion", lambda copy: "delete")
    steps = (STREAMING, Step("kill leader"), POWER_OFF, Step("down"))
    assert shrink(steps, lambda steps: simulate(steps)[0].startswith("1:")) == (STREAMING, POWER_OFF, Step("down"))


def test_the_leader_pauses_between_attempts_to_remove_a_copy_on_a_lost_node(caplog: pytest.LogCaptureFixture) -> None:
    steps = (PLAIN, BACKUP, Step("moment"), Step("restore --at", "", 6.0), Step("power off", "home", 40.0))
    assert simulate(steps, "files")[0] == ""
    assert 0 < caplog.messages.count("restored copy not removed") < 500


def test_other_restores_do_not_hasten_the_attempts_to_remove_a_copy_on_a_lost_node() -> None:
    steps = (STREAMING, Step("moment", "", 17.0), Step("restore --at", "", 6.0), Step("node lost", "other", 6.0))
    later = (Step("move", "standby", 45.0), Step("restore --at", "", 17.0), Step("restore --undo", "", 0.0))
    assert simulate((*steps, *later), "files")[0] == ""


def test_the_copy_of_a_running_proof_does_not_count_as_a_place_of_the_rows() -> None:
    steps = (PLAIN, Step("moment", "", 45.0), Step("restore --at", "", 17.0), Step("node lost", "home", 45.0))
    assert simulate(steps, "files")[0] == ""


def test_the_removal_of_a_failed_moves_copy_is_soon_tried_again(monkeypatch: pytest.MonkeyPatch) -> None:
    """The programs of an interrupted pass may still write into the copy."""
    finish, tried_at = Node._finish, []

    def fail_at_first(node: Node, volume, step: str, standby) -> None:
        if step == "drop copy":
            tried_at.append(asyncio.get_running_loop().time())
        if step == "adopt" or (step == "drop copy" and tried_at[-1] < tried_at[0] + 3):
            raise HostError("the disk reports an error", why="Directory not empty")
        finish(node, volume, step, standby)

    monkeypatch.setattr(Node, "_finish", fail_at_first)
    assert simulate((PLAIN, Step("move", "other", 150.0)))[0] == ""
    assert 3 <= tried_at[-1] - tried_at[0] < 30
