"""Which answers of the machine's resolver are replaced for containers."""

from types import SimpleNamespace
from typing import Any

import pytest

from zlayer.node.agent.network.own_hosts_core import (
    choose_address,
    find_served_hosts,
    list_loopback_names,
    replace_loopback,
)


def listener(address: str, *hosts: str, is_internal: bool = False) -> Any:
    return SimpleNamespace(address=address, internal=is_internal, routes=[SimpleNamespace(hosts=hosts)])


def test_the_hosts_file_is_read_as_people_save_it() -> None:
    text = "\ufeff127.0.1.1\tShop.Example.com. shop # www.a\r\n\r\n#127.0.0.1 b\n::1 c\n192.0.2.7 d\nbroken e\n"
    assert list_loopback_names(text) == {"shop.example.com", "shop", "c"}


def test_only_hosts_of_public_endpoints_are_served() -> None:
    listeners = [
        listener("0.0.0.0", "shop.example", "*.apps.example"),
        listener("10.200.240.1", "db.example", is_internal=True),
        listener("::"),
    ]
    names = ["shop.example", "a.b.apps.example", "apps.example", "db.example", "ads.example"]
    assert find_served_hosts(names, listeners) == dict.fromkeys(names[:2], frozenset({"0.0.0.0"}))


@pytest.mark.parametrize(
    ("listening", "address"),
    [(["0.0.0.0", "::"], "192.0.2.2"), (["192.0.2.9"], "192.0.2.9"), (["127.0.0.1"], ""), (["::"], "")],
)
def test_the_address_is_one_at_which_the_proxy_listens(listening: list[str], address: str) -> None:
    assert choose_address(listening, 4, "192.0.2.2") == address


def test_only_loopback_addresses_are_replaced() -> None:
    assert replace_loopback(["127.0.1.1", "198.51.100.7"], "192.0.2.2") == ("192.0.2.2", "198.51.100.7")
    assert replace_loopback(["::1"], "") == ()
    assert replace_loopback(["198.51.100.7"], "192.0.2.2") is None
