"""Machines join over the real listener: what a new node gets, and every reason for a refusal."""

import asyncio
import contextlib
import os
import secrets
import socket
import ssl
import time
from collections.abc import AsyncIterator, Mapping, Sequence
from functools import partial
from ipaddress import IPv4Network
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest
from rig.control.control_plane import CONFIG, NODE, ControlPlane, serving, shop
from rig.node.dataplane.proxy import free_port

from zlayer.api.listeners import join_app
from zlayer.base.aio import supervise
from zlayer.base.ca_bundles import split_certificates
from zlayer.base.clock import WallClock
from zlayer.base.host_routes import HostRoute
from zlayer.base.paths import Paths
from zlayer.cli.node.unit import Unit, stopped_unit
from zlayer.client.address import transport_to_context
from zlayer.client.contexts import Context, edit_contexts, read_contexts
from zlayer.config import Config
from zlayer.daemon.cluster.enrolment import EnrolmentService
from zlayer.daemon.cluster.join import join_cluster
from zlayer.daemon.cluster.membership import Membership
from zlayer.daemon.cluster.shared_settings import write_cluster_records
from zlayer.errors import (
    ConflictError,
    JoinRefusedError,
    NotFoundError,
    TokenInvalidError,
    UnreachableError,
    ZlayerError,
)
from zlayer.model.cluster import AuthorityStep, Enrolment
from zlayer.model.cluster_api import TokenRequest
from zlayer.model.security.certificate_records import place_of
from zlayer.node.network import NodeNetwork
from zlayer.security.keys import (
    SIGNING_KEY_BYTES,
    KeyringFile,
    find_named_node,
    read_enrolment,
    read_token,
    request_certificate,
    rewrap,
    sign_token,
    write_enrolment,
)
from zlayer.store import Compare, Operation, TxnResult

NO_LABELS: Mapping[str, str] = {}


@pytest.fixture(autouse=True)
def refuse_without_delay(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(join_app, "REFUSAL_S", 0.0)


class JoinableCluster:
    """A server that accepts new nodes, and any number of machines with separate folders."""

    def __init__(self, plane: ControlPlane, folder: Path) -> None:
        self.plane = plane
        self.folder = folder
        config = msgspec.structs.replace(plane.config, advertise=("127.0.0.1",))
        state = (plane.tables, plane.cache, plane.certificates)
        self.enrolling = EnrolmentService(*state, NODE, config, join_port=free_port())

    async def token(self, **asked: object) -> str:
        """Create a join token and return it when the listener answers."""
        made = await self.enrolling.tokens.create(TokenRequest(**asked), by="root")
        await self.enrolling.listener.wait_until_open()
        return made.token

    def config(self, machine: str) -> Config:
        return Config(
            instance=f"zjt-{secrets.token_hex(4)}",
            data_dir=str(self.folder / machine / "data"),
            run_dir=str(self.folder / machine / "run"),
        )

    async def join(
        self, token: str, name: str = "web-2", config: Config | None = None, labels: Mapping[str, str] = NO_LABELS
    ) -> Enrolment:
        return await join_cluster(msgspec.structs.replace(config or self.config(name), node=name), token, labels)

    async def refused(self, token: str, name: str = "web-2") -> ZlayerError:
        with pytest.raises(ZlayerError) as caught:
            await self.join(token, name)
        assert read_enrolment(Paths.of(self.config(name)).enrolment) is None
        return caught.value


@contextlib.asynccontextmanager
async def joinable_cluster(folder: Path) -> AsyncIterator[JoinableCluster]:
    async with serving(folder, CONFIG) as plane:
        await write_cluster_records(plane.store, plane.tables, plane.sharing, plane.clock)
        cluster = JoinableCluster(plane, folder)
        task = asyncio.create_task(supervise("join", cluster.enrolling.turn, plane.clock, plane.config.loop))
        try:
            yield cluster
        finally:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)
            cluster.enrolling.close()


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[JoinableCluster]:
    async with joinable_cluster(tmp_path) as cluster:
        yield cluster


async def test_a_new_node_gets_identity_addresses_and_labels(cluster: JoinableCluster) -> None:
    token = await cluster.token()
    enrolment = await cluster.join(token, labels={"disk": "ssd"})
    tables = cluster.plane.tables
    record = (await tables.nodes.get(enrolment.node)).value
    assert record is not None
    assert (record.name, record.role, record.slice, record.labels) == ("web-2", "worker", 2, {"disk": "ssd"})
    paths = Paths.of(cluster.config("web-2"))
    assert read_enrolment(paths.enrolment) == enrolment
    assert paths.enrolment.stat().st_mode & 0o777 == 0o600
    assert not paths.joining.exists()
    ring = KeyringFile(paths.node_keys).load()
    key = (await tables.node_keys.get(enrolment.node)).value
    assert key is not None
    place = place_of(tables.node_keys.store_key(enrolment.node), "key")
    assert cluster.plane.certificates.sealer.unseal(key.key, place) == ring.current.secret
    sealed = cluster.plane.certificates.sealer.seal(b"secret", "somewhere")
    server_key = KeyringFile(cluster.folder / "identity" / "sealing.keys").load().current
    assert ring.unseal(rewrap(server_key, ring.current, sealed, "somewhere"), "somewhere") == b"secret"


async def test_the_wait_for_another_server_is_not_taken_for_a_wrong_clock(
    cluster: JoinableCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    begun_at = time.time() - 60
    monkeypatch.setattr("zlayer.daemon.cluster.join.time", SimpleNamespace(time=lambda: begun_at))
    assert (await cluster.join(await cluster.token())).name == "web-2"


def test_a_unit_that_does_not_start_again_does_not_hide_a_refusal(tmp_path: Path) -> None:
    (systemctl := tmp_path / "systemctl").write_text('#!/bin/sh\n[ "$1" != enable ]\n')
    systemctl.chmod(0o755)
    with pytest.raises(JoinRefusedError), stopped_unit(Unit(str(systemctl))):
        raise JoinRefusedError("the join token has expired")


async def test_the_certificate_of_a_new_node_authenticates_it(cluster: JoinableCluster) -> None:
    enrolment = await cluster.join(await cluster.token())
    pem = cluster.folder / "node.pem"
    pem.write_text(enrolment.key_pem + enrolment.certificate_pem)
    client = ssl.create_default_context(cadata=enrolment.authority_pem)
    client.load_cert_chain(pem)
    server = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cadata=enrolment.authority_pem)
    server.verify_mode = ssl.CERT_REQUIRED
    own = await cluster.enrolling.enrolments.certify(NODE, _request(cluster.folder / "server.key"), is_server=True)
    (cluster.folder / "server.pem").write_text(own)
    server.load_cert_chain(cluster.folder / "server.pem", cluster.folder / "server.key")
    names = await asyncio.to_thread(_names_of_client, server, client)
    assert find_named_node(names, enrolment.cluster) == enrolment.node


class LaterClock(WallClock):
    """The clock of a worker after an absence. It does not sleep."""

    def __init__(self, days: float) -> None:
        self._offset_s = days * 86400.0

    def now(self) -> float:
        return super().now() + self._offset_s

    async def sleep(self, seconds_s: float) -> None:
        del seconds_s


async def renew_after(cluster: JoinableCluster, enrolment: Enrolment, days: float) -> tuple[Enrolment, str]:
    """Run one turn of a worker whose link refuses an expired certificate. Return its enrolment and its problem."""
    paths, limits = Paths.of(cluster.config("web-2")), cluster.plane.config.certificates
    write_enrolment(paths.enrolment, enrolment)
    membership = Membership(enrolment, paths, LaterClock(days), limits, cluster.enrolling.join_port)
    link = SimpleNamespace(certify=partial(cluster.enrolling.enrolments.renew, enrolment.node))
    await membership.turn(link if days < 30 else None)
    return read_enrolment(paths.enrolment), membership.problem


async def test_a_certificate_is_renewed_daily(cluster: JoinableCluster) -> None:
    enrolment = await cluster.join(await cluster.token())
    assert await renew_after(cluster, enrolment, 0.5) == (enrolment, "")
    assert (await renew_after(cluster, enrolment, 1))[0].key_pem != enrolment.key_pem


async def test_a_worker_returns_with_an_expired_certificate_unless_it_was_removed(cluster: JoinableCluster) -> None:
    enrolment = await cluster.join(await cluster.token())
    returned, problem = await renew_after(cluster, enrolment, 400)
    assert (returned.certificate_pem != enrolment.certificate_pem, problem) == (True, "")
    await cluster.plane.tables.nodes.delete(enrolment.node)
    await cluster.plane.cache.reached(await cluster.plane.store.revision())
    refused, problem = await renew_after(cluster, returned, 400)
    assert (refused, "it was removed" in problem, "zlayer join" in problem) == (returned, True, True)


async def test_an_old_copy_of_a_workers_key_does_not_return(cluster: JoinableCluster) -> None:
    first = newest = await cluster.join(await cluster.token())
    for _ in range(2):
        newest, _ = await renew_after(cluster, newest, 1)
    await cluster.plane.cache.reached(await cluster.plane.store.revision())
    refused, problem = await renew_after(cluster, first, 400)
    assert (refused, "newer certificates" in problem) == (first, True)
    assert (await renew_after(cluster, newest, 400))[1] == ""


async def test_a_context_stores_the_next_ca(cluster: JoinableCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(cluster.folder))
    certificates = cluster.plane.certificates
    with edit_contexts() as contexts:
        url = f"https://127.0.0.1:{cluster.enrolling.join_port}"
        contexts.put("prod", Context(hosts=(url,), ca=(await certificates.authority()).certificate_pem, token="t"))
    for _ in range(2):
        successor_pem = split_certificates(await certificates.replace_authority())[0]
    await cluster.token()
    for _ in range(2):
        transport = transport_to_context(read_contexts(), "prod")
        (await asyncio.to_thread(transport.open, 60.0)).close()
        assert read_contexts().get("prod") == Context(hosts=(url,), ca=successor_pem, token="t")


def _request(key: Path) -> str:
    request_pem, key_pem = request_certificate("server")
    key.write_text(key_pem)
    return request_pem


def _names_of_client(server: ssl.SSLContext, client: ssl.SSLContext) -> list[str]:
    """Return the names in the client certificate that a server sees over a pair of sockets."""
    one, other = ssl.MemoryBIO(), ssl.MemoryBIO()
    there = server.wrap_bio(one, other, server_side=True)
    here = client.wrap_bio(other, one, server_hostname="node-link.zlayer.internal")
    for _ in range(4):
        for side in (here, there):
            with contextlib.suppress(ssl.SSLWantReadError):
                side.do_handshake()
    found = there.getpeercert()
    assert found is not None
    return [str(name) for _, name in found["subjectAltName"]]


async def test_a_token_is_valid_for_one_machine(cluster: JoinableCluster) -> None:
    token = await cluster.token()
    first = await cluster.join(token)
    again = await cluster.refused(token, "web-3")
    assert isinstance(again, JoinRefusedError)
    assert "web-2 joined with it" in str(again)
    assert [token.state for token in await cluster.enrolling.tokens.list()] == ["used"]
    assert [token.used_by for token in await cluster.enrolling.tokens.list()] == ["web-2"]
    assert first.slice == 2


async def test_two_machines_that_use_one_token_at_once_are_not_both_accepted(cluster: JoinableCluster) -> None:
    token = await cluster.token()
    answers = await asyncio.gather(cluster.join(token, "a"), cluster.join(token, "b"), return_exceptions=True)
    assert sorted(type(answer).__name__ for answer in answers) == ["Enrolment", "JoinRefusedError"]


async def test_machines_that_join_at_once_get_different_subnets(cluster: JoinableCluster) -> None:
    tokens = [await cluster.token() for _ in range(5)]
    joined = await asyncio.gather(*(cluster.join(token, f"web-{at}") for at, token in enumerate(tokens)))
    assert {enrolment.slice for enrolment in joined} == {2, 3, 4, 5, 6}


async def test_a_machine_that_joins_again_keeps_its_identity(cluster: JoinableCluster) -> None:
    config = cluster.config("web-2")
    first = await cluster.join(await cluster.token(), config=config, labels={"disk": "ssd"})
    again = await cluster.join(await cluster.token(), "another-name", config=config)
    assert (again.node, again.name, again.slice) == (first.node, "web-2", first.slice)
    stranger = cluster.config("web-3")  # this machine has the certificate, but not its key
    write_enrolment(
        Paths.of(stranger).enrolment, msgspec.structs.replace(first, key_pem=request_certificate("web-3")[1])
    )
    with pytest.raises(JoinRefusedError, match="already has a node web-2"):
        await cluster.join(await cluster.token(), "web-2", config=stranger)


async def test_an_operators_changes_to_a_node_survive_its_rejoining(
    cluster: JoinableCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    config, tables, store = cluster.config("web-2"), cluster.plane.tables, cluster.plane.store
    node = (await cluster.join(await cluster.token(), config=config)).node
    token, txn = await cluster.token(), store.txn

    async def cordoned_first(
        compare: Sequence[Compare], then: Sequence[Operation], orelse: Sequence[Operation] = ()
    ) -> TxnResult:
        """Cordon the node just before the machine writes its record."""
        found = await tables.nodes.get(node)
        assert found.value is not None
        if not found.value.is_cordoned and any(one.key == tables.nodes.store_key(node) for one in then):
            cordoned = msgspec.structs.replace(found.value, is_cordoned=True)
            await txn((), (tables.nodes.op_put(node, cordoned),))
        return await txn(compare, then, orelse)

    monkeypatch.setattr(store, "txn", cordoned_first)
    assert (await cluster.join(token, config=config)).node == node
    record = (await tables.nodes.get(node)).value
    assert record is not None
    assert record.is_cordoned


async def test_a_server_that_joins_again_repeats_the_steps_of_a_ca_rotation(cluster: JoinableCluster) -> None:
    config, steps = cluster.config("web-2"), cluster.plane.tables.authority_steps
    node = (await cluster.join(await cluster.token(), config=config)).node
    await steps.put(node, AuthorityStep(change="new", done="trust"))
    await cluster.join(await cluster.token(), config=config)
    assert (await steps.get(node)).value is None


async def test_a_server_refused_by_the_store_leaves_no_node_record(
    cluster: JoinableCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def refuse(host: str, etcd: str, reached: object) -> None:
        assert (host, etcd[:2]) == ("127.0.0.1", "3.")
        raise ConflictError("no other server can join now")

    word, tables = await cluster.token(), cluster.plane.tables
    [token] = (await tables.tokens.list()).items
    await tables.tokens.put(token.value.id, msgspec.structs.replace(token.value, is_server=True))
    await cluster.plane.cache.reached(await cluster.plane.store.revision())
    monkeypatch.setattr(cluster.enrolling.enrolments, "_invite", refuse)
    before = [node.value.id for node in (await tables.nodes.list()).items]
    config = msgspec.structs.replace(cluster.config("web-2"), node="web-2", advertise=("127.0.0.1",))
    with pytest.raises(JoinRefusedError, match="no other server can join now"):
        await join_cluster(config, word, NO_LABELS, is_server=True)
    assert [node.value.id for node in (await tables.nodes.list()).items] == before
    assert [token.state for token in await cluster.enrolling.tokens.list()] == ["unused"]


async def test_a_machine_that_routes_the_clusters_addresses_leaves_no_node_record(
    cluster: JoinableCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def other_routes(_: object) -> list[HostRoute]:
        return [HostRoute(IPv4Network("10.200.7.0/24"), "tun0", True)]

    token = await cluster.token()
    with monkeypatch.context() as once:
        once.setattr(NodeNetwork, "other_routes", other_routes)
        assert "route 10.200.7.0/24 dev tun0" in str(await cluster.refused(token))
    assert len((await cluster.plane.tables.nodes.list()).items) == 1
    assert (await cluster.join(token, "web-3")).slice == 2


@pytest.mark.parametrize("is_same_token", [True, False])
async def test_a_machine_that_lost_the_response_can_repeat_its_request(
    cluster: JoinableCluster, monkeypatch: pytest.MonkeyPatch, is_same_token: bool
) -> None:
    token, config = await cluster.token(), cluster.config("web-2")

    def killed(*_: object) -> None:
        raise KeyboardInterrupt

    with monkeypatch.context() as once, pytest.raises(KeyboardInterrupt):
        once.setattr("zlayer.daemon.cluster.join.write_enrolment", killed)
        await cluster.join(token, config=config)
    assert read_enrolment(Paths.of(config).enrolment) is None
    joined = await cluster.join(token if is_same_token else await cluster.token(), config=config)
    assert joined.slice == 2
    assert len((await cluster.plane.tables.nodes.list()).items) == 2


async def test_a_revoked_token_is_refused(cluster: JoinableCluster) -> None:
    token = await cluster.token()
    (known,) = await cluster.enrolling.tokens.list()
    await cluster.enrolling.tokens.revoke(known.id)
    assert "was revoked" in str(await cluster.refused(token))
    with pytest.raises(NotFoundError, match="there is no token"):
        await cluster.enrolling.tokens.revoke(known.id)


async def test_a_forged_token_is_refused(cluster: JoinableCluster) -> None:
    genuine = read_token(await cluster.token()).token
    forged = sign_token(msgspec.structs.replace(genuine, expires_at=9e9 // 3), os.urandom(SIGNING_KEY_BYTES))
    assert "was not created by this cluster" in str(await cluster.refused(forged))


async def test_an_expired_token_is_reported_as_expired(cluster: JoinableCluster) -> None:
    token = await cluster.token(ttl_s=1)
    await asyncio.sleep(1.1)  # the server's own clock decides
    assert "has expired" in str(await cluster.refused(token))


async def test_a_name_in_use_is_refused_and_the_token_stays_valid(cluster: JoinableCluster) -> None:
    token = await cluster.token()
    refused = await cluster.refused(token, "node-1")
    assert "--name node-1-2" in refused.fix
    assert (await cluster.join(token, "node-1-2")).name == "node-1-2"


async def test_another_cluster_at_the_same_address_is_recognized(cluster: JoinableCluster, tmp_path: Path) -> None:
    token = await cluster.token()
    folder = tmp_path / "two"
    folder.mkdir()
    async with joinable_cluster(folder) as other:
        port = cluster.enrolling.listener.port
        foreign = await other.token()
        moved = msgspec.structs.replace(read_token(foreign).token, servers=(f"127.0.0.1:{port}",))
        refused = await cluster.refused(sign_token(moved, bytes(SIGNING_KEY_BYTES)))
        assert "another cluster answers" in str(refused)
    assert (await cluster.join(token)).slice == 2


async def test_a_truncated_token_is_never_sent(cluster: JoinableCluster) -> None:
    token = await cluster.token()
    with pytest.raises(TokenInvalidError, match="truncated: 100 of"):
        await cluster.join(token[:100])
    assert (await cluster.join(f"  {token[:90]}\r\n {token[90:]}\n")).name == "web-2"


async def test_an_unreachable_server_is_named_with_the_reason(cluster: JoinableCluster) -> None:
    token = await cluster.token()
    cluster.enrolling.close()
    with pytest.raises(UnreachableError, match=r"127\.0\.0\.1:\d+: .*refused") as caught:
        await cluster.join(token)
    assert "3669/tcp" in caught.value.fix


async def test_a_machine_with_its_own_deployments_cannot_join(cluster: JoinableCluster) -> None:
    config = cluster.config("web-2")
    paths = Paths.of(config)
    paths.data.mkdir(parents=True)
    async with serving(paths.data, CONFIG) as lone:
        await lone.request("POST", "/api/v1/deployments", {"spec": shop("blog")})
    (paths.data / "store.db").rename(paths.store)
    with pytest.raises(JoinRefusedError, match="has its own deployments") as caught:
        await cluster.join(await cluster.token(), config=config)
    assert "zlayer down blog" in caught.value.fix


async def test_silent_connections_do_not_block_other_machines(cluster: JoinableCluster) -> None:
    token = await cluster.token()
    port = cluster.enrolling.listener.port
    silent = [socket.create_connection(("127.0.0.1", port)) for _ in range(20)]
    try:
        with pytest.raises(UnreachableError):  # all connections allowed for this address are in use
            await cluster.join(token)
    finally:
        for connection in silent:
            connection.close()
    assert (await cluster.join(token)).name == "web-2"
