"""What dns-lexicon's modules need besides their own abilities."""

from pathlib import Path

import pytest
from rig.control.dns_providers import Cloudflare
from rig.security.issuer import Issuer

from zlayer.base import process
from zlayer.control.dns_zones.errors import DnsError
from zlayer.control.dns_zones.provider import ProviderZone
from zlayer.control.dns_zones.provider_child import LastError, change_records, describe_provider
from zlayer.control.dns_zones.provider_messages import ChangeRecords
from zlayer.model.edge.dns_zones import HostedZone, RecordChange

ZONE = HostedZone(provider="cloudflare", fields={"auth_token": "s3cret/token"})
HOST = "www.example.com"


def test_errors_do_not_contain_credentials(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> None:
        raise OSError("https://api.test/?token=s3cret%2Ftoken refused s3cret/token")

    monkeypatch.setattr(Cloudflare(monkeypatch), "put", refuse)
    change = RecordChange(action="add", name=HOST, value="text")
    reply = change_records(ChangeRecords(domain="example.com", zone=ZONE, changes=(change,)), LastError())
    assert reply.failures == {HOST: "cloudflare: https://api.test/?token=… refused …"}


def test_ovh_needs_no_oauth_client_beside_an_application_key() -> None:
    needed = {field.name for field in describe_provider("ovh").fields if field.is_needed}
    assert needed == {"auth_entrypoint", "auth_application_key", "auth_application_secret", "auth_consumer_key"}


def test_the_usual_credentials_of_a_provider_are_requested() -> None:
    fields = {field.name: field.is_needed for field in describe_provider("cloudflare").fields}
    assert fields == {"auth_username": False, "auth_token": True, "zone_id": False}
    assert {"hetzner", "route53", "digitalocean"} <= set(describe_provider("no-such-provider").providers)
    assert len(describe_provider("no-such-provider").providers) > 80


@pytest.mark.long
@pytest.mark.parametrize("variable", ["SSL_CERT_FILE", "SSL_CERT_DIR"])
async def test_the_child_trusts_the_cas_of_the_control_process(
    variable: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    server = Issuer(tmp_path)  # refuses the request with 403
    await process.run(["openssl", "rehash", str(tmp_path)], timeout_s=20)
    with server.serving():
        zone = HostedZone(provider="powerdns", fields={"pdns_server": server.url, "auth_token": "s3cret"})
        with pytest.raises(DnsError, match="CERTIFICATE_VERIFY_FAILED"):
            await ProviderZone("example.com", zone).addresses([HOST])
        monkeypatch.setenv(variable, str(server.ca if variable == "SSL_CERT_FILE" else tmp_path))
        with pytest.raises(DnsError, match="403"):
            await ProviderZone("example.com", zone).addresses([HOST])
