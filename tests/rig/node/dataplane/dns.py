"""Queries to the data plane's DNS service, and upstream resolvers for it, on loopback addresses; encoded by dnslib."""

import contextlib
import os
import socket
import socketserver
import struct
import threading
from collections.abc import Callable, Iterator

import msgspec
from dnslib import CLASS, EDNS0, QTYPE, RCODE, RR, DNSRecord

from rig.node.dataplane.proxy import CALL_S, Plane, listening
from zlayer.model.edge.names import PORT, NamedPort, NamedReplica, NamedService, Names, NamesClient

# The service and the resolvers need port 53, so each worker of pytest-xdist has its own addresses.
_WORKER = os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw")
SERVICE = f"127.53.249.{_WORKER}"
RESOLVERS = (f"127.53.250.{_WORKER}", f"127.53.251.{_WORKER}")
OTHER_RESOLVER = f"127.53.252.{_WORKER}"
SHOP, BLOG, NEW, MACHINE = "127.53.1.10", "127.53.1.20", "127.53.1.99", "127.0.0.1"

NAMES = Names(
    listen=(SERVICE,),
    overlay=("127.53.0.0/16", "fd7a:6c61:7965::/48"),
    containers=("127.53.1.0/24",),
    clients=(
        NamesClient(deployment="shop", address4=SHOP, address6="", networks=("global:shop", "service:shop/api")),
        NamesClient(deployment="Blog", address4=BLOG, address6="", networks=("global:blog",)),
    ),
    services=(
        NamedService(
            deployment="shop",
            service="api",
            address4="127.53.240.1",
            address6="fd7a:6c61:7965:fff0::1",
            networks=("global:shop", "service:shop/api"),
            ports=(NamedPort("http", 8080), NamedPort("stats", 8125, is_udp=True)),
            replicas=(NamedReplica(1, SHOP, ""), NamedReplica(2, "127.53.1.11", "fd7a:6c61:7965:1::b")),
        ),
        NamedService(
            deployment="Blog",
            service="web",
            address4="127.53.240.2",
            address6="",
            networks=("global:blog",),
            ports=(NamedPort("http", 80, for_cluster=True),),
            replicas=(NamedReplica(1, BLOG, ""),),
        ),
    ),
)


def serve_names(plane: Plane, names: Names = NAMES, **changes: object) -> None:
    """Serve only these names."""
    plane.names = msgspec.structs.replace(names, **changes)
    reply = plane.apply(listening())
    assert reply.failed == (), (reply.failed, plane.log())


def question(name: str, kind: str = "A", *, edns: int = 0) -> DNSRecord:
    """Return a query; `edns`: the size of the largest response, in an OPT record."""
    query = DNSRecord.question(name, kind)
    if edns:
        query.add_ar(EDNS0(udp_len=edns))
    return query


def ask(
    name: str,
    kind: str = "A",
    *,
    by: str = SHOP,
    to: str = SERVICE,
    edns: int = 0,
    tcp: bool = False,
    within_s: float = CALL_S,
) -> DNSRecord:
    """Send a query from the address `by` and return the response."""
    query = question(name, kind, edns=edns)
    with contextlib.closing(socket.socket(socket.AF_INET, socket.SOCK_STREAM if tcp else socket.SOCK_DGRAM)) as client:
        client.settimeout(within_s)
        client.bind((by, 0))
        client.connect((to, PORT))
        if tcp:
            client.sendall(framed(query.pack()))
            answer = read_framed(client)
        else:
            client.send(query.pack())
            answer = client.recv(65535)
    found = DNSRecord.parse(answer)
    assert found.header.id == query.header.id
    assert str(found.q.qname) == str(query.q.qname)
    return found


def look(name: str, kind: str = "A", **how: object) -> tuple[str, list[str]]:
    """Return the name of the response code and the data of each answer."""
    found = ask(name, kind, **how)  # type: ignore[arg-type]
    return RCODE[found.header.rcode], [str(record.rdata) for record in found.rr]


def framed(message: bytes) -> bytes:
    """Add the length prefix of DNS over TCP."""
    return struct.pack(">H", len(message)) + message


def read_framed(client: socket.socket) -> bytes:
    """Read one message from TCP. Raises ConnectionError when the connection ends before."""
    return _exactly(client, struct.unpack(">H", _exactly(client, 2))[0])


def _exactly(client: socket.socket, count: int) -> bytes:
    found = b""
    while len(found) < count:
        got = client.recv(count - len(found))
        if not got:
            raise ConnectionError(f"it ended after {len(found)} of {count} bytes")
        found += got
    return found


Answering = Callable[[DNSRecord], DNSRecord | bytes | None]  # None: no response


class MachineResolver:
    """An upstream resolver, over UDP and TCP. `seen`: the queried names."""

    def __init__(self, address: str, answering: Answering) -> None:
        self.address = address
        self.answering = answering
        self.seen: list[str] = []

    def answer(self, message: bytes, *, most: int) -> bytes:
        """Return the response, or nothing. A response longer than `most` is truncated."""
        query = DNSRecord.parse(message)
        self.seen.append(str(query.q.qname))
        made = self.answering(query)
        if made is None or isinstance(made, bytes):
            return made or b""
        packed = made.pack()
        if len(packed) <= most:
            return packed
        cut = query.reply()
        cut.header.tc = 1
        return cut.pack()


@contextlib.contextmanager
def machine_resolver(address: str, answering: Answering) -> Iterator[MachineResolver]:
    """Run a resolver on port 53 of a loopback address."""
    resolver = MachineResolver(address, answering)

    class Datagram(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            message, sock = self.request
            if answer := resolver.answer(message, most=512):
                sock.sendto(answer, self.client_address)

    class Stream(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            self.request.settimeout(CALL_S)
            with contextlib.suppress(ConnectionError):
                while answer := resolver.answer(read_framed(self.request), most=65535):
                    self.request.sendall(framed(answer))

    class StreamServer(socketserver.ThreadingTCPServer):
        allow_reuse_address = True
        daemon_threads = True

    with socketserver.UDPServer((address, PORT), Datagram) as udp, StreamServer((address, PORT), Stream) as tcp:
        threads = [threading.Thread(target=server.serve_forever, args=(0.05,)) for server in (udp, tcp)]
        for thread in threads:
            thread.start()
        try:
            yield resolver
        finally:
            for server in (udp, tcp):
                server.shutdown()
            for thread in threads:
                thread.join(CALL_S)


def says(*zone: str) -> Answering:
    """Answer with these records (lines of a zone file), and with NXDOMAIN for other names."""
    records = [record for line in zone for record in RR.fromZone(line)]

    def answer(asked: DNSRecord) -> DNSRecord:
        made = asked.reply()
        found = [record for record in records if record.rname == asked.q.qname]
        for record in found:
            if record.rtype == asked.q.qtype:
                made.add_answer(record)
        if not found:
            made.header.rcode = RCODE.NXDOMAIN
            made.add_auth(*RR.fromZone("example. 30 IN SOA ns.example. host.example. 1 2 3 4 20"))
        return made

    return answer


__all__ = ["CLASS", "NAMES", "QTYPE", "RCODE", "ask", "look", "machine_resolver", "says", "serve_names"]
