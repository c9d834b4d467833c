"""Ports of compose files in all forms, and their networks."""

import json

import pytest

from zlayer.config import SpecLimits
from zlayer.convert import Converted, Direct, Disk, convert
from zlayer.errors import SpecError
from zlayer.model.deployment import Service
from zlayer.model.editions import newer_fields
from zlayer.spec import parse


def converted(text: str, direct: Direct | None = None) -> Converted:
    disk = Disk(lambda path: text.encode() if path.endswith("/compose.yaml") else None, lambda _: None)
    return convert(("/srv/shop/compose.yaml",), disk, {}, direct=direct)


@pytest.mark.parametrize(
    ("port", "listens"),
    [
        ("8000-8002:80-82", [("tcp", 80, "", 8000), ("tcp", 81, "", 8001), ("tcp", 82, "", 8002)]),
        ("8000-8010:80", [("tcp", 80, "", 8000)]),
        ("1880:1880", [("tcp", 1880, "", 1880)]),
        ("6789-6799:8080", [("tcp", 8080, "", 6789)]),
        ({"target": 80, "published": "9000-9010"}, [("tcp", 80, "", 9000)]),
        ({"target": 53, "published": 53, "protocol": "UDP", "host_ip": "127.0.0.1"}, [("udp", 53, "127.0.0.1", 53)]),
        ("::1:6000:6001", [("tcp", 6001, "::1", 6000)]),
        ("[::1]:6000:6001", [("tcp", 6001, "::1", 6000)]),
        ("[::]:6000:6001", [("tcp", 6001, "", 6000)]),
        ("0.0.0.0:6000:6001/tcp", [("tcp", 6001, "", 6000)]),
        ("53:53/UDP", [("udp", 53, "", 53)]),
        ("127.0.0.1::6001", [("tcp", 6001, "", None)]),
        (6001, [("tcp", 6001, "", None)]),
    ],
)
def test_a_port_is_parsed_like_in_docker(port: object, listens: list[tuple[str, int, str, int | None]]) -> None:
    found = converted(f"services: {{web: {{image: web, ports: [{json.dumps(port)}]}}}}")
    endpoints = parse(found.text, source="file", limits=SpecLimits()).require().services["web"].endpoints
    assert [(one.protocol, one.port, one.listen_address or "", one.listen) for one in endpoints] == listens


@pytest.mark.parametrize(
    ("port", "named"),
    [
        ("8000-8001:80-82", "its ranges differ in length"),
        ("80:8000-8010", "its ranges differ in length"),
        ("8000-8200:8000-8200", "more than 200 ports"),
        ("80:80/sctp", "sctp is neither tcp nor udp"),
        ("80:70000", "70000 is not a port"),
        ("80:web", "web is not a port"),
        ("1.2.3:80:80", "'1.2.3' does not appear to be an IPv4 or IPv6 address"),
    ],
)
def test_an_invalid_port_is_left_out_with_the_reason(port: str, named: str) -> None:
    found = converted(f"services: {{web: {{image: web, ports: ['{port}', '1:1']}}}}")
    assert [named in one.text for one in found.remarks] == [True]


def test_a_service_whose_port_is_in_no_file_needs_no_endpoint() -> None:
    """Its name leads to the container, so that others reach all of its ports."""
    found = converted("services: {server: {image: s, ports: ['80:80']}, recognition: {image: r}}")
    assert parse(found.text, source="file", limits=SpecLimits()).require().services["recognition"].endpoints == ()
    assert found.remarks == ()


def services_of(text: str) -> dict[str, Service]:
    return parse(converted(text).text, source="file", limits=SpecLimits()).require().services


def test_a_range_for_calls_is_published() -> None:
    [phone] = services_of("services: {phone: {image: a, ports: ['10000-10100:10000-10100/udp']}}").values()
    assert ([one.listen for one in phone.endpoints], phone.inner_endpoints) == ([*range(10000, 10101)], ())


NETWORKS = """
services:
  proxy: {image: a, networks: [front]}
  app: {image: a, networks: [front, back]}
  db: {image: a, networks: [back], ports: ["5000:5000"]}
  alone: {image: a, network_mode: none}
networks: {front: {}, back: {internal: true}}
"""


def test_networks_keep_services_apart_and_from_the_internet() -> None:
    services = services_of(NETWORKS)
    assert {name: (one.network.closed_to, one.network.internet, one.is_offline) for name, one in services.items()} == {
        "proxy": (("db",), True, False),
        "app": ((), True, False),
        "db": (("proxy",), False, False),
        "alone": ((), False, True),
    }
    assert not any(endpoint.is_public for endpoint in services["db"].endpoints)


@pytest.mark.parametrize("keys", ["dns: 10.0.0.2", "networks: {default: {ipv4_address: 10.0.0.2}}"])
def test_a_fixed_address_or_name_server_is_a_remark(keys: str) -> None:
    text = f"services: {{web: {{image: web, {keys}}}}}"
    assert ["left out" in remark.text for remark in converted(text).remarks] == [True]
    assert converted(text, Direct()).remarks == converted(text).remarks


@pytest.mark.parametrize(
    "keys", ["dns: ADDRESS", "environment: {URL: 'http://ADDRESS:80'}", "extra_hosts: ['a:ADDRESS']"]
)
def test_a_fixed_address_that_the_project_calls_is_refused_before_a_deploy(keys: str) -> None:
    text = (
        f"services: {{db: {{image: a, networks: {{default: {{ipv4_address: 10.0.0.2}}}}}}, web: {{image: b, {keys}}}}}"
    )
    assert converted(text.replace("ADDRESS", "10.0.0.20"), Direct()).text
    with pytest.raises(SpecError, match=r"(?s)cannot be deployed.*compose.yaml:1.*in the service web"):
        converted(text.replace("ADDRESS", "10.0.0.2"), Direct())


def test_nodes_of_earlier_releases_get_no_new_field() -> None:
    db = "{image: postgres, container_name: pg, ports: ['1:5432'], tty: true, tmpfs: ['/t:uid=1,mode=700']}"
    found = converted(f"services: {{db: {db}, web: {{image: web}}}}", Direct(copies_files=True))
    spec = parse(found.text, source="file", limits=SpecLimits()).require()
    assert (newer_fields(spec, 3), spec.services["web"].extra_hosts[0].name) == ((), "pg")
