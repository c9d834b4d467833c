"""The plan of a recovery: each volume's source, and the order of the services."""

import msgspec
import pytest

from zlayer.config import SpecLimits
from zlayer.data.backups.recovery_core import Holdings
from zlayer.data.backups.recovery_plan_core import LostVolume, Offer, choose_offers, choose_source, plan_recovery
from zlayer.model.storage.data import DataBackup, DataPart
from zlayer.model.storage.generations import Generation
from zlayer.model.storage.lineage_core import Lineage
from zlayer.spec import parse

SPEC = parse(
    """\
version: v1
deployment: shop
services:
  reader: {image: {name: a}, volumes: [{name: media, target: /m, read_only: true}]}
  app: {image: {name: a}, volumes: [{name: media, target: /m}], depends: [{service: queue}]}
  queue: {image: {name: a}, volumes: [{name: jobs, target: /j, per_replica: true}]}
  thumbnails: {rtype: job, image: {name: a}, volumes: [{name: media, target: /m}]}
  web: {image: {name: a}}
""",
    source="shop.yaml",
    limits=SpecLimits(),
).require()
MEDIA, JOBS = ("shop", "media"), ("shop", "jobs", "1")


def backup_of(service: str, volume: str, at: float, replica: int | None = None) -> DataBackup:
    parts = (DataPart(name=volume, file=volume, replica=replica),)
    return DataBackup(id=f"b{at:.0f}", deployment="shop", service=service, method="files", made_at=at, parts=parts)


def offers_of(*backups: DataBackup) -> dict[str, Offer]:
    leftovers = [one for one in backups if one.service not in SPEC.services]
    empty = Holdings(lineage=Lineage(), generation=Generation(), leftovers=leftovers, now=100.0)
    holdings = (
        msgspec.structs.replace(empty, spec=spec, backups=[one for one in backups if one.service == name])
        for name, spec in SPEC.services.items()
    )
    return dict(choose_offers(holdings))


@pytest.mark.parametrize(
    ("facts", "has_backup", "source"),
    [
        ({"standby_node": "n2", "is_standby_current": True}, True, "standby"),
        ({"standby_node": "n2", "has_node": False}, True, "standby"),
        ({"standby_node": "n2"}, True, "backup"),
        ({"standby_node": "n2"}, False, "standby"),
        ({"copy_node": "n2", "has_node": False}, True, "regular copy"),
        ({"copy_node": "n2"}, True, "backup"),
        ({"copy_node": "n2"}, False, "regular copy"),
        ({"stray_node": "n2"}, True, "backup"),
        ({"stray_node": "n2"}, False, "stray copy"),
        ({}, False, "none"),
    ],
)
def test_a_volume_gets_the_source_with_the_newest_data(facts: dict, has_backup: bool, source: str) -> None:
    offers = offers_of(backup_of("app", "media", 1.0)) if has_backup else {}
    assert choose_source("shop", LostVolume(key=MEDIA, **facts), offers).source == source


def test_a_volume_gets_the_newest_backup_also_of_a_service_that_was_removed() -> None:
    offers = offers_of(backup_of("app", "media", 1.0), backup_of("old", "media", 2.0), backup_of("old", "other", 3.0))
    assert choose_source("shop", LostVolume(key=MEDIA), offers).origin == "backup b2 of shop/old"


def test_a_backup_without_the_volume_does_not_hide_an_earlier_one() -> None:
    offers = offers_of(backup_of("old", "media", 1.0), backup_of("app", "media", 2.0), backup_of("app", "other", 3.0))
    assert choose_source("shop", LostVolume(key=MEDIA), offers).origin == "backup b2 of shop/app"


def test_a_replica_that_the_backup_lacks_has_no_source() -> None:
    offers = offers_of(backup_of("queue", "jobs", 1.0, replica=1))
    sources = [choose_source("shop", LostVolume(key=("shop", "jobs", one)), offers).source for one in "12"]
    assert sources == ["backup", "none"]


def test_services_follow_their_dependencies_and_readers_only_start() -> None:
    offers = offers_of(backup_of("app", "media", 1.0), backup_of("queue", "jobs", 1.0, replica=1))
    steps = plan_recovery(SPEC, (), [LostVolume(key=MEDIA), LostVolume(key=JOBS, has_node=False)], offers)
    assert [(step.service, step.action, step.lost_volume) for step in steps] == [
        ("queue", "restore", "shop/jobs/1"),
        ("app", "restore", ""),
        ("reader", "start", ""),
    ]


def test_a_reader_does_not_start_on_a_volume_without_a_source() -> None:
    assert {step.action for step in plan_recovery(SPEC, (), [LostVolume(key=MEDIA)], {})} == {"restore"}


@pytest.mark.parametrize(
    ("facts", "fix"),
    [
        ({"silent_node": "n2"}, "zlayer node rm n2 --force"),
        ({"copy_node": "n2", "has_node": False}, "zlayer volume move shop/jobs/1 n2 --from-standby"),
    ],
)
def test_no_backup_is_restored_while_a_node_may_have_newer_data(facts: dict, fix: str) -> None:
    offers = offers_of(backup_of("queue", "jobs", 1.0, replica=1))
    (step,) = plan_recovery(SPEC, (), [LostVolume(key=JOBS, **facts)], offers)
    assert (step.action, fix in step.fix) == ("refuse", True)
