"""`zlayer restore --all` with previews, standbys and data that the state did not know, on a server of 0.5.0."""

from types import SimpleNamespace

import msgspec
import pytest

from zlayer.cli.storage import data_backup
from zlayer.cli.storage.restore_all import _Obstacle, restore_all
from zlayer.client.api_client import ApiError
from zlayer.model.storage.continuous import ContinuousRecord
from zlayer.model.storage.data import WITHOUT_DATA, DataBackup
from zlayer.model.storage.former_data import STRAY
from zlayer.model.storage.recovery_plans import RecoveryPlan, RecoveryStep, RestoreChoice
from zlayer.model.storage.standbys import StandbyView
from zlayer.model.storage.volumes import UNCONFIRMED, FormerView, VolumeView

SPEC = b"version: v1\ndeployment: shop\nservices: {db: {postgres: 17, standby: {}}}"


def answer_as_before(_method: str, path: str, **_: object) -> bytes:
    if path.endswith("/recovery-plan"):
        raise ApiError(404, {"type": "urn:zlayer:problem:http-404"})
    return {"refresh": b"{}", "spec": SPEC}[path.rpartition("/")[2]]


def test_a_preview_without_its_data_is_no_failure(capsys: pytest.CaptureFixture[str]) -> None:
    progress = SimpleNamespace(services=[SimpleNamespace(name="db", scale=SimpleNamespace(reason=WITHOUT_DATA))])
    client = SimpleNamespace(
        deployments=lambda: [SimpleNamespace(name="shop-preview-a", environment="preview")],
        get=lambda path, _: progress if path.endswith("/status") else [],
        nodes=list,
        raw=answer_as_before,
    )
    assert restore_all(client)
    assert "zlayer ship --preview" in capsys.readouterr().err


def test_a_worker_without_volumes_that_follows_the_former_state_is_named(capsys: pytest.CaptureFixture[str]) -> None:
    worker = SimpleNamespace(name="n2", state="behind")
    client = SimpleNamespace(deployments=list, get=lambda *_: [], nodes=lambda: [worker], raw=answer_as_before)
    assert restore_all(client)
    assert "type there: zlayer node confirm" in capsys.readouterr().err


def test_no_backup_replaces_what_a_silent_standby_has(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("zlayer.cli.storage.restore_all.CONFIRMED_S", 0.0)
    fix = "type on n2: zlayer node confirm"
    found = FormerView(id="a", node="n3", at=1.0, why=STRAY, left_s=None, command="zlayer volume move shop/up n3")
    waiting = SimpleNamespace(name="db", scale=SimpleNamespace(reason=WITHOUT_DATA))
    answers = {
        "status": SimpleNamespace(services=[waiting]),
        "standbys": [StandbyView(service="shop/db", state="streaming", since=1.0, node="n2", is_heir=True, fix=fix)],
        "volumes": [VolumeView(name="shop/up", node="n1", problem=UNCONFIRMED, formers=(found,))],
    }
    client = SimpleNamespace(
        deployments=lambda: [SimpleNamespace(name="shop", environment="")],
        get=lambda path, _: answers[path.rpartition("/")[2].partition("?")[0]],
        raw=answer_as_before,
        nodes=lambda: [SimpleNamespace(name="n2", state="unknown")],
    )
    assert not restore_all(client)
    said = capsys.readouterr().err
    assert f"{fix}; to use the backup instead: zlayer restore shop/db" in said
    assert all(f"the volumes on {node} were not checked" in said for node in ("n1", "n2"))
    assert f"may be newer. To use it: {found.command}" in said


def test_the_services_without_data_are_awaited_too(capsys, monkeypatch) -> None:
    replicas, awaited = {"db": 1, "web": 2, "stopped": 0}, []
    services = [SimpleNamespace(name=name, desired_replicas=count) for name, count in replicas.items()]
    plan = RecoveryPlan(steps=(RecoveryStep(deployment="shop", service="db", action="restore"),))
    client = SimpleNamespace(
        get=lambda path, _: SimpleNamespace(services=services) if path.endswith("/status") else [],
        raw=lambda *_, **__: msgspec.json.encode(plan),
        nodes=list,
    )

    def wait(_client: object, name: str, _since: float) -> _Obstacle | None:
        awaited.append(name)
        return _Obstacle("it has crashed") if name == "shop/web" else None

    monkeypatch.setattr("zlayer.cli.storage.restore_all._do_step", lambda *_, **__: "its data")
    monkeypatch.setattr("zlayer.cli.storage.restore_all._wait_until_ready", wait)
    assert restore_all(client)
    assert awaited == ["shop/db", "shop/web"]
    assert "warning: shop/web is not ready: it has crashed" in capsys.readouterr().err


def test_a_restore_names_the_newer_backup_that_it_skips(capsys, monkeypatch) -> None:
    backups = [
        DataBackup(id=name, deployment="shop", service="db", method="postgres", made_at=at, is_initial=name == "extra")
        for name, at in (("extra", 2000.0), ("nightly", 1000.0))
    ]
    monkeypatch.setattr(data_backup, "read_continuous", lambda *_: ContinuousRecord(default="nightly"))
    monkeypatch.setattr(data_backup, "_list_for_restore", lambda *_, **__: backups)
    monkeypatch.setattr(data_backup, "read_choice", lambda *_: RestoreChoice())
    assert data_backup._choose(None, "shop/db", "", "", is_in_place=True).id == "nightly"
    assert "--at extra" in capsys.readouterr().err
