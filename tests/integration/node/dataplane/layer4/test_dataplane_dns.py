"""The DNS service: cluster names, the machine's resolvers, UDP and TCP, and operation without a control process."""

import contextlib
import random
import socket
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from dnslib import RCODE, RR, DNSRecord
from rig.namespaces import need
from rig.node.dataplane.dns import (
    BLOG,
    MACHINE,
    NAMES,
    NEW,
    OTHER_RESOLVER,
    RESOLVERS,
    SERVICE,
    SHOP,
    MachineResolver,
    ask,
    framed,
    look,
    machine_resolver,
    question,
    read_framed,
    says,
    serve_names,
)
from rig.node.dataplane.proxy import CALL_S, Plane, backend, get, http_backend, listening, route
from rig.seeds import choose_seed
from rig.waiting import wait_until

from zlayer.base.clock import SteadyClock
from zlayer.config import ProxyLimits
from zlayer.errors import RoutingRefusedError
from zlayer.model.edge.names import PORT, NamedReplica, NamesClient
from zlayer.model.edge.routing import Listener
from zlayer.model.security.certificates import NodeCertificates
from zlayer.node.dataplane import control, layout
from zlayer.node.dataplane.plane import DataPlane

pytestmark = pytest.mark.root
CORP_ANSWER = ("NOERROR", ["192.0.2.7"])
WORLD = says(
    "www.example. 300 IN A 192.0.2.80", "www.example. 300 IN AAAA 2001:db8::80", "big.example. 60 IN A 192.0.2.1"
)


def test_every_form_of_a_name_is_resolved(plane: Plane) -> None:
    serve_names(plane)
    api, api6 = "127.53.240.1", "fd7a:6c61:7965:fff0::1"
    both = {"127.53.1.10", "127.53.1.11"}
    for name in ("api.shop.zlayer.internal", "API.shop.zlayer.INTERNAL", "api", "api.service", "api.global"):
        assert look(name) == ("NOERROR", [api]), name
        assert look(name, "AAAA") == ("NOERROR", [api6]), name
        assert look(name, "MX") == ("NOERROR", []), name
    for name in ("all.api.shop.zlayer.internal", "all.api"):
        code, found = look(name)
        assert (code, set(found)) == ("NOERROR", both)
    assert look("2.api.shop.zlayer.internal") == ("NOERROR", ["127.53.1.11"])
    assert look("3.api.shop.zlayer.internal") == ("NXDOMAIN", [])
    assert look("_http._tcp.api.shop.zlayer.internal", "SRV") == ("NOERROR", ["0 0 8080 api.shop.zlayer.internal."])
    assert look("_stats._udp.api", "SRV") == ("NOERROR", ["0 0 8125 api.shop.zlayer.internal."])
    assert look("1.240.53.127.in-addr.arpa", "PTR") == ("NOERROR", ["api.shop.zlayer.internal."])
    assert look("11.1.53.127.in-addr.arpa", "PTR") == ("NOERROR", ["2.api.shop.zlayer.internal."])


def test_an_srv_response_includes_the_addresses(plane: Plane) -> None:
    serve_names(plane)
    reply = ask("_http._tcp.api.shop.zlayer.internal", "SRV", edns=1232)
    addresses = {str(record.rdata) for record in reply.ar if str(record.rname) == "api.shop.zlayer.internal."}
    assert addresses == {"127.53.240.1", "fd7a:6c61:7965:fff0::1"}


def test_a_container_resolves_only_names_in_its_networks(plane: Plane) -> None:
    serve_names(plane)
    assert look("api.shop.zlayer.internal", by=BLOG) == ("NXDOMAIN", [])
    assert look("web.blog.zlayer.internal", by=SHOP) == ("NOERROR", ["127.53.240.2"])
    assert look("all.web.blog.zlayer.internal", by=SHOP) == ("NXDOMAIN", [])
    assert look("all.web.blog.zlayer.internal", by=BLOG) == ("NOERROR", [BLOG])
    assert look("all.web.blog.zlayer.internal", by=MACHINE) == ("NOERROR", [BLOG])


def test_long_responses_are_truncated_over_udp_and_complete_over_tcp(plane: Plane) -> None:
    api = NAMES.services[0]
    many = tuple(NamedReplica(number, f"127.53.2.{number}", "") for number in range(1, 201))
    serve_names(
        plane,
        services=(type(api)(**{name: getattr(api, name) for name in api.__struct_fields__} | {"replicas": many}),),
    )
    for edns, most in ((0, 512), (1232, 1232), (65535, 1232)):
        reply = ask("all.api", edns=edns)
        assert reply.header.tc == 1
        assert most - 32 < len(reply.pack()) <= most
        assert len(reply.ar) == (edns > 0)
    whole = ask("all.api", tcp=True)
    assert (whole.header.tc, len(whole.rr)) == (0, 200)


def test_malformed_queries_get_an_error_code(plane: Plane) -> None:
    serve_names(plane)
    good = question("api", edns=1232).pack()
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
        client.settimeout(CALL_S)
        client.bind((SHOP, 0))
        client.connect((SERVICE, PORT))
        for message, code in (
            (good[:2] + b"\x28\x00" + good[4:], 4),  # an update
            (good[:5] + b"\x02" + good[6:], 1),  # two questions
            (good[:-3], 1),
        ):
            client.send(message)
            answer = client.recv(512)
            assert (answer[:2], answer[3] & 15) == (good[:2], code)
        # a response: answering it could start an endless loop between two servers
        client.send(good[:2] + b"\x81\x80" + good[4:])
        client.send(good[:7])
        client.send(good)
        assert DNSRecord.parse(client.recv(512)).short() == "127.53.240.1"


def test_other_names_are_forwarded_to_a_resolver_and_cached(plane: Plane) -> None:
    with machine_resolver(RESOLVERS[0], WORLD) as world:
        serve_names(plane, resolvers=RESOLVERS[:1])
        for edns in (0, 1232):
            for _ in range(3):
                assert look("www.example", edns=edns) == ("NOERROR", ["192.0.2.80"])
                assert look("none.example", edns=edns) == ("NXDOMAIN", [])
        assert sorted(world.seen) == ["none.example.", "none.example.", "www.example.", "www.example."]
        assert look("WWW.example") == ("NOERROR", ["192.0.2.80"])
        assert look("nope.shop.zlayer.internal") == ("NXDOMAIN", [])
        assert look("zlayer.internal", "TXT") == ("NOERROR", [])
        assert not [name for name in world.seen if "zlayer" in name]
        totals = plane.counters.thread_totals()
        assert (totals["dns_asked"], totals["dns_kept"]) == (4, 9)


def fails(asked: DNSRecord) -> DNSRecord:
    """Answer SERVFAIL."""
    made = asked.reply()
    made.header.rcode = RCODE.SERVFAIL
    return made


def test_the_next_resolver_is_used_if_one_is_silent_or_fails(plane: Plane) -> None:
    with machine_resolver(RESOLVERS[0], lambda _: None) as first, machine_resolver(RESOLVERS[1], WORLD):
        serve_names(plane, resolvers=RESOLVERS)
        for name in ("a.example", "b.example"):
            started = time.monotonic()
            assert look(name) == ("NXDOMAIN", [])
            assert time.monotonic() - started > 0.9
        assert look("c.example") == ("NXDOMAIN", [])  # arrives just as the probe times out
        assert look("www.example") == ("NOERROR", ["192.0.2.80"])
        assert "www.example." not in first.seen  # the silent resolver is now asked last
    with machine_resolver(RESOLVERS[0], fails), machine_resolver(RESOLVERS[1], WORLD):
        serve_names(plane, resolvers=RESOLVERS[::-1])  # a new order of resolvers clears the cache
        serve_names(plane, resolvers=RESOLVERS)
        assert look("www.example") == ("NOERROR", ["192.0.2.80"])
    assert look("other.example") == ("SERVFAIL", [])  # no resolver is running
    serve_names(plane, resolvers=())
    assert look("www.example") == ("SERVFAIL", [])


def test_one_unanswered_name_does_not_change_the_resolver_of_other_names(plane: Plane) -> None:
    corp = says("git.corp. 60 IN A 192.0.2.7")
    with (
        machine_resolver(RESOLVERS[0], lambda asked: None if "slow" in str(asked.q.qname) else corp(asked)),
        machine_resolver(RESOLVERS[1], WORLD) as second,
    ):
        serve_names(plane, resolvers=RESOLVERS)
        for kind in ("A", "AAAA", "TXT"):
            assert look("slow.example", kind) == ("NXDOMAIN", [])
        assert look("git.corp") == ("NOERROR", ["192.0.2.7"])
        assert set(second.seen) == {"slow.example."}


@contextlib.contextmanager
def company_resolver(address: str, *, upstream: str) -> Iterator[None]:
    """Run a dnsmasq that knows git.corp, with a TTL of 0, and forwards other names."""
    argv = [need("dnsmasq", "dnsmasq-base"), "--keep-in-foreground", "--conf-file=/dev/null", "--pid-file="]
    argv += ["--no-resolv", f"--server={upstream}", "--host-record=git.corp,192.0.2.7"]
    argv += ["--no-hosts", "--host-record=localhost,127.0.0.1"]  # as with a usual /etc/hosts
    with subprocess.Popen([*argv, "--bind-interfaces", f"--listen-address={address}"]) as process:
        try:
            yield
        finally:
            process.kill()


def test_unanswered_names_do_not_change_the_resolver_of_other_names(plane: Plane) -> None:
    rng = random.Random(choose_seed())
    with (
        machine_resolver(OTHER_RESOLVER, lambda _: None) as upstream,
        company_resolver(RESOLVERS[0], upstream=upstream.address),
        machine_resolver(RESOLVERS[1], WORLD),
        ThreadPoolExecutor(20) as clients,
    ):
        serve_names(plane, resolvers=RESOLVERS)
        wait_until(lambda: look("git.corp") == CORP_ANSWER, "dnsmasq to answer")
        for _ in range(2):
            for _ in range(rng.randint(1, 3)):
                names = [f"{rng.randrange(1000)}.slow.example" for _ in range(rng.randint(1, 20))]
                assert list(clients.map(look, names)) == [("NXDOMAIN", [])] * len(names)
            assert list(clients.map(look, ["git.corp"] * 8)) == [CORP_ANSWER] * 8


def wait_until_skipped(resolver: MachineResolver) -> None:
    """Ask for new names until one does not reach this resolver."""
    for number in range(10):
        name = f"{number}.example."
        assert look(name) == ("NXDOMAIN", [])
        if name not in resolver.seen:
            return
    pytest.fail("the silent resolver is still asked first")


def test_a_resolver_is_asked_first_again_soon_after_its_outage(plane: Plane) -> None:
    with machine_resolver(RESOLVERS[0], lambda _: None) as first, machine_resolver(RESOLVERS[1], WORLD):
        serve_names(plane, resolvers=RESOLVERS)
        wait_until_skipped(first)
        first.answering = says("git.corp. 60 IN A 192.0.2.7")
        wait_until(lambda: look("git.corp") == CORP_ANSWER, "the first resolver's answer", deadline_s=5)


def test_a_resolver_that_replaces_a_silent_one_is_asked_first(plane: Plane) -> None:
    with (
        machine_resolver(RESOLVERS[0], lambda _: None) as first,
        machine_resolver(RESOLVERS[1], WORLD),
        machine_resolver(OTHER_RESOLVER, says("git.corp. 60 IN A 192.0.2.7")) as new,
    ):
        serve_names(plane, resolvers=RESOLVERS)
        wait_until_skipped(first)
        serve_names(plane, resolvers=(new.address, RESOLVERS[1]))
        assert look("git.corp") == CORP_ANSWER


def test_a_missing_name_is_cached_only_from_the_first_resolver(plane: Plane) -> None:
    with machine_resolver(RESOLVERS[0], fails) as first, machine_resolver(RESOLVERS[1], WORLD):
        serve_names(plane, resolvers=RESOLVERS)
        assert look("git.corp") == ("NXDOMAIN", [])
        first.answering = says("git.corp. 60 IN A 192.0.2.7")
        assert look("git.corp") == ("NOERROR", ["192.0.2.7"])


def test_reserved_names_are_never_forwarded(plane: Plane) -> None:
    with machine_resolver(RESOLVERS[0], says("app.localhost. 60 IN A 203.0.113.9")) as first:
        serve_names(plane, resolvers=RESOLVERS[:1])
        assert look("app.localhost") == ("NOERROR", ["127.0.0.1"])
        assert look("x.invalid") == ("NXDOMAIN", [])
        assert not first.seen


def test_a_long_response_of_a_resolver_is_fetched_over_tcp(plane: Plane) -> None:
    def long(asked: DNSRecord) -> DNSRecord:
        made = asked.reply()
        for number in range(100):
            made.add_answer(*RR.fromZone(f"big.example. 60 IN A 192.0.2.{number}"))
        return made

    with machine_resolver(RESOLVERS[0], long):
        serve_names(plane, resolvers=RESOLVERS[:1])
        assert ask("big.example").header.tc == 1
        assert len(ask("big.example", tcp=True).rr) == 100
        cut = ask("big.example")
        assert (cut.header.tc, len(cut.rr)) == (1, 30)  # as many records as fit, because some clients never use TCP
        assert len(ask("big.example", tcp=True).rr) == 100


def test_a_forged_response_is_ignored(plane: Plane) -> None:
    def forges(asked: DNSRecord) -> bytes:
        made = WORLD(asked)
        assert isinstance(made, DNSRecord)
        made.header.id ^= 1
        return made.pack()

    with machine_resolver(RESOLVERS[0], forges), machine_resolver(RESOLVERS[1], WORLD):
        serve_names(plane, resolvers=RESOLVERS)
        started = time.monotonic()
        assert look("www.example") == ("NOERROR", ["192.0.2.80"])
        assert time.monotonic() - started > 0.9


def test_one_connection_serves_many_queries(plane: Plane) -> None:
    with machine_resolver(RESOLVERS[0], WORLD), socket.socket() as client:
        serve_names(plane, resolvers=RESOLVERS[:1])
        client.settimeout(CALL_S)
        client.bind((SHOP, 0))
        client.connect((SERVICE, PORT))
        asked = [question(name) for name in ("api", "www.example", "none.example", "2.api") * 50]
        for number, one in enumerate(asked):
            one.header.id = number
        stream = b"".join(framed(one.pack()) for one in asked)
        client.sendall(stream[:101])
        client.sendall(stream[101:])
        client.shutdown(socket.SHUT_WR)
        found = [DNSRecord.parse(read_framed(client)) for _ in asked]
        assert sorted(one.header.id for one in found) == list(range(200))
        assert {one.short() for one in found} == {"127.53.240.1", "192.0.2.80", "", "127.53.1.11"}
        assert client.recv(1) == b""


def test_a_new_containers_query_is_answered_when_its_record_arrives(plane: Plane) -> None:
    serve_names(plane)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
        client.settimeout(CALL_S)
        client.bind((NEW, 0))
        client.connect((SERVICE, PORT))
        client.send(question("all.api").pack())
        told = NamesClient(deployment="shop", address4=NEW, address6="", networks=("global:shop",))
        serve_names(plane, clients=(*NAMES.clients, told))
        assert len(DNSRecord.parse(client.recv(512)).rr) == 2
    serve_names(plane)
    # after a second, the container is treated as unknown
    assert look("web.blog.zlayer.internal", by=NEW) == ("NOERROR", ["127.53.240.2"])
    assert look("api.shop.zlayer.internal", by=NEW) == ("NXDOMAIN", [])


def test_dns_works_without_a_supervisor_and_during_an_upgrade(plane: Plane) -> None:
    serve_names(plane)
    plane.kill_supervisor()
    assert look("api") == ("NOERROR", ["127.53.240.1"])
    plane.start_supervisor()
    plane.upgrade(threads=2, grace_s=5.0)
    for _ in range(20):
        assert look("api") == ("NOERROR", ["127.53.240.1"])
    plane.kill_worker()
    assert look("api", within_s=20.0) == ("NOERROR", ["127.53.240.1"])


async def test_refused_names_do_not_block_the_routing(plane: Plane, monkeypatch: pytest.MonkeyPatch) -> None:
    send, told = control.send_snapshot, []

    def refuse(folder: Path, block: bytes, *, timeout_s: float) -> control.Reply:
        section = layout.SNAPSHOT_HEADER.unpack_from(block)[7 + 2 * layout.SECTION_NAMES :][:2]
        told.append(section[1] > 0)
        if section[1] > 0:
            raise RoutingRefusedError("the snapshot was refused", why="a reserved field is set")
        return send(folder, block, timeout_s=timeout_s)

    ours = DataPlane(plane.folder, ProxyLimits(threads=1), SteadyClock())
    await ours.start()
    async with http_backend() as up:
        wanted = listening(
            Listener(address="127.0.0.1", port=plane.port, internal=False, routes=(route(backend(up.port)),))
        )
        monkeypatch.setattr(control, "send_snapshot", refuse)
        assert (await ours.apply(wanted, NodeCertificates(), NAMES)).left_out == ()
        assert (await get(plane.port)).status == 200
        assert (ours.names_at(), told) == ((), [True, False])
        monkeypatch.undo()
        await ours.upgrade(control.WorkerLimits(), why="a test")
        assert ours.names_at() == (SERVICE,)
        assert look("api") == ("NOERROR", ["127.53.240.1"])
    ours.close()
