"""Stored reasons decide, and the messages of earlier releases mean the same."""

import re
from pathlib import Path

import pytest
from msgspec.structs import replace
from rig.control.diagnosed import NODE, service

import zlayer
from zlayer.base.mounts import disk_missing_error
from zlayer.config import SchedulerLimits
from zlayer.control.admission.kept_services import add_kept
from zlayer.control.scheduler.placement_core import Candidate, PendingReplica, place_replicas
from zlayer.errors import NodeStateError
from zlayer.model.allocation import STATE_UNWRITTEN
from zlayer.model.api import DeployRequest
from zlayer.model.deployment import Deployment, ImageSpec, Resources, Volume
from zlayer.model.diagnosis.conditions import Reason
from zlayer.model.diagnosis.deploy_command_core import name_deploy_command, name_file
from zlayer.model.diagnosis.former_messages_core import read_message
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.storage.volumes import DATA_MISSING
from zlayer.node.agent.replica.replica_record import reason_of
from zlayer.spec.reference import built_image_name

DATA = ("shop", "data")
DB = service("db", volumes=(Volume(name="data", target="/data"),))


def place(spec=DB, node=NODE, *, is_alive=True, home=NODE.id, busy=None):
    pending = [PendingReplica(id=AllocationId("a"), deployment="shop", service=spec, replica=1)]
    return place_replicas(pending, [Candidate(node=node, is_alive=is_alive)], SchedulerLimits(), {DATA: home}, busy)[0]


@pytest.mark.parametrize(
    ("result", "kind"),
    [
        (place(is_alive=False), "volume-node-away"),
        (place(home=NodeId("gone")), "volume-node-removed"),
        (place(node=replace(NODE, is_drained=True)), "node-drained"),
        (place(service(), replace(NODE, is_cordoned=True)), "node-drained"),
        (place(busy={DATA: "is being moved"}), "volume-locked"),
        (place(busy={DATA: DATA_MISSING}), "volume-missing"),
    ],
)
def test_the_scheduler_stores_what_its_message_says(result, kind: str) -> None:
    (text, stored), (former_text, read) = read_message(result.why, result.reason), read_message(result.why)
    assert (stored.kind, read.kind, text, stored.volume) == (kind, kind, former_text, read.volume)


def test_a_node_that_reports_but_lacks_room_is_not_called_lost() -> None:
    assert place(replace(DB, resources=Resources(memory_bytes=2**40))).reason.kind == "volume-node-unfit"


@pytest.mark.parametrize(
    "error", [disk_missing_error(Path("/srv"), "it is empty", "mount /srv"), NodeStateError(STATE_UNWRITTEN, fix="df")]
)
def test_the_agent_stores_what_its_message_says(error: Exception) -> None:
    assert read_message(str(error), reason_of(error)) == read_message(str(error))
    assert reason_of(error).kind


def test_a_stored_reason_outweighs_the_words() -> None:
    assert read_message("waiting for the disk of /srv", Reason())[1].kind == ""
    assert read_message("any new words", Reason(kind="disk-missing"))[1].kind == "disk-missing"


def test_a_roll_back_stores_what_its_message_says() -> None:
    reason, newer = Reason(service="web", replica=2, fix="push it"), replace(DB, image=ImageSpec(name="db:2"))
    good = Deployment(name="shop", services={"db": DB})
    text, stored = add_kept("shop.web.2 cannot start: no image. Try: push it", reason, {"db": newer}, good)
    assert text.endswith("may have converted its data. Try: push it")
    assert read_message(text, stored) == read_message(text, deployment="shop")


def test_no_server_module_takes_a_message_apart() -> None:
    patterns = (
        r"""(?:partition|split|find|index)\(["'][^"']*[Tt]ry:""",
        r"(?:status\.message|\.unplaced|\.rolled_back_because|(?:exited|ended|exit)\.reason)\.(?:starts|ends)with",
    )
    root = Path(zlayer.__file__).parent
    files = [file for package in ("control", "data") for file in (root / package).rglob("*.py")]
    assert len(files) > 100
    assert [file.name for file in files if re.search("|".join(patterns), file.read_text())] == []


BUILT = built_image_name("shop", "web")


@pytest.mark.parametrize(
    ("image", "source", "fields", "command"),
    [
        (BUILT, "/home/ann/shop/zlayer.yaml", {}, "zlayer ship"),
        (BUILT, "compose.yaml (converted)", {"environment": "staging"}, "zlayer ship --env staging"),
        (BUILT, "ops/my shop.yaml", {}, "zlayer ship 'ops/my shop.yaml'"),
        (BUILT, "", {"environment": "preview", "branch": "cart"}, "zlayer ship --preview"),
        ("web:1", "shop.yaml", {}, "zlayer deploy shop.yaml"),
        ("web:1", "-", {}, "zlayer deploy FILE"),
        ("web:1", "spec.yaml", {}, "zlayer deploy FILE"),
        ("web:1", "a\x1b[2J.yaml", {}, "zlayer deploy FILE"),
    ],
)
def test_advice_names_the_command_that_fits_the_project(image: str, source: str, fields, command: str) -> None:
    spec = Deployment(name="shop", services={"web": service(image=ImageSpec(name=image))}, **fields)
    assert name_deploy_command(spec, name_file(DeployRequest(spec="", source=source))) == command
