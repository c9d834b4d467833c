"""Creates all parts of a server: a node, the cluster's state, and the controllers. Does no I/O except finding out which
store is used."""

import contextlib
import logging
import os
from functools import partial

import msgspec

from zlayer.api import NodeDeps, ServerDeps, WriteLog
from zlayer.base.clock import SteadyClock, WallClock, wall_step_s
from zlayer.base.paths import Paths
from zlayer.config import Config, LoopLimits
from zlayer.control import Admission, ClusterNodes, Decisions, Deployments, Diagnostics, JobRequests, Secrets
from zlayer.control.certificates import Certificates
from zlayer.control.members import (
    SINGLE_SERVER,
    MemberAddress,
    MemberAuthority,
    cluster_view,
    follow_address,
    follow_authority,
    select_store,
)
from zlayer.control.problems.problems import Problems
from zlayer.control.repos.requests import Repos
from zlayer.control.rollout.site_checks import ask_before
from zlayer.control.scheduler import NodeChanges
from zlayer.daemon.addresses import ranked
from zlayer.daemon.cluster.clocks import ServerClocks
from zlayer.daemon.cluster.enrolment import EnrolmentService, container_range
from zlayer.daemon.cluster.leader_move import move_leader
from zlayer.daemon.cluster.member_address import current_member_address
from zlayer.daemon.cluster.node_link import ClusterLink
from zlayer.daemon.cluster.shared_settings import SharedSettingsWriter
from zlayer.daemon.node import Node, Unsealing, build_node
from zlayer.daemon.node_view import view_of
from zlayer.daemon.problems import build_problems
from zlayer.daemon.public_host import PublicHost
from zlayer.daemon.replica_access import listening, read_logs, workplace_of
from zlayer.daemon.restored_orders import OwnUpstream, RestoredOrders
from zlayer.daemon.settings_reload import SettingsReloader
from zlayer.data import (
    Backups,
    Data,
    DataParts,
    NodeImages,
    build_data,
    complete_image_use,
    describe_lacking,
)
from zlayer.errors import ConfigError, ConflictError, StoreUnavailableError
from zlayer.link import Nodes
from zlayer.model.api import NodeView
from zlayer.model.cluster_api import ClusterView
from zlayer.model.deployment import PullPolicy
from zlayer.model.editions import FIRST_EDITION
from zlayer.model.election import LeaderRecord
from zlayer.model.ids import AllocationId
from zlayer.model.image import ServerImage
from zlayer.model.node import NodeRecord
from zlayer.model.problems import REPLACED_COPY
from zlayer.node.agent import TargetImages
from zlayer.node.agent.health.first_request import ask_site
from zlayer.node.images import Credential, PullSecrets, check_secret
from zlayer.node.network import Resolver
from zlayer.observability.notifications import NoticeTargets
from zlayer.security.access import Access, checked_secret
from zlayer.security.keys import KeyringFile
from zlayer.store import CLUSTER, LEADER, Election, OwnStore, SqliteStore, Tables, WatchCache

log = logging.getLogger(__name__)


class Server(msgspec.Struct, frozen=True, kw_only=True):
    """All parts of a server, before they are started."""

    node: Node
    store: OwnStore
    tables: Tables
    cache: WatchCache
    leader: Election[LeaderRecord]
    leader_loop: LoopLimits
    admission: Admission
    decisions: Decisions
    diagnostics: Diagnostics
    deployments: Deployments
    jobs: JobRequests
    certificates: Certificates
    pull_secrets: PullSecrets
    secrets: Secrets
    enrolling: EnrolmentService
    cluster_link: ClusterLink
    sharing: SharedSettingsWriter
    access: Access
    writes: WriteLog
    nodes: Nodes
    data: Data
    notices: NoticeTargets
    problems: Problems
    repos: Repos
    restored: RestoredOrders
    authority: MemberAuthority | None  # None for a single server
    member: MemberAddress | None  # None for a single server
    clocks: ServerClocks


def build(config: Config, record: NodeRecord, reloading: SettingsReloader | None = None) -> Server:
    """Create all parts. Raises ConfigError for a weak ZLAYER_JWT_SECRET."""
    shared_secret = _shared_secret(config)
    paths = Paths.of(config)
    clock = SteadyClock()
    store = select_store(paths, clock, config)
    record = msgspec.structs.replace(record, is_fenced=not isinstance(store, SqliteStore))
    tables = Tables(store)
    tables.wall_step_s = partial(wall_step_s, clock)
    is_alone = isinstance(store, SqliteStore)
    leader_loop = config.loop if is_alone else config.leader.loop
    cache = WatchCache(store, tables.watched, clock, config.store, leader_loop)
    lease_s = config.leader.alone_lease_s if is_alone else config.leader.lease_s
    decisions = Decisions(store, tables, clock, config.rollout, config.store)
    deployments = Deployments(tables, cache, clock, config, PublicHost(config).host)
    keys = KeyringFile(paths.sealing_keys)
    certificates = Certificates(record.id, store, tables, cache, keys, WallClock(), config)
    pull_secrets = PullSecrets(tables, certificates.sealer, clock)
    secrets = Secrets(tables, cache, certificates.sealer, clock)
    unsealing = Unsealing(certificates=certificates.unseal, credential=pull_secrets.open, secret=secrets.open)
    restored = RestoredOrders(tables, cache, record.id, config, clock)
    upstream = OwnUpstream(store, tables, cache, config, restored, record.id)

    def wake_replica(allocation: AllocationId) -> None:
        cluster_link.wake_replica(allocation)  # called later: the link needs the node, and is created after it

    async def find_on_other_servers(reference: str, policy: PullPolicy) -> ServerImage | None:
        return await cluster_link.relay.image(reference, policy)

    node = build_node(
        config,
        record,
        clock,
        upstream,
        unsealing,
        certificates.note_missing,
        wake_replica,
        find_on_other_servers=find_on_other_servers,
        reloading=reloading,
    )
    node.agent.can_be_outvoted = getattr(store, "can_be_outvoted", None)  # importing MemberStore would load gRPC
    enrolling = EnrolmentService(tables, cache, certificates, record.id, config)
    cluster_link = ClusterLink(tables, cache, certificates, enrolling, node)
    nodes = Nodes(record.id, workplace_of(node).do, partial(read_logs, node), cluster_link.relay)
    ports = partial(listening, nodes)
    admission = Admission(store, tables, cache, clock, config)
    node.agent.image_collector.complete_use = partial(complete_image_use, admission, deployments.images)

    async def find_credential(secret: str, image: str) -> Credential:
        return pull_secrets.open(check_secret(secret, await pull_secrets.find(secret), image))

    backups = Backups(tables, cache, certificates.sealer, WallClock(), node.config, record.id, record.name)
    data_parts = DataParts(
        cache=cache,
        clock=clock,
        wall_clock=WallClock(),
        config=config,
        nodes=nodes,
        images=NodeImages(nodes, node.images, find_credential),
        sealer=certificates.sealer,
        secrets=secrets,
        later_backups_mark=paths.later_backups if paths.later_backups.exists() else None,
        target_images=TargetImages(node.images, paths),
    )
    data = build_data(tables, admission, backups, data_parts)
    notices = NoticeTargets(tables, cache, certificates.sealer, clock, record.name)
    repos = Repos(tables, cache, certificates.sealer, clock, is_rehearsal=config.is_rehearsal)
    problems = build_problems(node, tables, cache, deployments, certificates, data, notices, repos)
    return Server(
        node=node,
        store=store,
        tables=tables,
        cache=cache,
        leader=Election(record.id, tables.leader, LEADER, store, cache, clock, lease_s, is_alone=is_alone),
        leader_loop=leader_loop,
        admission=admission,
        decisions=decisions,
        diagnostics=Diagnostics(
            tables, cache, deployments, decisions, certificates.list, ports, clock, config, Resolver().look_up, problems
        ),
        deployments=deployments,
        jobs=JobRequests(tables, cache, clock, config),
        certificates=certificates,
        pull_secrets=pull_secrets,
        secrets=secrets,
        enrolling=enrolling,
        cluster_link=cluster_link,
        sharing=SharedSettingsWriter(tables, record.id, node.config, node.reloading),
        access=Access(tables, cache, certificates.sealer, WallClock(), shared_secret),
        writes=WriteLog(paths.writes, paths.sign_ins),
        nodes=nodes,
        data=data,
        notices=notices,
        problems=problems,
        repos=repos,
        restored=restored,
        authority=follow_authority(store, tables, certificates.sealer, clock, config.store),
        clocks=ServerClocks(tables, cache, clock, record.id),
        member=follow_address(store, partial(current_member_address, node.config)),
    )


def _shared_secret(config: Config) -> bytes:
    """Read ZLAYER_JWT_SECRET. It is not a setting, because settings are displayed. Raises ConfigError for a weak
    secret, unless the API is not served over TCP; a reload that opens the API then finds no secret."""
    secret = os.environ.get("ZLAYER_JWT_SECRET", "")
    try:
        return checked_secret(secret) if secret else b""
    except ConfigError as exc:
        if config.api_listen:
            raise
        log.warning("tokens signed with ZLAYER_JWT_SECRET are refused", extra={"why": str(exc)})
        return b""


def deps_of(server: Server) -> ServerDeps:
    """Return the dependencies of the API's routes on this server."""
    node = server.node
    return ServerDeps(
        node=NodeDeps(
            view=lambda: server_view(server),
            clock=node.clock,
            images=node.images,
            image_use=node.agent.image_use,
            image_users=server.deployments.images,
            proxy=node.dataplane,
            settings=lambda: node.reloading.views(node.config),
            confirm=server.restored.confirm,
            history=node.history.read_machine,
            traffic_history=node.history.read_traffic,
        ),
        revision=lambda: server.cache.revision,
        ask_sites=partial(ask_before, server.tables, server.cache, ask_site),
        admission=server.admission,
        deployments=server.deployments,
        decisions=server.decisions,
        diagnostics=server.diagnostics,
        jobs=server.jobs,
        node_changes=NodeChanges(server.tables, server.cache, node.clock),
        certificates=server.certificates,
        secrets=server.secrets,
        secret_values=node.agent.secret_values,
        pull_secrets=server.pull_secrets,
        access=server.access,
        write_log=server.writes,
        data=server.data,
        notices=server.notices,
        problems=server.problems,
        repos=server.repos,
        cluster_nodes=ClusterNodes(server.tables, server.cache, node.clock, node.config, container_range),
        join_tokens=server.enrolling.tokens,
        open_join_listener=server.enrolling.listener.wait_until_open,
        api_addresses=partial(_api_addresses, server),
        cluster=partial(_servers, server),
        move_leader=partial(move_leader, server.tables, server.cache, node.clock),
        rotate_authority=partial(_rotate_authority, server),
        nodes=server.nodes,
        wake=node.agent.wake_replica_and_wait,
    )


async def _api_addresses(server: Server) -> tuple[str, ...]:
    """Return the API addresses of all servers, the best of each server first; empty if this server does not serve
    it."""
    own = await server.enrolling.api_addresses()
    return ranked(own, *await server.cluster_link.relay.api_addresses()) if own else ()


async def _servers(server: Server) -> ClusterView:
    record = server.cache.snapshot(server.tables.edition, partial=True).get((CLUSTER,))
    edition = (record.value if record is not None else FIRST_EDITION).edition
    if isinstance(server.store, SqliteStore):
        return msgspec.structs.replace(SINGLE_SERVER, edition=edition)
    nodes = server.cache.snapshot(server.tables.nodes, partial=True)
    view = await cluster_view(server.store, lambda node: nodes[node,].value.name if (node,) in nodes else node)
    authority = server.authority
    authority_fields = (
        {"authority_until": authority.until, "authority": authority.waits or authority.problem}
        if authority is not None
        else {}
    )
    leader = server.cache.snapshot(server.tables.leader, partial=True).get((LEADER,))
    name = nodes[leader.value.holder,].value.name if leader is not None and (leader.value.holder,) in nodes else ""
    servers = tuple(msgspec.structs.replace(one, decides=bool(name) and one.name == name) for one in view.servers)
    message = "; ".join(filter(None, (view.message, server.clocks.problem)))
    with contextlib.suppress(StoreUnavailableError):  # then no server may fail anyway
        if server.data.uploads is not None:
            view = msgspec.structs.replace(view, missing_images=describe_lacking(server.data.uploads.find_lacking()))
    return msgspec.structs.replace(view, servers=servers, edition=edition, message=message, **authority_fields)


async def _rotate_authority(server: Server) -> None:
    if server.authority is None:
        raise ConflictError(
            "this server is the only one, and has no such CA",
            why="only several servers need a CA for their store",
            fix="to replace the CA of nodes and endpoints: zlayer certificate rotate-ca",
        )
    await server.authority.start_replacement()


def server_view(server: Server) -> NodeView:
    """Return the node's status, with the parts that only a server has."""
    cache, node = server.cache, server.node
    first = {"store": server.store.problem or ("cannot be read" if cache.is_stale else "ok")}
    if server.enrolling.api_place is None and server.enrolling.api_wanted() is not None:
        first["api"] = node.reloading.followers.get("api_listen", str)() or "its port is being opened"
    if server.restored.problem:
        first["restored"] = server.restored.problem
    view = view_of(node, first=first, certificates=server.certificates.problem())
    if backups := server.data.state_backups.problem():
        view.checks["backups"] = backups
    if later := server.data.later_backups.problem():
        view.checks["later backups"] = later
    if unsent := server.notices.problem():
        view.checks["notifications"] = unsent
    if server.authority is not None and server.authority.problem:
        view.checks["servers' authority"] = server.authority.problem
    if clocks := server.clocks.problem:
        view.checks["clock"] = clocks
    if server.member is not None and server.member.problem:
        view.checks["own copy"] = server.member.problem
    if server.member is not None and server.member.lost_changes:
        view.checks[REPLACED_COPY] = server.member.lost_changes
    registered = None  # the status must work before the cache has read the store
    if cache.revision > 0:
        registered = cache.snapshot(server.tables.nodes, partial=True).get((node.record.id,))
    return msgspec.structs.replace(
        view,
        store="sqlite" if isinstance(server.store, SqliteStore) else "etcd",
        store_revision=cache.revision,
        is_drained=registered is not None and registered.value.is_drained,
        labels=registered.value.labels if registered is not None else {},
        backup_at=server.data.state_backups.last.made_at if cache.revision > 0 else None,
        backup_place=server.data.state_backups.place if cache.revision > 0 else "",
        is_rehearsal=node.config.is_rehearsal,
        is_backup_key_known=cache.revision == 0 or server.data.state_backups.is_key_known,
    )
