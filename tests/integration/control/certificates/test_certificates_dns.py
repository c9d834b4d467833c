"""Certificates by DNS-01: a real ACME server and a real name server."""

from pathlib import Path

import msgspec
import pytest
from rig.control.certificate_node import CertificateNode, config_for
from rig.control.name_server import ZONE, NameServer
from rig.control.pebble import Pebble
from rig.namespaces import loopback_only

from zlayer.control.dns_zones import change_text
from zlayer.control.dns_zones.errors import DnsError
from zlayer.control.dns_zones.rfc2136 import Rfc2136
from zlayer.control.secrets.secrets import Secrets
from zlayer.model.edge.dns_zones import SECRET_PREFIX, DnsZone
from zlayer.model.security.secrets import SecretRequest

pytestmark = pytest.mark.root


def zone_at(server: NameServer, key: bytes = b"") -> DnsZone:
    return DnsZone(provider="rfc2136", server=server.address, key_name="zlayer", key=key or server.key)


async def add_zone(node: CertificateNode, zone: DnsZone) -> None:
    secrets = Secrets(node.tables, node.cache, node.certificates.sealer, node.clock)
    await secrets.put(f"{SECRET_PREFIX}{ZONE}", SecretRequest(text=msgspec.json.encode(zone).decode()))


async def test_a_wildcard_in_a_known_zone_gets_a_certificate(tmp_path: Path) -> None:
    host = f"*.{ZONE}"
    with loopback_only(), NameServer() as server, Pebble(name_server=f"{server.address}:53") as pebble:
        node = CertificateNode(tmp_path, config_for(pebble))
        async with node.running(pebble):
            await node.declare(host)
            await node.until(lambda: node.shown(f"host/{host}"), "the cluster CA's own certificate")
            assert pebble.orders() == 0
            await add_zone(node, zone_at(server))
            await node.until(lambda: node.is_issued(host), "the issued certificate")
            served = await Rfc2136(ZONE, zone_at(server)).read(f"_acme-challenge.{ZONE}")
            assert served == {f"ns.{ZONE}.": frozenset()}  # the record was removed


async def test_ten_previews_order_one_certificate(tmp_path: Path) -> None:
    hosts = [f"branch-{number}.preview.{ZONE}" for number in range(10)]
    with loopback_only(), NameServer() as server, Pebble(name_server=f"{server.address}:53") as pebble:
        node = CertificateNode(tmp_path, config_for(pebble))
        async with node.running(pebble):
            await add_zone(node, zone_at(server))
            for number, host in enumerate(hosts):
                await node.declare(host, name=f"shop-preview-branch-{number}", branch=f"branch-{number}")
            await node.until(lambda: node.is_issued(f"*.preview.{ZONE}"), "the issued certificate")
            issued = node.cache.find(node.tables.certificates, "acme", f"*.preview.{ZONE}").value.chain_pem
            await node.until(lambda: {node.shown(f"host/{host}") for host in hosts} == {issued}, "all hosts")
            assert pebble.orders() == 1


@pytest.mark.long
async def test_a_host_behind_a_firewall_gets_a_certificate(tmp_path: Path) -> None:
    host = f"www.{ZONE}"
    with loopback_only(), NameServer() as server, Pebble(name_server=f"{server.address}:53") as pebble:
        node = CertificateNode(tmp_path, config_for(pebble))
        node.responder.ignored.add(host)
        async with node.running(pebble):
            await add_zone(node, zone_at(server))
            await node.declare(host)
            await node.until(lambda: node.is_issued(host), "the issued certificate")


async def test_a_host_with_new_dns_records_is_validated_by_dns_first(tmp_path: Path) -> None:
    host = f"www.{ZONE}"
    with loopback_only(), NameServer() as server, Pebble(name_server=f"{server.address}:53") as pebble:
        node = CertificateNode(tmp_path, config_for(pebble))
        node.responder.ignored.add(host)
        async with node.running(pebble):
            await add_zone(node, zone_at(server))
            await node.declare(host, dns="auto")
            await node.until(lambda: node.is_issued(host), "the issued certificate")
            assert pebble.orders() == 1


async def test_records_of_others_stay_and_a_wrong_key_is_refused() -> None:
    name = f"_acme-challenge.{ZONE}"
    with loopback_only(), NameServer() as server:
        zone = Rfc2136(ZONE, zone_at(server))
        await change_text(zone, "add", name, "other")
        await change_text(zone, "add", name, "own")
        await change_text(zone, "remove", name, "own")
        assert await zone.read(name) == {f"ns.{ZONE}.": frozenset({"other"})}
        with pytest.raises(DnsError, match="refused to change"):
            await change_text(Rfc2136(ZONE, zone_at(server, b"wrong")), "add", name, "own")


@pytest.mark.long
@pytest.mark.parametrize(
    "records",
    [
        ["_acme-challenge.far CNAME step", "step CNAME far.acme", "_acme-challenge CNAME elsewhere.test."],
        ["* CNAME shop.hoster.test."],
    ],
    ids=["delegated", "beside a wildcard"],
)
async def test_a_challenge_is_written_where_its_cname_leads(tmp_path: Path, records: list[str]) -> None:
    host = f"*.far.{ZONE}"
    with loopback_only(), NameServer(records=records) as server, Pebble(name_server=f"{server.address}:53") as pebble:
        node = CertificateNode(tmp_path, config_for(pebble))
        async with node.running(pebble):
            await add_zone(node, zone_at(server))
            await node.declare(host)
            await node.until(lambda: node.is_issued(host), "the issued certificate")
            assert (await node.certificates.zones.check(ZONE)).error == ""


async def test_a_challenge_that_leads_to_an_unknown_zone_fails_at_once(tmp_path: Path) -> None:
    records = ["_acme-challenge.far CNAME far.elsewhere.test.", "_acme-challenge.loop CNAME _acme-challenge.loop"]
    with loopback_only(), NameServer(records=records) as server:
        node = CertificateNode(tmp_path, config_for(None))
        async with node.running():
            await add_zone(node, zone_at(server))
            for name, why in (("far", "far.elsewhere.test, whose DNS zone is not known"), ("loop", "a loop")):
                with pytest.raises(DnsError, match=why):
                    await node.certificates.zones.follow_cnames(f"_acme-challenge.{name}.{ZONE}", [ZONE])


@pytest.mark.long
async def test_a_failed_order_is_repeated_when_a_zone_is_added(tmp_path: Path) -> None:
    host = f"*.{ZONE}"
    with loopback_only(), NameServer() as server, Pebble(name_server=f"{server.address}:53") as pebble:
        config = config_for(pebble)
        limits = msgspec.structs.replace(config.certificates, retry_first_s=3600.0, retry_cap_s=3600.0)
        node = CertificateNode(tmp_path, msgspec.structs.replace(config, certificates=limits))
        async with node.running(pebble):
            await add_zone(node, zone_at(server, b"wrong"))
            await node.declare(host)
            await node.until(lambda: any(view.failures for view in node.certificates.list()), "the failure")
            await add_zone(node, zone_at(server))
            await node.until(lambda: node.is_issued(host), "the issued certificate")


@pytest.mark.long
async def test_a_host_whose_dns_challenge_cannot_be_written_is_validated_by_http(tmp_path: Path) -> None:
    host, records = f"www.{ZONE}", ["_acme-challenge.www CNAME www.elsewhere.test."]
    with loopback_only(), NameServer(records=records) as server, Pebble(name_server=f"{server.address}:53") as pebble:
        node = CertificateNode(tmp_path, config_for(pebble))
        async with node.running(pebble):
            await add_zone(node, zone_at(server))
            await node.declare(host, dns="auto")
            await node.until(lambda: node.is_issued(host), "the issued certificate")
