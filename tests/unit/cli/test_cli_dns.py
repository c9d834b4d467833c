"""`zlayer dns add` refuses wrong input before it contacts a node."""

from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from zlayer.cli.secrets.dns import dns
from zlayer.model.edge.dns_zones import DnsHostRecord

RIGHT = {"domain": "example.com", "server": "192.0.2.53", "key": "zlayer:a2V5"}


@pytest.mark.parametrize(
    ("wrong", "reason"),
    [
        ({"domain": "*.example.com"}, "not the name of a DNS zone"),
        ({"domain": "com"}, "not the name of a DNS zone"),
        ({"domain": "a/b.com"}, "not the name of a DNS zone"),
        ({"server": "ns1.example.com:dns"}, "not a name or address"),
        ({"server": "https://ns1.example.com"}, "not a name or address"),
        ({"server": ""}, "not a name or address"),
        ({"key": "a2V5"}, "no TSIG key"),
        ({"key": "hmac-md5:zlayer:a2V5"}, "no TSIG key"),
    ],
)
def test_wrong_input_is_refused(wrong: dict[str, str], reason: str) -> None:
    given = RIGHT | wrong
    argv = ["add", given["domain"], "--provider", "rfc2136", "--server", given["server"]]
    done = CliRunner().invoke(dns, argv, input=given["key"])
    assert done.exit_code == 2
    assert reason in done.output
    assert "a2V5" not in done.output


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        (["--provider", "rfc2136"], "needs --server"),
        (["--provider", "cloudflare", "--server", "192.0.2.53"], "belongs to --provider rfc2136"),
        ([], "--provider"),
    ],
)
def test_options_that_do_not_fit_the_provider_are_refused(options: list[str], reason: str) -> None:
    done = CliRunner().invoke(dns, ["add", "example.com", *options], input="a2V5")
    assert done.exit_code == 2
    assert reason in done.output


@pytest.mark.parametrize(("own", "is_warned"), [("172.31.5.9", True), ("203.0.113.6", False)])
def test_adopt_warns_before_a_private_address_replaces_a_public_one(own: str, is_warned: bool) -> None:
    record = DnsHostRecord(host="www.example.com", others=("203.0.113.5",))
    client = SimpleNamespace(get=lambda path, _: [record] if "dns" in path else SimpleNamespace(public_host=own))
    done = CliRunner().invoke(dns, ["adopt", record.host], obj={"client": client})
    assert (done.exit_code, f"knows only its private address {own}" in done.output) == (2, is_warned)
