"""Histories of several senders: a sample, and the proof that their rules find faults."""

from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest
from rig.cli.team import IMAGE, Sender, Server
from rig.seeds import choose_seed

from histories.senders import History
from zlayer.api.routes import deploy_checks
from zlayer.cli.ship import compose_source
from zlayer.cli.ship.delivery import Delivery
from zlayer.cli.ship.mounts.kept_files import KeptFiles
from zlayer.control import Admission
from zlayer.control.admission import revisions
from zlayer.convert import value_origins
from zlayer.model.origins import Origins
from zlayer.model.security.secrets import SecretRequest
from zlayer.node.agent.volumes import sent_files
from zlayer.node.agent.volumes.sent_files_core import EMPTY

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

FIRST_SEED, SAMPLE = 9, 3


@pytest.fixture
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with Server(tmp_path_factory.mktemp("node")) as started:
        yield started


def run(server: Server, folder: Path, first: int, count: int) -> None:
    for seed in range(first, first + count):
        History(server, folder / str(seed), seed).run()


def test_a_team_keeps_the_rules(server: Server, tmp_path: Path) -> None:
    run(server, tmp_path, choose_seed(FIRST_SEED), SAMPLE)


def test_a_sender_takes_back_its_own_value_but_never_a_rotated_one(server: Server, tmp_path: Path) -> None:
    laptop, variable = Sender(server, tmp_path, "shop"), "API_TOKEN=${API_TOKEN:-for-development}"
    laptop.write({"compose.yaml": f"services: {{web: {{image: {IMAGE}, environment: ['{variable}']}}}}"})

    def ship(token: str) -> str:
        laptop.write({".env": f"LEVEL=1\nAPI_TOKEN={token}\n"})
        assert laptop.type("ship", "--detach", "--yes").code == 0
        return server.env("shop")["API_TOKEN"]

    def rotate(token: str) -> None:
        before = server.revision("shop")
        server.call(server.plane.secrets.put("shop-api-token", SecretRequest(text=token)))
        server.call(server.plane.until(lambda: server.plane.deployments.record("shop").revision > before))

    ship("first-token")
    for number in range(2):  # the second rotation replaces the default
        rotate(f"rotated-{number}")
        assert [ship(""), ship(f"own-token-{number}"), ship("")] == [
            f"rotated-{number}",
            f"own-token-{number}",
            "for-development",
        ]


def compare_databases_file_by_file(patch: pytest.MonkeyPatch) -> None:
    find = deploy_checks.keep_conflicting_files

    async def with_new_image(spec, deps):
        return spec, (await find(spec, deps))[1]

    patch.setattr(deploy_checks, "keep_conflicting_files", with_new_image)
    patch.setattr(sent_files, "guard_database", lambda *_: None)


def take_absent_values_as_empty(patch: pytest.MonkeyPatch) -> None:
    describe = Admission.describe_origins

    def without_values(admission, target):
        view, spec = describe(admission, target)
        empty = {"files": {".env": {}, "web.env": {}}, "secrets": {}, "unset": ("DB_PASSWORD", "HOOK_KEY")}
        return msgspec.structs.replace(view, origins=msgspec.structs.replace(view.origins or Origins(), **empty)), spec

    patch.setattr(Admission, "describe_origins", without_values)
    patch.setattr(Origins, "fingerprint", "")


def take_absent_files_as_removed(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(KeptFiles, "find_image", lambda *_: "")


def store_secrets_before_the_revision(patch: pytest.MonkeyPatch) -> None:
    check = deploy_checks.check_deploy

    async def store_first(request, data, deps, *rest, **options):
        for name, text in data.secrets.items():
            await deps.secrets.put(name, SecretRequest(text=text, grant=("-".join(name.split("-")[:2]),)))
        return await check(request, data, deps, *rest, **options)

    patch.setattr("zlayer.api.routes.deployments.check_deploy", store_first)


@pytest.mark.long
@pytest.mark.parametrize(
    ("fault", "rule"),
    [
        (compare_databases_file_by_file, "4"),
        (take_absent_values_as_empty, "1: {'"),
        (take_absent_files_as_removed, "1: "),
        (store_secrets_before_the_revision, "2"),
    ],
)
def test_the_rules_find_a_fault(server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fault, rule) -> None:
    fault(monkeypatch)
    broken = []
    for seed in range(40):
        try:
            run(server, tmp_path, seed, 1)
        except AssertionError as exc:
            broken.append(str(exc).partition("\n")[0])
            if broken[-1].startswith(f"rule {rule}"):
                print(f"seed {seed}: {broken[-1]}")
                return
    pytest.fail(f"no history breaks rule {rule}: {broken}")


def store_no_origins_in_an_undo(patch: pytest.MonkeyPatch) -> None:
    change = revisions._revision_change

    def without_origins(*words, **options):
        is_undo = options["why"].startswith("back to")
        return change(*words, **options | ({"sent": (None, options["sent"][1])} if is_undo else {}))

    patch.setattr(revisions, "_revision_change", without_origins)


def send_no_kept_from(patch: pytest.MonkeyPatch) -> None:
    send = Delivery.send
    patch.setattr(Delivery, "send", lambda *words: msgspec.structs.replace(send(*words), kept_from=""))


def record_plain_passwords(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(value_origins._Templates, "_is_visible", lambda *_: True)


def ignore_a_full_journal(patch: pytest.MonkeyPatch) -> None:
    guard = sent_files.guard_database

    def with_empty_journal(changes, parts, before, now, read, copied):
        guard(changes, parts, before, now, lambda one: read(one) and (EMPTY if "-wal" in one else read(one)), copied)

    patch.setattr(sent_files, "guard_database", with_empty_journal)


def never_take_back_a_secret(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(compose_source, "choose_removed", lambda *_: [])


def keep_variables_in_a_rollback(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(revisions, "restore_variables", lambda *_: ())


@pytest.mark.long
@pytest.mark.parametrize(
    ("fault", "rule"),
    [
        (keep_variables_in_a_rollback, "9"),
        (store_no_origins_in_an_undo, "1"),
        (send_no_kept_from, "1: outdated"),
        (record_plain_passwords, "7"),
        (ignore_a_full_journal, "4"),
        (never_take_back_a_secret, "8"),
    ],
)
def test_the_sample_finds_a_fault(server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fault, rule) -> None:
    fault(monkeypatch)
    with pytest.raises(AssertionError, match=f"^rule {rule}"):
        run(server, tmp_path, FIRST_SEED, SAMPLE)
