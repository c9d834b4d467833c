"""Tests which versions of zlayer can work in one cluster, and which fields they may write."""

import msgspec
import pytest

from zlayer import __version__
from zlayer.model.deployment import Deployment, Endpoint, ImageSpec, Service
from zlayer.model.edge.http_rules import Maintenance
from zlayer.model.editions import (
    KNOWN,
    EditionRecord,
    Editions,
    find_edition_conflict,
    newer_fields,
    newest_common_edition,
)
from zlayer.model.node import NodeRecord
from zlayer.model.records import PauseRecord


class Part(msgspec.Struct, frozen=True):
    size: int = 1
    colour: str = ""
    names: tuple[str, ...] = msgspec.field(default_factory=tuple)


class Whole(msgspec.Struct, frozen=True):
    parts: dict[str, Part]
    others: tuple[Part, ...] = ()


# The newest edition of each version. Change no row of a released version: `zlayer upgrade` and `zlayer machine
# add` distinguish builds by their versions, so a new edition needs a new version.
EDITION_OF = {"0.1.0": 1, "0.2.0": 3, "0.3.0": 4, "0.4.0": 4, "0.5.0": 5, "0.6.0": 6, "0.7.0": 7, "0.8.0": 8}
BEGAN = {"Part.colour": 2, "Part.names": 3}


def at(edition: int) -> EditionRecord:
    return EditionRecord(edition=edition, release="0.7.0")


@pytest.mark.parametrize(
    ("cluster", "why"), [(1, "too new"), (2, ""), (3, ""), (4, "too old for the cluster: install zlayer 0.7.0")]
)
def test_a_version_works_only_in_clusters_with_a_known_edition(cluster: int, why: str) -> None:
    found = find_edition_conflict(Editions(oldest=2, newest=3), at(cluster))
    assert (why in found, bool(found)) == (True, bool(why))


def test_the_clusters_edition_is_the_newest_that_all_nodes_know() -> None:
    assert newest_common_edition([Editions(2, 4), Editions(1, 3), Editions(3, 5)]) == 3
    assert newest_common_edition([]) == 1


def test_a_record_without_editions_means_the_first_edition() -> None:
    old = b'{"id": "n1", "name": "n1", "version": "0.1.0", "cpu_millicores": 1, "memory_bytes": 1}'
    assert msgspec.json.decode(old, type=NodeRecord).editions == Editions(1, 1)


@pytest.mark.parametrize(
    ("edition", "used"), [(1, ("Part.colour", "Part.names")), (2, ("Part.names",)), (3, ()), (4, ())]
)
def test_newer_fields_are_those_after_the_clusters_edition(edition: int, used: tuple[str, ...]) -> None:
    value = Whole(parts={"a": Part(size=7, colour="red")}, others=(Part(), Part(names=("x",))))
    assert newer_fields(value, edition, BEGAN) == used


def test_a_newer_field_with_its_default_is_allowed() -> None:
    assert newer_fields(Whole(parts={"a": Part(size=7)}), 1, BEGAN) == ()


def test_hidden_paths_wait_until_every_node_knows_them() -> None:
    endpoint = Endpoint(name="http", protocol="http", port=80)
    for hidden, expected in (((), ()), (("/internal",), ("Endpoint.hidden",))):
        web = Service(
            name="web", image=ImageSpec(name="w"), endpoints=(msgspec.structs.replace(endpoint, hidden=hidden),)
        )
        shop = Deployment(name="shop", services={"web": web})
        assert (newer_fields(shop, 1), newer_fields(shop, 2)) == (expected, ())


def test_an_init_process_waits_until_every_node_knows_it() -> None:
    """Older nodes would compute another fingerprint of the workload."""
    web = Service(name="web", image=ImageSpec(name="w"), init_process=True)
    assert newer_fields(Deployment(name="shop", services={"web": web}), 1) == ("Service.init_process",)


def test_a_maintenance_page_waits_until_every_node_knows_it() -> None:
    record = PauseRecord(at=1.0, hold_s=0.0, maintenance=Maintenance(message="Back soon"))
    assert newer_fields(record, 1) == ("PauseRecord.maintenance",)
    assert newer_fields(record, 2) == ()


def test_this_version_knows_all_fields_of_its_newest_edition() -> None:
    assert KNOWN.oldest <= KNOWN.newest
    assert newer_fields(Deployment(name="shop", services={}), KNOWN.newest) == ()


def test_a_new_edition_comes_with_a_new_version() -> None:
    assert list(EDITION_OF.items())[-1] == (__version__, KNOWN.newest)


def test_this_version_works_beside_the_previous_one() -> None:
    assert KNOWN.oldest <= list(EDITION_OF.values())[-2] <= KNOWN.newest
