"""Which addresses the check of a host finds: with BIND for the zone, and Unbound as the machine's resolver."""

import json
import subprocess
import sys
from collections.abc import Iterator

import pytest
from rig.control.name_server import ZONE, NameServer
from rig.control.resolver import caching_resolver
from rig.namespaces import Namespaces

pytestmark = pytest.mark.root

NAMES, SITE, OTHER = "192.0.2.2", "192.0.2.7", "192.0.2.8"
RECORDS = [f"@ A {SITE}", f"shop A {SITE}", "shop AAAA 2001:db8::7", "blog CNAME shop", "lost CNAME gone", "a CNAME a"]
RESOLVE = """
import asyncio, json, sys
from zlayer.config import CertificateLimits
from zlayer.control.certificates.host_probe import NetworkProbe
probe = NetworkProbe(80, CertificateLimits())
print(json.dumps([asyncio.run(probe._resolve(host)) for host in sys.argv[1:]]))
"""


@pytest.fixture
def space() -> Iterator[Namespaces]:
    made = Namespaces()
    yield made
    made.close()


def run(space: Namespaces, *argv: str) -> str:
    return subprocess.run(space.enter(argv), capture_output=True, text=True, check=True, timeout=60).stdout


def resolve(space: Namespaces, *labels: str) -> list[list[str] | None]:
    hosts = [f"{label}.{ZONE}".lstrip(".") for label in labels]
    return list(json.loads(run(space, sys.executable, "-c", RESOLVE, *hosts)))


def test_the_zone_answers_and_the_resolver_remembers_no_missing_name(space: Namespaces) -> None:
    with NameServer(space.enter, NAMES, RECORDS) as names, caching_resolver(space.enter, NAMES):
        both = [SITE, "2001:db8::7"]
        assert resolve(space, "", "shop", "blog", "lost", "new", "x.blog", "a") == [
            [SITE],
            both,
            both,
            [],
            [],
            [],
            None,
        ]
        names.point(f"new.{ZONE}", OTHER)
        assert resolve(space, "new") == [[OTHER]]
        assert run(space, "dig", "+short", f"new.{ZONE}").strip() == OTHER


def test_the_resolver_answers_while_the_zone_cannot_be_reached(space: Namespaces) -> None:
    with NameServer(space.enter, NAMES, RECORDS) as names, caching_resolver(space.enter, NAMES):
        run(space, "dig", f"shop.{ZONE}", "A")
        names.point(f"shop.{ZONE}", OTHER)
        assert resolve(space, "shop") == [[OTHER]]
        closed = f"ip daddr {NAMES} udp dport 53 drop"
        run(space, "nft", f"table inet own {{ chain out {{ type filter hook output priority 0; {closed}; }}; }}")
        assert resolve(space, "shop") == [[SITE]]


def test_a_host_that_is_a_zone_of_its_own_is_asked_there(space: Namespaces) -> None:
    """The second server has the zone `shop`, and the first one refers to it."""
    run(space, "ip", "address", "add", OTHER, "dev", "lo")
    inner = ["dnsmasq", "-k", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--user=root", "--pid-file="]
    inner += ["--bind-interfaces", "--except-interface=eth0", f"--listen-address={OTHER}"]
    inner += [f"--auth-server=inner.{ZONE},{OTHER}", f"--auth-zone=shop.{ZONE}", f"--host-record=shop.{ZONE},{SITE}"]
    with subprocess.Popen(space.enter(inner)) as child:
        try:
            with (
                NameServer(space.enter, NAMES, ["shop NS inner", f"inner A {OTHER}"]),
                caching_resolver(space.enter, NAMES),
            ):
                assert resolve(space, "shop") == [[SITE]]
        finally:
            child.kill()
