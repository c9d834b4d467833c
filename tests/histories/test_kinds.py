"""Histories of variables in each kind of project: a sample, and the proof that their rules find faults."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from rig.cli.team import Server
from rig.seeds import choose_seed

from histories.kinds import History
from zlayer.api import replaced_values
from zlayer.api.routes import deploy_checks
from zlayer.control.admission import revisions
from zlayer.control.secrets import variable_changes_core, variables_core
from zlayer.model.records import RolloutRecord

pytestmark = [pytest.mark.root, pytest.mark.timeout(900)]

FIRST_SEED, SAMPLE = 0, 3


@pytest.fixture
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with Server(tmp_path_factory.mktemp("node")) as started:
        yield started


def run(server: Server, folder: Path, first: int, count: int) -> None:
    for seed in range(first, first + count):
        History(server, folder / str(seed), seed).run()


def test_each_container_has_what_was_asked_for(server: Server, tmp_path: Path) -> None:
    run(server, tmp_path, choose_seed(FIRST_SEED), SAMPLE)


def know_only_the_containers_names(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(variable_changes_core, "choose_inserted", lambda *_: None)


def take_each_value_of_a_sender_as_new(patch: pytest.MonkeyPatch) -> None:
    async def all_names(deps, spec, origins, sent):
        return ("REGION", "DOMAIN", "SMTP_PASSWORD", "SEARCH_KEY")

    patch.setattr(deploy_checks, "find_overridden", all_names)


def forget_the_pause(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(RolloutRecord, "is_paused_since", lambda *_: False)


def choose_receivers_by_the_image(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(variables_core, "_has_default_variable", lambda *_: False)


def restore_each_value_of_a_revision(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(revisions, "with_kept_values", lambda earlier, *_: earlier.spec)


def let_the_last_sender_win(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(replaced_values, "may_be_key", lambda _: False)


@pytest.mark.long
@pytest.mark.parametrize(
    ("fault", "rule"),
    [
        (know_only_the_containers_names, "[12]"),
        (take_each_value_of_a_sender_as_new, "1"),
        (forget_the_pause, "3"),
        (choose_receivers_by_the_image, "1"),
        (restore_each_value_of_a_revision, "5"),
        (let_the_last_sender_win, "5"),
    ],
)
def test_the_rules_find_a_fault(server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fault, rule) -> None:
    fault(monkeypatch)
    with pytest.raises(AssertionError, match=f"^rule {rule}"):
        run(server, tmp_path, FIRST_SEED, 20)
