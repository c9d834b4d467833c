"""Reads records of the proxy's flight recorder, which are packed by the generated layout."""

from typing import Any

import pytest

from zlayer.node.dataplane import layout
from zlayer.node.history.sampler import Cursor, Reading, Source, read_proxy

KEY = 7


def record(client: bytes = b"192.0.2.1", **fields: int) -> bytes:
    host, target = b"www.test", b"/cart"
    values = dict(zip(layout.RECORD_FIELDS, layout.RECORD.unpack(bytes(layout.RECORD.size)), strict=True))
    values |= {"endpoint_key": KEY, "method": 1, "protocol": layout.PROTOCOL_HTTP11, "text": client + host + target}
    values |= {"client_bytes": len(client), "host_bytes": len(host), "kept_bytes": len(target), **fields}
    return layout.RECORD.pack(*values.values())


class Proxy:
    """Counters and recorder with one endpoint."""

    def __init__(self, records: list[bytes], errors: int) -> None:
        self._records, self._errors = records, errors

    def identity(self) -> str:
        return "memory"

    def requests(self, _slot: int) -> tuple[int, ...]:
        return KEY, len(self._records), self._errors

    def counts(self) -> list[int]:
        return [len(self._records)]

    def read_between(self, *_: object) -> tuple[list[bytes], bool]:
        return self._records, True


def read(*records: bytes, errors: int = 0) -> Reading:
    proxy: Any = Proxy(list(records), errors)
    return read_proxy(Source(proxy, proxy, {0: "shop/web"}, lambda _: 1), Cursor(), 5.0)


@pytest.mark.parametrize("tls", [layout.TLS_NONE, layout.TLS_13])
@pytest.mark.parametrize(("reason", "errors"), [(layout.REASON_NONE, 0), (layout.REASON_NO_BACKEND, 1)])
def test_of_the_proxys_own_503_only_the_maintenance_page_is_no_error(tls: int, reason: int, errors: int) -> None:
    ((_, sums),) = read(record(status=503, tls=tls, reason=reason), errors=1).sums
    assert (sums.requests, sums.errors) == (1, errors)


def test_a_request_without_a_route_keeps_its_host_and_path() -> None:
    redirect = record(endpoint_key=0, status=308)
    (visit,) = read(redirect, record(endpoint_key=0, status=404, reason=layout.REASON_NO_ROUTE)).unrouted
    assert (visit.host_name, visit.path, visit.weight) == ("www.test", "GET /cart", 1)


def test_the_addresses_of_one_ipv6_network_are_one_client() -> None:
    addresses = (b"2001:db8::1", b"2001:db8::ffff:2", b"2001:db8:0:1::1", b"192.0.2.1", b"192.0.2.2")
    fields = {"status": 429, "reason": layout.REASON_RATE_LIMITED, "tls": layout.TLS_13}
    visits = read(*(record(address, **fields) for address in addresses)).visits
    assert len({visit.client for visit in visits}) == 4
    assert {(visit.refusal, visit.is_tls) for visit in visits} == {("limited", True)}
