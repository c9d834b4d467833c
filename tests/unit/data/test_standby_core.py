"""How a PostgreSQL standby is built and watched."""

import base64

import pytest

from zlayer.config import SpecLimits
from zlayer.data.standby.standby_core import (
    PrimarySettings,
    Replication,
    hash_password,
    read_replication,
    read_settings,
    standby_deployment,
    standby_name,
)
from zlayer.model.workload import networks_of
from zlayer.spec import parse

TEXT = """\
version: v1
deployment: Shop
services:
  db:
    image: {name: "postgres:17"}
    env: {POSTGRES_PASSWORD: "$S:db-password", PGPASSWORD: "$S:db-password"}
    endpoints: [{name: sql, protocol: tcp, port: 5432}]
    volumes: [{name: data, target: /var/lib/postgresql/data}]
    placement: {node_selector: {disk: ssd}}
    standby: {}
"""


def test_a_standby_is_in_the_networks_of_its_service_and_has_no_endpoint() -> None:
    spec = parse(TEXT, source="shop.yaml", limits=SpecLimits()).require().services["db"]
    arguments = ("/data", "10.64.0.2", "5432", "k3f9a2")
    copy = standby_deployment("Shop-db-standby", "Shop/db", spec, nodes=("db2",), secret="key", copy_args=arguments)
    (service,) = copy.services.values()
    assert networks_of(copy.name, service) == networks_of("Shop", spec)
    assert (service.endpoints, service.standby, service.placement.nodes) == ((), None, ("db2",))
    assert service.env["PGPASSWORD"] == "$S:key"
    assert service.env["POSTGRES_PASSWORD"] == "$S:db-password"
    assert service.volumes == spec.volumes


def test_names_of_standbys_fit_and_differ() -> None:
    assert standby_name("shop", "db") == "shop-db-standby"
    names = {standby_name("d" * 63, service) for service in ("a" * 40, "a" * 41)}
    assert len(names) == 2
    assert max(map(len, names)) <= 63


def test_a_password_is_hashed_as_postgresql_does() -> None:
    # The example of RFC 7677, section 3
    text = hash_password("pencil", base64.b64decode("W22ZaJ0SNY7soEsUEjb6gQ=="))
    keys = "WG5d8oPm3OtcPnkdi4Uo7BkeZkBFzpcXkuLmtbsT4qY=:wfPLwcE6nTWhTAmQ7tl2KeoiWGPlZqQxSrmfPwDl2dU="
    assert text == f"SCRAM-SHA-256$4096:W22ZaJ0SNY7soEsUEjb6gQ==${keys}"


@pytest.mark.parametrize(
    ("output", "settings"),
    [
        ("170002 5432 replica 0 /data/my db\n", PrimarySettings(port=5432, folder="/data/my db")),
        (
            "110002 5432 replica 0 /d",
            PrimarySettings(port=5432, folder="/d", problem="PostgreSQL 13 or newer is needed"),
        ),
    ],
)
def test_the_settings_of_the_primary(output: str, settings: PrimarySettings) -> None:
    assert read_settings(output) == settings


def test_the_state_of_replication() -> None:
    assert read_replication("streaming 0.003 reserved\n") == Replication(is_streaming=True, delay_s=0.003)
    assert read_replication("streaming 0 reserved 7001 1700000000.25\n").replied_at == 1700000000.25
    assert read_replication("- 0 lost\n") == Replication(is_streaming=False, is_lost=True)
