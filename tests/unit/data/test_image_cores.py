"""What servers conclude about uploaded images, newer images and reboots."""

import os
from datetime import UTC, datetime
from pathlib import Path

import msgspec
import pytest

from zlayer.data.images.image_problems_core import (
    COPY_S,
    describe_lacking,
    find_lost_images,
    find_reboot_notices,
    find_server_problems,
    find_target_problems,
)
from zlayer.data.images.updates_core import find_newer_tags
from zlayer.data.images.uploads_core import Need, find_lacking, find_lost, known_uploads
from zlayer.model.ids import NodeId
from zlayer.model.image import RevisionImage, Upload, UploadsRecord
from zlayer.model.machine import MachineUsage
from zlayer.model.node import ARCHITECTURE_LABEL, NodeRecord, NodeStats
from zlayer.model.storage.data import TargetRecord
from zlayer.node.agent.data.snapshots_core import Snapshot, expired_images, images_of_state
from zlayer.node.agent.machine_meter import read_reboot_need

IMAGE = RevisionImage("my-app:v1", "sha256:1")
UPLOAD = Upload(image=IMAGE, resolved=IMAGE.digest)
HAS, LACKS = UploadsRecord(stored=(UPLOAD,)), UploadsRecord(lacking=(UPLOAD,))
NEEDS = {IMAGE: Need("shop/web", True, 0.0, ("amd64",))}
SERVERS = [NodeRecord(id=NodeId(name), name=name, version="1", cpu_millicores=1, memory_bytes=1) for name in "abc"]


def test_servers_without_a_copy_or_a_record_lack_the_image_and_are_reported_after_a_while() -> None:
    lacking = find_lacking(NEEDS, SERVERS, {"a": HAS, "b": LACKS})
    assert describe_lacking(lacking) == "b, c lack uploaded images of shop/web"
    assert not list(find_server_problems(lacking, SERVERS, COPY_S - 1))
    assert [problem.subject for problem in find_server_problems(lacking, SERVERS, COPY_S)] == ["b", "c"]


def test_a_server_with_another_processor_lacks_nothing() -> None:
    other = msgspec.structs.replace(SERVERS[1], labels={ARCHITECTURE_LABEL: "arm64"})
    assert find_lacking(NEEDS, [SERVERS[0], other], {"a": HAS}) == {}


def test_an_image_is_lost_only_if_every_server_reports_and_none_has_it() -> None:
    assert not find_lost([IMAGE], SERVERS, {"a": LACKS, "b": LACKS, "c": HAS})
    assert not find_lost([IMAGE], SERVERS, {"a": LACKS, "b": LACKS})
    records = {"a": LACKS, "b": LACKS, "c": LACKS, "removed": HAS}
    assert [problem.subject for problem in find_lost_images(NEEDS, SERVERS, records, COPY_S)] == ["shop/web"]


def test_an_upload_is_known_from_any_record_or_by_its_name_while_a_revision_names_it() -> None:
    shipped, pulled = RevisionImage("zlayer.local/shop/web:1", "sha256:2"), RevisionImage("redis:7", "sha256:3")
    assert known_uploads([LACKS], [IMAGE, shipped, pulled]).keys() == {IMAGE, shipped}
    assert known_uploads([HAS], [pulled]) == {}


def test_only_a_target_of_an_earlier_release_asks_for_a_decision_and_only_with_uploads() -> None:
    choices = {"old": None, "new": True, "declined": False}
    targets = {name: TargetRecord(address="/b", added_at=0, has_images=choice) for name, choice in choices.items()}
    commands = [problem.command for problem in find_target_problems(targets, NEEDS, [HAS])]
    assert commands == ["zlayer backup target add old --images"]
    assert not list(find_target_problems(targets, NEEDS, []))


def test_each_state_keeps_the_last_images_before_it() -> None:
    kinds = ["images", "images", "state", "state", "images", "state", "images", "images"]
    snapshots = [
        Snapshot(id=str(at), time=datetime.fromtimestamp(at, UTC), tags=(kind,)) for at, kind in enumerate(kinds)
    ]
    assert expired_images(snapshots) == ["0", "6"]
    assert images_of_state(snapshots) == snapshots[4]
    assert images_of_state(snapshots[2:4]) is None


@pytest.mark.parametrize(
    ("tag", "newer"),
    [
        ("2.15.1", ("2.20.2", "3.0.3")),
        ("2.20.2", ("3.0.3",)),
        ("3.0.3", ()),
        ("2.15.1-alpine", ("2.16.0-alpine",)),
        ("v2.15.1", ("v9.0.0",)),
        ("2.15", ("4.1",)),
        ("2", ()),
        ("latest", ()),
    ],
)
def test_newer_tags_have_the_same_form(tag: str, newer: tuple[str, ...]) -> None:
    tags = "2.9.9 2.15.1 2.20.2 2.16.0 3.0.3 3.1.0-rc1 2.16.0-alpine v9.0.0 4.1 5 2024.1.1 latest"
    assert find_newer_tags(tag, tags.split()) == newer


def test_a_needed_reboot_is_a_notice_since_the_first_update(tmp_path: Path) -> None:
    mark = tmp_path / "reboot-required"
    assert read_reboot_need(mark, 5.0) == 0
    mark.touch()
    os.utime(mark, (9.0, 9.0))
    assert (read_reboot_need(mark, 0.0), read_reboot_need(mark, 5.0)) == (9.0, 5.0)
    usages = [MachineUsage(memory_bytes=1, disk_bytes=1, disk_total_bytes=1, reboot_needed_since=at) for at in (0, 5)]
    nodes = [NodeStats(node=NodeId(f"web-{number}"), at=0, machine=one) for number, one in enumerate(usages)]
    assert [(one.subject, one.severity, one.since) for one in find_reboot_notices(nodes)] == [("web-1", "notice", 5)]
