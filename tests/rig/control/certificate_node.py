"""The certificate part of one server in this process, with a real store, real child processes and a real ACME server.

`Responder` replaces the data plane: it answers challenges on loopback ports from the same orders.
"""

import asyncio
import contextlib
import ssl
import tempfile
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import msgspec

from rig.control.pebble import Pebble
from rig.waiting import DEADLINE_S
from zlayer.base.aio import supervise
from zlayer.base.clock import SteadyClock
from zlayer.config import AcmeConfig, CertificateLimits, Config, LoopLimits
from zlayer.control.certificates import Certificates
from zlayer.control.dispatch import StoreUpstream
from zlayer.model.api import CertificateView
from zlayer.model.deployment import Deployment, Endpoint, ImageSpec, Service
from zlayer.model.ids import NodeId
from zlayer.model.node import NodeStats
from zlayer.model.records import DeploymentRecord, VirtualAddress
from zlayer.model.security.certificate_records import ChallengeRecord
from zlayer.model.security.certificates import NodeCertificates
from zlayer.security.keys import KeyringFile
from zlayer.store import SqliteStore, Tables, WatchCache

QUICK = CertificateLimits(
    retry_first_s=0.2, retry_refused_s=0.3, retry_cap_s=1.0, retry_unreachable_cap_s=1.0, lease_s=1.5, resync_s=1.0
)


class ShiftedClock(SteadyClock):
    """The real clock plus `shift_s`."""

    shift_s = 0.0

    def now(self) -> float:
        return super().now() + self.shift_s


class UnknownHosts:
    """Replaces the check of hosts, which would ask this machine's name server: DNS never answers."""

    async def probe(self, challenge: ChallengeRecord) -> None:
        del challenge


class CertificateNode:
    """Use `running`. A second one with the same folder is the same server after a restart."""

    def __init__(self, folder: Path, config: Config, node: str = "node-1", store: SqliteStore | None = None) -> None:
        self.folder = folder
        self.config = config
        self.node = NodeId(node)
        self.clock = ShiftedClock()
        self.owns_store = store is None
        self.store = store or SqliteStore(folder / "store.sqlite", self.clock, config.store, config.loop)
        self.tables = Tables(self.store)
        self.cache = WatchCache(self.store, self.tables.watched, self.clock, config.store, config.loop)
        self.upstream = StoreUpstream(self.store, self.tables, self.cache, config)
        self.keys = KeyringFile(folder / "identity" / "sealing.keys")
        self.certificates = Certificates(
            node, self.store, self.tables, self.cache, self.keys, self.clock, config, probe=UnknownHosts()
        )
        self.served = NodeCertificates()
        self.responder = Responder()

    @contextlib.asynccontextmanager
    async def running(self, pebble: Pebble | None = None) -> AsyncIterator["CertificateNode"]:
        """Run the server. At the end it is stopped as by a kill: nothing is released in order."""
        if self.owns_store:
            await self.store.open()
        await self.certificates.open()
        tasks = [asyncio.create_task(self.cache.run()), asyncio.create_task(self._obey())]
        for name, turn in self.certificates.loops().items():
            tasks.append(asyncio.create_task(supervise(name, turn, self.clock, self.config.loop)))
        try:
            if pebble is not None:
                await self.responder.listen(self, pebble.http, pebble.tls)
            await asyncio.wait_for(self.cache.reached(1), DEADLINE_S)
            yield self
        finally:
            await self.responder.close()
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            if self.owns_store:
                await self.store.close()

    @contextlib.asynccontextmanager
    async def following(self) -> AsyncIterator[None]:
        """Run only the cache, which shows nothing newer afterwards."""
        task = asyncio.create_task(self.cache.run())
        try:
            await self.cache.reached(1)
            yield
        finally:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)

    async def _obey(self) -> None:
        async for orders in self.upstream.orders(self.node):
            self.served = self.certificates.unseal(orders.certificates)
            stats = NodeStats(node=self.node, at=self.clock.now(), routing_revision=orders.revision)
            await self.upstream.report_stats(stats)

    # -- for tests -------------------------------------------------------------------------------------------------

    async def declare(self, *hosts: str, name: str = "shop", branch: str = "", **endpoint: Any) -> None:
        """Write a deployment whose only service has a public https endpoint for `hosts`."""
        given = {"name": "web", "protocol": "https", "port": 8443, "hosts": hosts, "tls": "auto", "expose": "public"}
        service = Service(name="web", image=ImageSpec(name="web:1"), endpoints=(Endpoint(**{**given, **endpoint}),))
        record = DeploymentRecord(
            spec=Deployment(name=name, branch=branch, services={"web": service}),
            revision=1,
            created_at=0.0,
            updated_at=0.0,
        )
        address = VirtualAddress(deployment=name, service="web", address4="10.200.240.1", address6="fd00::1")
        # first, because the service's own certificate contains the address
        await self.tables.vips.put((name, "web"), address)
        await self.tables.deployments.put(name, record)

    def view(self, name: str) -> CertificateView | None:
        return next((one for one in self.certificates.list() if one.name == name), None)

    def state(self, name: str) -> str:
        view = self.view(name)
        return view.state if view is not None else ""

    def is_issued(self, name: str) -> bool:
        view = self.view(name)
        return view is not None and view.source == "acme" and view.state == "ok"

    def shown(self, id_: str) -> str:
        """Return the certificate chain that the data plane has for an id; empty if there is none."""
        found = [one.chain_pem.decode() for one in self.served.certificates if one.id == id_]
        return found[0] if found else ""

    async def until(self, condition: Callable[[], Any], what: str, within_s: float = 0.0) -> None:
        """Poll until a condition over the records or the served certificates holds."""
        within_s = max(DEADLINE_S, within_s)
        deadline = asyncio.get_running_loop().time() + within_s
        while not condition():
            views = [(one.name, one.state, one.source, one.message) for one in self.certificates.list()]
            assert asyncio.get_running_loop().time() < deadline, f"waited {within_s} s for {what}: {views}"
            await asyncio.sleep(0.02)

    async def until_told(self, kind: str) -> None:
        """Wait for an event of that kind."""
        deadline = asyncio.get_running_loop().time() + DEADLINE_S
        while kind not in (kinds := await self.events()):
            assert asyncio.get_running_loop().time() < deadline, kinds
            await asyncio.sleep(0.05)

    async def events(self) -> list[str]:
        """Return the kinds of all events, oldest first."""
        found = [one.value for one in (await self.tables.decisions.list()).items]
        return [one.kind for one in sorted(found, key=lambda one: one.at)]


class Responder:
    """Answers HTTP-01 and TLS-ALPN-01 challenges from the node's orders."""

    def __init__(self) -> None:
        self._servers: list[asyncio.Server] = []
        self.is_silent = False  # does not answer over plain HTTP, as if another program used port 80
        self.ignored: set[str] = set()  # hosts whose addresses belong to other machines

    async def listen(self, node: CertificateNode, http: int, tls: int) -> None:
        self._node = node
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.sni_callback = self._choose
        self._servers = [
            await asyncio.start_server(self._answer, "127.0.0.1", http),
            await asyncio.start_server(self._close, "127.0.0.1", tls, ssl=context),
        ]

    async def close(self) -> None:
        for server in self._servers:
            server.close()
            await server.wait_closed()

    def _choose(self, connection: ssl.SSLObject, name: str | None, context: ssl.SSLContext) -> int | None:
        del context
        for one in self._node.served.alpn_challenges:
            if name in one.names and name not in self.ignored:
                connection.context = _context(one.chain_pem, one.key_pem)
                return None
        return ssl.ALERT_DESCRIPTION_UNRECOGNIZED_NAME

    async def _answer(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError, asyncio.IncompleteReadError):
            head = (await reader.readuntil(b"\r\n\r\n")).decode()
            path = head.split(" ")[1]
            host = next(line[5:].strip() for line in head.split("\r\n") if line.lower().startswith("host:"))
            body = ""
            for one in self._node.served.http_challenges:
                if self.is_silent or one.host in self.ignored:
                    continue
                if (
                    not self.is_silent
                    and path == f"/.well-known/acme-challenge/{one.token}"
                    and host.split(":")[0] == one.host
                ):
                    body = one.key_authorization
            status = "200 OK" if body else "404 Not Found"
            writer.write(
                f"HTTP/1.1 {status}\r\nContent-Length: {len(body)}\r\nConnection: close\r\n\r\n{body}".encode()
            )
            await writer.drain()
        writer.close()

    async def _close(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        del reader
        writer.close()


def _context(chain_pem: bytes, key_pem: bytes) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.set_alpn_protocols(["acme-tls/1"])
    with tempfile.NamedTemporaryFile() as file:  # the ssl module loads certificates only from files
        file.write(chain_pem + key_pem)
        file.flush()
        context.load_cert_chain(file.name)
    return context


def config_for(pebble: Pebble | None, limits: CertificateLimits = QUICK, **acme: Any) -> Config:
    """Return the settings of a node that gets its certificates from this pebble."""
    settings = AcmeConfig()
    if pebble is not None:
        settings = AcmeConfig(
            agree_terms=True, contact="ops@example.com", directory=pebble.directory, ca_bundle=pebble.ca_bundle
        )
    return Config(
        loop=LoopLimits(pause_s=0.05),
        acme=msgspec.structs.replace(settings, **acme),
        certificates=limits,
    )
