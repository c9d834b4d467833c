"""`zlayer dns`, `status` and deploys against the real API. The test takes the part of the leader."""

import asyncio
from pathlib import Path

import pytest
from rig.control.control_plane import ControlPlane, serving

from zlayer.model.edge.dns_zones import DnsHostRecord
from zlayer.model.editions import KNOWN, EditionRecord
from zlayer.model.storage.lineage_core import Lineage
from zlayer.store import CLUSTER

HOST = "www.example.com"


@pytest.mark.parametrize(("error", "code"), [("", 0), ("the name server refused", 1)])
async def test_adopt_reports_the_result_of_the_change(tmp_path: Path, error: str, code: int) -> None:
    async with serving(tmp_path) as api:
        hosts = api.tables.dns_hosts
        await hosts.put(HOST, DnsHostRecord(host=HOST, others=("CNAME example.com",)))
        async with asyncio.TaskGroup() as group:
            adopting = group.create_task(api.zlayer("dns", "adopt", HOST, "--yes"))
            await api.until(lambda: getattr(api.cache.find(hosts, HOST).value, "is_due", False))
            await hosts.put(HOST, DnsHostRecord(host=HOST, addresses=("192.0.2.1",), error=error))
        assert (adopting.result().code, error in adopting.result().err) == (code, True)


async def test_a_deploy_with_dns_auto_at_duckdns_is_refused(tmp_path: Path) -> None:
    endpoint = "{name: web, protocol: https, port: 80, expose: public, host: shop.duckdns.org, dns: auto}"
    service = f"{{image: {{name: 'registry.test/web:1'}}, endpoints: [{endpoint}]}}"
    async with serving(tmp_path) as api:
        zone = {"text": '{"provider": "duckdns", "fields": {}}'}
        assert (await api.request("PUT", "/api/v1/secrets/zlayer/dns/shop.duckdns.org", zone)).status == 201
        refused = await api.deploy(f"version: v1\ndeployment: shop\nservices: {{web: {service}}}\n")
        assert (refused.status, b"dns: auto does not work with duckdns" in refused.body) == (400, True)


async def deploy_with_dns_auto(api: ControlPlane) -> None:
    endpoint = f"{{name: web, protocol: http, port: 80, expose: public, host: {HOST}, dns: auto}}"
    service = f"{{image: {{name: 'registry.test/web:1'}}, endpoints: [{endpoint}]}}"
    await api.cache.write(api.tables, (), [api.tables.edition.op_put(CLUSTER, EditionRecord(edition=KNOWN.newest))])
    zone = {"text": '{"provider": "powerdns", "fields": {}}'}
    assert (await api.request("PUT", "/api/v1/secrets/zlayer/dns/example.com", zone)).status == 201
    assert (await api.deploy(f"version: v1\ndeployment: shop\nservices: {{web: {service}}}\n")).status == 201


async def test_commands_report_a_host_whose_records_do_not_follow_the_nodes(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await deploy_with_dns_auto(api)
        hosts = api.tables.dns_hosts
        await api.cache.write(api.tables, (), [hosts.op_put(HOST, DnsHostRecord(host=HOST, others=("192.0.2.7",)))])
        for command in (("status",), ("status", "shop")):
            assert f"(192.0.2.7): zlayer dns adopt {HOST}" in (await api.zlayer(*command)).out
        await api.request("POST", f"/api/v1/dns/hosts/{HOST}/adopt", {})
        assert '"192.0.2.7"' in (await api.zlayer("access", "log", "-o", "json")).out
        refused = DnsHostRecord(host=HOST, addresses=("192.0.2.1", "192.0.2.7"), missing=("192.0.2.1",), error="no")
        await hosts.put(HOST, refused)
        assert f"{HOST}  192.0.2.7; no\n" in (await api.zlayer("dns", "ls")).out


async def test_the_secret_of_a_zone_is_shown_and_removed_as_a_zone(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await deploy_with_dns_auto(api)
        await api.tables.dns_hosts.put(HOST, DnsHostRecord(host=HOST, addresses=("192.0.2.1",)))
        assert "DNS zone example.com" in (await api.zlayer("secret", "ls")).out
        removed = await api.zlayer("secret", "rm", "zlayer/dns/example.com", "--yes")
        assert (removed.code, f"{HOST}: its A and AAAA records stay" in removed.err) == (0, True)


async def test_a_rehearsal_adopts_no_host(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.tables.lineage.put(CLUSTER, Lineage(is_rehearsal=True))
        await api.tables.dns_hosts.put(HOST, record := DnsHostRecord(host=HOST, others=("192.0.2.7",)))
        assert "a rehearsal changes no DNS record" in (await api.zlayer("dns", "adopt", HOST, "--yes")).err
        assert (await api.tables.dns_hosts.get(HOST)).value == record
