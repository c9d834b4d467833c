"""The address at which people reach the machine."""

from zlayer.config import Config
from zlayer.daemon.public_host import PublicHost, default_link, first_global

ROUTES = """\
eth1\t00000000\t0102A8C0\t0003\t0\t0\t200\t00000000\t0\t0\t0
eth0\t00000000\t0102A8C0\t0003\t0\t0\t100\t00000000\t0\t0\t0
eth0\t0002A8C0\t00000000\t0001\t0\t0\t0\t00FFFFFF\t0\t0\t0
"""
ADDRESSES = """\
00000000000000000000000000000001 01 80 10 80       lo
fe80000000000000000000fffe000001 02 40 20 80     eth0
20010db8000000000000000000000007 02 40 00 80     eth0
"""


def test_the_default_route_with_the_lowest_metric_counts() -> None:
    assert default_link(ROUTES.splitlines()) == "eth0"
    assert default_link(ROUTES.splitlines()[2:]) == ""
    assert first_global(ADDRESSES.splitlines()) == "2001:db8::7"
    assert first_global(ADDRESSES.splitlines()[:2]) == ""


def test_an_advertised_host_takes_precedence_and_loopback_is_the_last_resort() -> None:
    assert PublicHost(Config(advertise=("www.example.com",)), lambda: "192.0.2.1").host() == "www.example.com"
    found = iter(("192.0.2.1",))
    outside = PublicHost(Config(), lambda: next(found))
    assert [outside.host(), outside.host()] == ["192.0.2.1", "192.0.2.1"]  # determined once, then cached
    assert PublicHost(Config(), lambda: "").host() == "127.0.0.1"


def test_behind_nat_the_public_address_is_shown() -> None:
    assert PublicHost(Config(advertise=("172.31.5.9", "203.0.113.5"))).host() == "203.0.113.5"
    assert PublicHost(Config(advertise=("172.31.5.9", "10.0.0.5"))).host() == "172.31.5.9"
