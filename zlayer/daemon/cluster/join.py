"""`zlayer join`: asks a cluster to accept this machine as a node, and saves the enrolment that it returns.

If interrupted, the machine stays what it was until the enrolment is saved, and the same command continues where it
stopped.
"""

import asyncio
import logging
import socket
import time
from collections.abc import Iterable, Mapping

import msgspec

from zlayer import __version__
from zlayer.base.clock import SteadyClock
from zlayer.base.decoding import prepare_decoders
from zlayer.base.files import make_folder, remove_quietly, remove_tree, write_atomically
from zlayer.base.formats import FileFormat
from zlayer.base.paths import Paths
from zlayer.config import Config
from zlayer.control.members import accept_invitation, find_paths, find_program, read_member, stop_member
from zlayer.daemon.addresses import advertised
from zlayer.daemon.cluster.join_client import ask_to_join
from zlayer.daemon.installation.address_ranges import read_other_routes, with_known_ranges
from zlayer.daemon.installation.instance import InstanceLock, open_folders
from zlayer.daemon.installation.owner import write_installation
from zlayer.daemon.installation.runtime_choice import read_choice
from zlayer.errors import HostError, JoinRefusedError, PrefixOverlapError
from zlayer.model.cluster import Enrolment, JoinRequest, JoinRoute, PendingJoin
from zlayer.model.editions import KNOWN
from zlayer.model.platform import this_platform
from zlayer.model.storage.backups import RestoredMark
from zlayer.node.network import NodeNetwork, Ranges, derive_config
from zlayer.node.runtime import Phase, create_runtime
from zlayer.security.keys import (
    JoinToken,
    KeyringFile,
    SealingKey,
    new_key,
    read_enrolment,
    read_token,
    request_certificate,
    write_enrolment,
)
from zlayer.store import SqliteStore, Tables

log = logging.getLogger(__name__)

PENDING = FileFormat(PendingJoin)
MAX_SENT_ROUTES = 500  # a request has at most 64 KiB


async def join_cluster(
    config: Config, word: str, labels: Mapping[str, str], service: str = "", *, is_server: bool = False
) -> Enrolment:
    """Make this machine a worker or a further server, from the next start of `zlayer serve` on. `word`: the join token.

    Raises TokenInvalidError, AlreadyRunningError while it serves, JoinRefusedError, UnreachableError.
    """
    prepare_decoders()
    token = read_token(word).token
    paths = Paths.of(config)
    lock = InstanceLock(paths, config.instance)
    try:
        open_folders(paths)
        write_installation(config, paths)
        known = read_enrolment(paths.enrolment)
        # Joining the same cluster again needs no check: that cluster already controls the containers
        if known is None or known.cluster != token.cluster:
            check_no_server(paths, token.cluster)
            await _check_free(config, paths, known)
        ways = await find_paths(token.servers) if is_server else {}
        host, etcd = await _own_member(config, ways.values()) if is_server else ("", "")
        token = msgspec.structs.replace(token, servers=tuple(sorted(token.servers, key=lambda one: not ways.get(one))))
        former = known if known is not None and known.cluster == token.cluster else None
        pending = _pending(paths, token, former)
        request = JoinRequest(
            token=word,
            name=config.node or socket.gethostname().partition(".")[0] or "node",
            certificate_request_pem=pending.certificate_request_pem,
            sealing_key=pending.sealing_key,
            mesh_key="",
            version=__version__,
            platform=str(this_platform()),
            at=time.time(),
            labels=dict(labels),
            service=service,
            is_server=is_server,
            host=host,
            editions=KNOWN,
            former_pem=former.certificate_pem if former is not None else "",
            etcd=etcd,
            routes=await _own_routes(config, paths),
            reached={server.rpartition(":")[0].strip("[]"): bool(own) for server, own in ways.items()},
        )
        answer = await asyncio.to_thread(ask_to_join, token, request)
        enrolment = msgspec.structs.replace(answer, key_pem=pending.key_pem)
        if former is None or not _is_same(former, answer):
            await _leave_network(config, paths)
            await _check_addresses(config, paths, answer)
        elif is_server and answer.epoch > former.epoch:
            # The mark keeps replicas running that the restored state does not contain
            mark = RestoredMark(made_at=request.at, restored_at=request.at)
            make_folder(paths.restored.parent)
            write_atomically(paths.restored, msgspec.json.encode(mark))
        KeyringFile(paths.node_keys).take(SealingKey(secret=pending.sealing_key, made_at=request.at))
        if is_server:
            await stop_member(paths, config.store)  # the store member of a cluster that this machine was in before
            await asyncio.to_thread(_begin_member, paths, enrolment, host)
            enrolment = msgspec.structs.replace(enrolment, member=None)
        write_enrolment(paths.enrolment, enrolment)
        remove_quietly(paths.joining)
        return enrolment
    finally:
        lock.release()


async def _own_member(config: Config, sources: Iterable[str]) -> tuple[str, str]:
    """Return where the other servers can reach this one, and its version of etcd. `sources`: its addresses on the ways
    to them. Raises MissingToolError, HostError."""
    program = await find_program()
    hosts = await asyncio.to_thread(advertised, config)
    if not hosts:
        raise HostError("the other servers could not reach this one", fix="name its address: --advertise ADDRESS")
    return next((one for one in sources if one in hosts), hosts[0]), program.version_text


async def _own_routes(config: Config, paths: Paths) -> tuple[JoinRoute, ...]:
    """Return the routes that the server checks before it stores a node, so that a refusal leaves no record."""
    routes = sorted(await read_other_routes(config, paths), key=lambda route: route.prefix.is_global)
    return tuple(JoinRoute(str(route.prefix), route.link, route.is_in_main_table) for route in routes[:MAX_SENT_ROUTES])


def _is_same(former: Enrolment, answer: Enrolment) -> bool:
    """Whether the cluster has accepted the machine as the same node with the same addresses; then its containers keep
    running."""
    ranges = [
        (settings.address_range, settings.service_range, settings.ula_prefix)
        for settings in (former.settings, answer.settings)
    ]
    return (former.node, former.slice) == (answer.node, answer.slice) and ranges[0] == ranges[1]


def _begin_member(paths: Paths, enrolment: Enrolment, host: str) -> None:
    """Prepare this server's part of the store. It takes effect only with the enrolment: until that is saved, a start
    does not use it."""
    if paths.member.exists():
        remove_tree(paths.member)
    accept_invitation(paths, enrolment, host)


def check_no_server(paths: Paths, cluster: str) -> None:
    """Raise JoinRefusedError when this machine has a part of a cluster's state, and has not joined `cluster`."""
    known = read_enrolment(paths.enrolment)
    if (known is None or known.cluster != cluster) and (member := read_member(paths)) is not None:
        raise JoinRefusedError(
            "this machine is a server of a cluster",
            where=member.cluster[:8],
            fix=f"zlayer node rm {member.node} on another of its servers, unless this node was removed already, or "
            "restored on another machine; then zlayer uninstall here",
        )


async def _check_free(config: Config, paths: Paths, known: Enrolment | None) -> None:
    """Raise JoinRefusedError when the cluster's orders would stop something that runs here."""
    names = [] if known is not None else await _deployments(config, paths)
    if names:
        raise JoinRefusedError(
            "this machine has its own deployments",
            where=str(paths.store),
            why=f"{', '.join(names[:5])}{' …' if len(names) > 5 else ''}; a node runs only what the cluster assigns",
            fix=f"zlayer down {' '.join(names)}, stop zlayer serve, join, and deploy their files on a server",
        )
    count = await _running(config, paths)
    if count:
        where = f"node {known.name} of another cluster" if known is not None else "a separate node"
        leave = f"zlayer node rm {known.name} on a server of that cluster, then " if known is not None else ""
        raise JoinRefusedError(
            f"this machine runs {count} containers",
            why=f"it is {where}, and they would be stopped",
            fix=f"{leave}remove them here: zlayer uninstall --keep-data",
        )


async def _deployments(config: Config, paths: Paths) -> list[str]:
    if not paths.store.exists():
        return []
    async with SqliteStore(paths.store, SteadyClock(), config.store, config.loop) as store:
        return [deployment.value.spec.name for deployment in (await Tables(store).deployments.list()).items]


async def _running(config: Config, paths: Paths) -> int:
    choice = read_choice(paths)
    if choice is None:
        return 0  # `zlayer serve` never ran here
    chosen = msgspec.structs.replace(config, runtime=choice.runtime, oci_binary=choice.oci_binary)
    runtime = create_runtime(chosen, paths)
    try:
        return sum(state.phase is not Phase.STOPPED for state in await runtime.list())
    finally:
        await runtime.close()


async def _leave_network(config: Config, paths: Paths) -> None:
    """Remove the node's links, rules and routes from the kernel: it gets other addresses and another link to the other
    nodes."""
    if not paths.node_id.exists() and not paths.enrolment.exists():
        return  # `zlayer serve` never ran here
    network = NodeNetwork(with_known_ranges(config, paths).network, config.instance, paths, SteadyClock())
    try:
        await network.remove_all()
    finally:
        network.close()


async def _check_addresses(config: Config, paths: Paths, answer: Enrolment) -> None:
    """Raise JoinRefusedError when this machine already uses the cluster's address ranges. Servers before 0.3.0 do not
    check that."""
    settings = answer.settings
    ranges = Ranges(settings.address_range, settings.service_range, settings.ula_prefix)
    network = NodeNetwork(derive_config(config.network, ranges, answer.slice), config.instance, paths, SteadyClock())
    try:
        await network.check()
    except PrefixOverlapError as exc:
        raise JoinRefusedError(
            "the cluster's addresses are in use on this machine",
            why=exc.what,
            fix=f"remove that route and repeat the command; to give up, on a server: zlayer node rm {answer.name}",
        ) from exc
    finally:
        network.close()


def _pending(paths: Paths, token: JoinToken, former: Enrolment | None) -> PendingJoin:
    """Return the keys of an interrupted attempt with this token, or new ones, saved before any server is contacted. A
    machine that rejoins its cluster, or tries another token, keeps its private key, which proves its identity."""
    key_pem = ""
    if paths.joining.exists():
        try:
            known = PENDING.decode_file(paths.joining.read_bytes(), paths.joining)
        except ValueError as exc:
            log.warning(
                "keys of an earlier attempt are unreadable", extra={"path": str(paths.joining), "why": str(exc)}
            )
        else:
            if known.token == token.id:
                return known
            key_pem = known.key_pem
    request_pem, key_pem = request_certificate("node", former.key_pem if former is not None else key_pem)
    key = new_key(time.time())
    pending = PendingJoin(token=token.id, certificate_request_pem=request_pem, key_pem=key_pem, sealing_key=key.secret)
    make_folder(paths.joining.parent)
    write_atomically(paths.joining, msgspec.json.encode(pending))
    return pending
