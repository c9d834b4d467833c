"""`dns: auto` with a real store and a real name server."""

import asyncio
import contextlib
import subprocess
from collections.abc import AsyncIterator
from pathlib import Path

import msgspec
import pytest
from rig.control.certificate_node import CertificateNode, config_for
from rig.control.name_server import ZONE, Knot, NameServer, PowerDns
from rig.control.pebble import Pebble
from rig.namespaces import loopback_only

from zlayer.base.aio import supervise
from zlayer.control.dns_zones import HostRecords, change_text
from zlayer.control.dns_zones.errors import DnsError
from zlayer.control.dns_zones.rfc2136 import Rfc2136
from zlayer.control.secrets.secrets import Secrets
from zlayer.model.cluster import ClusterIdentity
from zlayer.model.edge.dns_zones import SECRET_PREFIX, DnsHostRecord, DnsZone, HostedZone, RecordChange
from zlayer.model.security.secrets import SecretRequest
from zlayer.store import CLUSTER

pytestmark = pytest.mark.root

HOST = f"app.{ZONE}"
SERVERS = [NameServer, *(pytest.param(kind, marks=pytest.mark.long) for kind in (Knot, PowerDns))]


@contextlib.asynccontextmanager
async def leading(node: CertificateNode, address: str) -> AsyncIterator[None]:
    """Run the leader's loops on a machine with this address."""
    zones = node.certificates.zones
    records = HostRecords(node.tables, node.cache, zones, node.clock, node.node, lambda: (address,))
    loops = {"follow": records.follow, "write": records.write}
    tasks = [asyncio.create_task(supervise(name, turn, node.clock, node.config.loop)) for name, turn in loops.items()]
    try:
        yield
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


def settings_of(server: NameServer | PowerDns) -> DnsZone | HostedZone:
    if isinstance(server, PowerDns):
        return HostedZone(provider="powerdns", fields={"pdns_server": server.api, "auth_token": server.key})
    return DnsZone(provider="rfc2136", server=server.address, key_name="zlayer", key=server.key)


async def add_zone(node: CertificateNode, zone: DnsZone | HostedZone) -> None:
    secrets = Secrets(node.tables, node.cache, node.certificates.sealer, node.clock)
    await secrets.put(f"{SECRET_PREFIX}{ZONE}", SecretRequest(text=msgspec.json.encode(zone).decode()))


def state_of(node: CertificateNode, host: str) -> DnsHostRecord:
    return node.cache.find(node.tables.dns_hosts, host).value or DnsHostRecord(host=host)


def answer_for(host: str) -> list[str]:
    """Return what a visitor's resolver gets: CNAME and A records."""
    return subprocess.check_output(["dig", "+short", "@127.0.0.1", host, "A"], text=True, timeout=20).split()


async def test_a_restored_cluster_changes_no_records_until_it_may(tmp_path: Path) -> None:
    with loopback_only(), NameServer() as names:
        node = CertificateNode(tmp_path, config_for(None))
        async with node.running():
            await node.tables.identity.put(CLUSTER, ClusterIdentity(id="c", epoch=1, created_at=0.0))
            await add_zone(node, settings_of(names))
            await node.declare(HOST, dns="auto")
            async with leading(node, "203.0.113.1"):
                await node.until(lambda: names.addresses(HOST) == {"203.0.113.1"}, "the first record")
            async with leading(node, "203.0.113.2"):
                await node.until(lambda: names.addresses(HOST) == {"203.0.113.2"}, "the machine's new address")
            await node.tables.identity.put(CLUSTER, ClusterIdentity(id="c", epoch=2, created_at=0.0))
            async with leading(node, "203.0.113.3"):
                stored = node.tables.dns_hosts
                await node.until(lambda: node.cache.find(stored, HOST).value.others, "the refusal")  # type: ignore[union-attr]
                assert names.addresses(HOST) == {"203.0.113.2"}
                await node.certificates.zones.adopt(HOST)
                await node.until(lambda: names.addresses(HOST) == {"203.0.113.3"}, "the change after the permission")
                await node.tables.deployments.delete("shop")
                await node.until(lambda: "no endpoint" in node.cache.find(stored, HOST).value.error, "the note")  # type: ignore[union-attr]
                assert names.addresses(HOST) == {"203.0.113.3"}


@pytest.mark.timeout(180)
@pytest.mark.parametrize("kind", SERVERS)
async def test_a_cname_is_a_record_of_others_until_it_is_adopted(tmp_path: Path, kind: type[NameServer]) -> None:
    targets = {HOST: f"www.{ZONE}", f"far.{ZONE}": "shop.hoster.test"}
    with loopback_only(), kind(records=[f"app CNAME www.{ZONE}.", "far CNAME shop.hoster.test."]) as names:
        node = CertificateNode(tmp_path, config_for(None))
        async with node.running():
            await add_zone(node, settings_of(names))
            await node.declare(*targets, dns="auto")
            async with leading(node, "203.0.113.1"):
                for host, target in targets.items():
                    await node.until(lambda host=host: state_of(node, host).others, "the records of others")
                    assert state_of(node, host).others == (f"CNAME {target}",)
                    assert answer_for(host)[0] == f"{target}."
                    await node.certificates.zones.adopt(host)
                    await node.until(lambda host=host: state_of(node, host).addresses == ("203.0.113.1",), "the end")
                    assert answer_for(host) == ["203.0.113.1"]
                    assert state_of(node, host) == DnsHostRecord(host=host, addresses=("203.0.113.1",))
            assert answer_for(f"www.{ZONE}") == ["127.0.0.1"]


async def test_an_update_that_the_server_ignores_is_a_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("zlayer.control.dns_zones.records_core.READ_BACK_PAUSES_S", (0.0,))
    with loopback_only(), NameServer(records=["app CNAME www"]) as names:
        zone = Rfc2136(ZONE, settings_of(names))  # type: ignore[arg-type]
        for kind, value in (("A", "127.0.0.1"), ("TXT", "text")):  # the CNAME's target has this address
            failures = await zone.change([RecordChange(action="add", name=HOST, kind=kind, value=value)])  # type: ignore[arg-type]
            assert f"is a CNAME of www.{ZONE}" in failures[HOST]


@pytest.mark.timeout(180)
@pytest.mark.parametrize("kind", SERVERS)
async def test_a_host_that_a_wildcard_leads_elsewhere_waits_to_be_adopted(
    tmp_path: Path, kind: type[NameServer]
) -> None:
    live, deep, own, twin = (f"{name}.{ZONE}" for name in ("a.old", "a.b.old", "a.own", "twin.own"))
    records = ["*.old CNAME shop.hoster.test.", "*.own A 203.0.113.1", "twin.own A 203.0.113.1"]
    with loopback_only(), kind(records=records) as names:
        node = CertificateNode(tmp_path, config_for(None))
        async with node.running():
            await add_zone(node, settings_of(names))
            zone = await node.certificates.zones.open(ZONE)
            await change_text(zone, "add", f"_acme-challenge.{deep}", "hides the wildcard from this host")
            await node.declare(live, deep, own, twin, dns="auto")
            async with leading(node, "203.0.113.1"):
                written = DnsHostRecord(host=own, addresses=("203.0.113.1",))
                await node.until(lambda: state_of(node, twin).others, "the records of others")
                assert {state_of(node, host).others for host in (live, deep)} == {("CNAME shop.hoster.test",)}
                await node.until(lambda: state_of(node, own) == written, "the host that does not move")
                await node.certificates.zones.adopt(live)
                await node.until(lambda: not state_of(node, live).is_due, "the adopted host")
                assert (state_of(node, live).error, answer_for(live)) == ("", ["203.0.113.1"])
            async with leading(node, "203.0.113.2"):
                await node.until(lambda: answer_for(own) == ["203.0.113.2"], "a record of its own")
            assert answer_for(f"other.old.{ZONE}") == ["shop.hoster.test."]
            assert answer_for(twin) == answer_for(f"other.own.{ZONE}") == ["203.0.113.1"]


@pytest.mark.parametrize("kind", SERVERS[:2])
async def test_a_host_in_a_delegated_zone_names_that_zone(tmp_path: Path, kind: type[NameServer]) -> None:
    host, why = f"a.sub.{ZONE}", f"sub.{ZONE} is delegated to ns.hoster.test: zlayer dns add sub.{ZONE}"
    with loopback_only(), kind(records=["sub NS ns.hoster.test.", "* A 198.51.100.9"]) as names:
        node = CertificateNode(tmp_path, config_for(None))
        async with node.running():
            await add_zone(node, settings_of(names))
            await node.declare(host, dns="auto")
            async with leading(node, "203.0.113.1"):
                await node.until(lambda: state_of(node, host).error, "the reason")
            assert state_of(node, host) == DnsHostRecord(host=host, error=why)
            with pytest.raises(DnsError, match=why):
                await node.certificates.zones.follow_cnames(f"_acme-challenge.{host}", [ZONE])


async def test_refused_addresses_are_not_shown_as_records(tmp_path: Path) -> None:
    host = f"www.{ZONE}"
    with loopback_only(), NameServer() as names:
        node = CertificateNode(tmp_path, config_for(None))
        async with node.running():
            await add_zone(node, msgspec.structs.replace(settings_of(names), key=b"wrong"))
            await node.declare(host, dns="auto")
            async with leading(node, "203.0.113.1"):
                await node.until(lambda: state_of(node, host).others, "the records of others")
                await node.certificates.zones.adopt(host)
                await node.until(lambda: state_of(node, host).error, "the refusal")
                assert state_of(node, host).present == ("127.0.0.1",)
                await node.tables.secrets.delete(f"{SECRET_PREFIX}{ZONE}")
                await node.until(lambda: "is not known" in state_of(node, host).error, "the note")


@pytest.mark.long
async def test_no_challenge_hides_the_wildcard_from_a_host_that_is_not_adopted(tmp_path: Path) -> None:
    live, own = f"shop.old.{ZONE}", f"shop.own.{ZONE}"
    records = ["*.old A 198.51.100.5", "*.own A 203.0.113.1"]
    with loopback_only(), NameServer(records=records) as names, Pebble(name_server=f"{names.address}:53") as pebble:
        config = config_for(pebble)
        limits = msgspec.structs.replace(config.certificates, retry_first_s=3600.0, retry_cap_s=3600.0)
        node = CertificateNode(tmp_path, msgspec.structs.replace(config, certificates=limits))
        async with node.running(pebble), leading(node, "203.0.113.1"):
            await add_zone(node, settings_of(names))
            await node.declare(live, own, dns="auto")
            await node.until(lambda: node.is_issued(own), "the certificate of the host that does not move")
            await node.until(lambda: node.is_issued(live) or node.certificates.get(live).certificate.failures, "a try")
            assert f"_acme-challenge.{live}" not in names.log.read_text()
            assert f"*.old.{ZONE}" in node.certificates.get(live).certificate.message
            await node.certificates.zones.adopt(live)
            await node.until(lambda: node.is_issued(live), "the certificate of the adopted host")
