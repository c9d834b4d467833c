"""Checks the nodes at their public addresses, for the DNS records of `dns: auto` hosts. Every server does this."""

import asyncio
import errno
import ssl
from collections.abc import Mapping

import msgspec

from zlayer.base.aio import Wakeup
from zlayer.base.any_certificate import any_certificate
from zlayer.base.clock import Clock
from zlayer.config import Config
from zlayer.control.dns_zones.records_core import CHECKS, choose_addresses, is_answering
from zlayer.model.edge.dns_zones import AddressReport
from zlayer.model.ids import NodeId
from zlayer.store import Tables, WatchCache

CHECK_EVERY_S = 5.0
CHECK_TIMEOUT_S = 2.0
REPORT_EVERY_S = 60.0
MAX_REPORT_AGE_S = 2.5 * REPORT_EVERY_S
# This machine has no route, such as one without IPv6: that says nothing about the other machine.
_NO_ROUTE = (errno.ENETUNREACH, errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT)


class HostUser(msgspec.Struct, frozen=True):
    """A service that has an endpoint with `dns: auto`."""

    deployment: str
    service: str
    revision: int


def auto_hosts(cache: WatchCache, tables: Tables) -> Mapping[str, HostUser]:
    """Return the hosts of all endpoints with `dns: auto`."""

    def find(_: object) -> Mapping[str, HostUser]:
        return {
            host: HostUser(record.value.spec.name, service.name, record.value.revision)
            for record in cache.snapshot(tables.deployments).values()
            if not record.value.deleting
            for service in record.value.spec.services.values()
            for endpoint in service.endpoints
            if endpoint.dns == "auto"
            for host in endpoint.hosts
        }

    return cache.memoize("hosts with dns: auto", (tables.deployments,), find)


class AddressChecks:
    """The loop of one server."""

    def __init__(self, tables: Tables, cache: WatchCache, clock: Clock, own: NodeId, config: Config) -> None:
        self._tables = tables
        self._cache = cache
        self._clock = clock
        self._own = own
        self._config = config
        self._changed: Wakeup = cache.changed(tables.deployments)
        self._checks: dict[str, tuple[bool, ...]] = {}  # the last checks of each address, oldest first
        self._resting: set[str] = set()  # addresses of drained nodes, until they answer after `undrain`
        self._report = AddressReport(at=0.0, answers={})

    async def turn(self) -> None:
        """Check every address once, and report what has changed."""
        if self._cache.is_stale or not auto_hosts(self._cache, self._tables):
            await self._changed.wait()
            return
        started_at = self._clock.now()
        nodes = self._cache.snapshot(self._tables.nodes).values()
        addresses = choose_addresses({record.value.id: record.value.mesh_hosts for record in nodes})
        outages = self._cache.snapshot(self._tables.outages)
        await self._check({address: (node,) in outages for address, node in addresses.items()})
        drained = {record.value.id for record in nodes if record.value.is_drained}
        for address in self._resting & self._checks.keys():  # a planned reboot does not count against the address
            self._checks[address] = self._checks[address][-1:] * CHECKS
        self._resting = {
            address
            for address, checks in self._checks.items()
            if addresses[address] in drained or (address in self._resting and not checks[-1])
        }
        answers = {address: is_answering(checks) for address, checks in self._checks.items()}
        now = self._clock.now()
        if answers != self._report.answers or now - self._report.at >= REPORT_EVERY_S:
            self._report = AddressReport(at=now, answers=answers)
            await self._tables.dns_reports.put(self._own, self._report)
        await self._clock.sleep(max(0.0, started_at + CHECK_EVERY_S - now))

    async def _check(self, addresses: Mapping[str, bool]) -> None:
        """`addresses`: whether each one's node is silent. Only such a node knows whether it can serve alone."""
        ports = self._config.http_port, self._config.https_port
        answers = await asyncio.gather(
            *(is_serving(address, *ports, must_be_ready=is_silent) for address, is_silent in addresses.items())
        )
        self._checks = {
            address: (*self._checks.get(address, ()), answer)[-CHECKS:]
            for address, answer in zip(addresses, answers, strict=True)
            if answer is not None
        }


async def is_serving(address: str, http_port: int, https_port: int, *, must_be_ready: bool = False) -> bool | None:
    """Return whether a node's proxy answers at this address. None: this machine has no route there."""
    host = f"[{address}]" if ":" in address else address
    path = "/.zlayer/ready" if must_be_ready else "/.zlayer/health"
    request = f"GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n"
    try:
        async with asyncio.timeout(CHECK_TIMEOUT_S):
            try:
                reader, writer = await asyncio.open_connection(address, http_port)
            except ConnectionRefusedError:  # no endpoint uses plain HTTP
                return await _is_serving_tls(address, https_port, request if must_be_ready else "")
            try:
                writer.write(request.encode())
                return (await reader.readline()).startswith(b"HTTP/1.1 200 ")
            finally:
                writer.close()
    except OSError as exc:  # TimeoutError is an OSError
        return None if exc.errno in _NO_ROUTE else False


async def _is_serving_tls(address: str, port: int, request: str) -> bool:
    """Return False only if the proxy answers `request` with 503. Raises OSError if the port is closed.

    A port that only passes TLS through cannot be asked, so an open port counts as serving.
    """
    reader, writer = await asyncio.open_connection(address, port)
    try:
        if not request:
            return True
        await writer.start_tls(any_certificate())
        writer.write(request.encode())
        return not (await reader.readline()).startswith(b"HTTP/1.1 503 ")
    except (ssl.SSLError, ConnectionError):
        return True
    finally:
        writer.transport.abort()
