"""Starts a node, runs it, and stops it on a signal. Containers and data plane keep running; the next start adopts
them."""

import asyncio
import contextlib
import logging
import os
import pwd
import sys
from collections.abc import Awaitable, Callable
from functools import partial

import msgspec

from zlayer.api import bind_unix, create_server_app, serve_app
from zlayer.base.aio import supervise
from zlayer.base.clock import SteadyClock
from zlayer.base.decoding import prepare_decoders
from zlayer.base.metrics import REGISTRY
from zlayer.base.mounts import check_fstab_disk, read_mounts
from zlayer.base.paths import Paths
from zlayer.base.settings import SETTINGS, Settings
from zlayer.base.spare_space import SpareSpace
from zlayer.config import TraceConfig
from zlayer.control.certificates import CertificatesCollector
from zlayer.control.dns_zones import AddressChecks
from zlayer.control.members import finish_store_change, leave_replaced_store, update_address
from zlayer.daemon.build import Server, build, deps_of, server_view
from zlayer.daemon.cluster.editions import check_edition
from zlayer.daemon.cluster.leader import LeaderOnlyCollector, lead, notice_loop
from zlayer.daemon.cluster.member_address import current_member_address
from zlayer.daemon.cluster.membership import cluster_owned_settings, with_cluster_identity, with_cluster_settings
from zlayer.daemon.cluster.shared_settings import write_cluster_records
from zlayer.daemon.installation.address_ranges import with_address_ranges, with_node_subnets
from zlayer.daemon.installation.instance import InstanceLock, open_folders
from zlayer.daemon.installation.node_record import node_record, wait_for_gpus
from zlayer.daemon.installation.owner import write_installation
from zlayer.daemon.installation.runtime_choice import with_chosen_runtime
from zlayer.daemon.listeners import ApiListener, metrics_listener, on_setting_change
from zlayer.daemon.node import close_node, run_node, setting_effects, start_node
from zlayer.daemon.node_view import report_checks
from zlayer.daemon.replica_access import here_of
from zlayer.daemon.settings_reload import Effects, SettingsReloader, asked_by_signal, copy_config
from zlayer.daemon.shutdown import Shutdown, notify_systemd
from zlayer.daemon.worker import build_worker, run_worker
from zlayer.data import (
    BackupsCollector,
    DataBackupsCollector,
    StandbysCollector,
    VolumeCopiesCollector,
    finish_restore,
    is_rehearsing,
    note_writer,
)
from zlayer.errors import PermissionLackingError, StoreCorruptError, StoreError, ZlayerError
from zlayer.model.cluster import SHARED
from zlayer.node.agent import find_unknown_volumes
from zlayer.node.runtime import Phase
from zlayer.observability import DeploymentsCollector, with_environment
from zlayer.observability.notifications import NoticesCollector
from zlayer.observability.notifications.collector import ProblemsCollector
from zlayer.security.keys import read_enrolment
from zlayer.store import FIRST_REVISION, SqliteStore

log = logging.getLogger(__name__)

# Lets the store's writer thread get the GIL sooner than after 5 ms: p99 of a put falls from 1 s to 37 ms while the
# event loop is busy
SWITCH_INTERVAL_S = 0.0005
REFUSED_S = 60.0
KNOWN_WITHIN_S = 3.0  # reading the whole store takes much less than a second
REPORTED_WITHIN_S = 5.0
_NOT_IN_REHEARSAL = ("join", "link", "address checks", "notices", "on demand")  # loops that reach other machines


async def serve(settings: Settings, read: Callable[[], Settings]) -> None:
    """Run one node until a signal stops it (shutdown.py). SIGHUP reloads the settings (settings_reload.py).

    Raises an error when the node cannot start.
    """
    main = asyncio.current_task()
    assert main is not None  # noqa: S101  # this runs in a task
    shutdown = Shutdown(main)
    shutdown.listen()
    asked = asked_by_signal()
    config = copy_config(settings.config)
    config = msgspec.structs.replace(config, traces=with_environment(config.traces, os.environ))
    # systemd sets no HOME, but root's `docker login` credentials are there.
    os.environ.setdefault("HOME", pwd.getpwuid(os.geteuid()).pw_dir)
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    prepare_decoders()
    paths = Paths.of(config)
    lock = InstanceLock(paths, config.instance)
    try:
        check_fstab_disk(paths.data, read_mounts())
        SpareSpace(paths.data).prepare_start()
        await finish_restore(paths, partial(leave_replaced_store, paths, config.store))
        open_folders(paths)
        if is_rehearsing(paths):
            images = msgspec.structs.replace(config.images, peers=())
            config = msgspec.structs.replace(config, is_rehearsal=True, traces=TraceConfig(), images=images)
        write_installation(config, paths)
        await finish_store_change(paths, config.store)
        enrolment = read_enrolment(paths.enrolment)
        reloading = SettingsReloader(settings, read, asked, cluster_owned_settings(enrolment))
        if enrolment is not None:
            config = with_cluster_settings(config, enrolment)
        config = await with_address_ranges(await with_chosen_runtime(config, paths), paths)
        await update_address(paths, config.store, partial(current_member_address, config))
        log.info("runtime", extra={"runtime": config.runtime, "oci_binary": config.oci_binary})
        await wait_for_gpus(config, SteadyClock())
        record = node_record(config, SteadyClock().now())
        with contextlib.suppress(asyncio.CancelledError):
            if enrolment is None or enrolment.role == "server":
                record = record if enrolment is None else with_cluster_identity(record, enrolment)
                await run_server(build(with_node_subnets(config, record), record, reloading), shutdown)
            else:
                record = with_cluster_identity(record, enrolment)
                await run_worker(
                    await build_worker(with_node_subnets(config, record), record, enrolment, reloading), shutdown
                )
    except PermissionError as exc:
        raise _lacking(exc) from exc
    except BaseExceptionGroup as group:  # one task failed, and the group has cancelled the others
        raise _cause(group) from group
    finally:
        lock.release()


def _cause(group: BaseExceptionGroup) -> BaseException:
    """Return the most useful error of the group: the first ZlayerError, else the first error."""
    leaves: list[BaseException] = []
    waiting: list[BaseException] = [group]
    while waiting:
        error = waiting.pop(0)
        if isinstance(error, BaseExceptionGroup):
            waiting += error.exceptions
        else:
            leaves.append(error)
    first = next((error for error in leaves if isinstance(error, ZlayerError)), leaves[0])
    return _lacking(first) if isinstance(first, PermissionError) else first


def _lacking(exc: PermissionError) -> PermissionLackingError:
    return PermissionLackingError(
        "this process may not set the node up", where=str(exc.filename or ""), why=str(exc), fix="run as root"
    )


async def run_server(server: Server, shutdown: Shutdown) -> None:
    """Run all tasks of a server until cancelled."""
    node = server.node
    listener = bind_unix(node.paths.socket)  # bound first, so that early requests wait in the socket's queue
    try:
        SpareSpace(node.paths.data).prepare_start()
        await server.store.open()
        await _check_not_lost(server)
        await check_edition(server.store, server.tables, node.record)
        await write_cluster_records(server.store, server.tables, server.sharing, node.clock)
        with contextlib.suppress(StoreError, OSError):  # a full disk must not stop the node
            await note_writer(node.paths, server.tables)
        await server.data.volumes.adopt(node.record.id, partial(find_unknown_volumes, node.paths))
        await server.certificates.open()
        await server.data.state_backups.before_upgrade()
        await start_node(node)
        report_checks(node, partial(server_view, server))
        for collector in (
            DeploymentsCollector(server.deployments),
            CertificatesCollector(server.certificates),
            DataBackupsCollector(server.data.schedule),
            StandbysCollector(server.data.standbys),
            VolumeCopiesCollector(server.data.volumes),
            ProblemsCollector(server.problems),
        ):
            REGISTRY.register(LeaderOnlyCollector(collector, server.leader))
        REGISTRY.register(BackupsCollector(server.data.state_backups))
        REGISTRY.register(LeaderOnlyCollector(NoticesCollector(server.notices), server.leader))
        app = create_server_app(deps_of(server), node.config.api, swagger=node.config.swagger)
        server.cluster_link.serve_others(here_of(node, app, server.enrolling.api_addresses))
        async with asyncio.TaskGroup() as group:
            group.create_task(server.cache.run(), name="watch cache")
            run_node(node, group, shutdown)
            remote = ApiListener(node.config, app, server.enrolling)
            metrics = metrics_listener(node.config, lambda: server_view(server), node.clock)
            node.reloading.followers |= {
                "api_listen": lambda: remote.problem,
                "metrics_listen": lambda: metrics.problem,
            }
            effects = {
                **_effects(server),
                "api_listen": on_setting_change(remote),
                "metrics_listen": on_setting_change(metrics),
            }
            loops: dict[str, Callable[[], Awaitable[None]]] = {
                "api place": remote.turn,
                "api listener": remote.listener.turn,
                "metrics listener": metrics.turn,
                "writes": server.writes.turn,
                "join": server.enrolling.turn,
                "link": partial(_link, server),
                "addresses": server.cluster_link.follow_addresses,
                "sleepers elsewhere": server.cluster_link.sleepers.turn,
                "authority": server.enrolling.follow_authority,
                "settings": partial(node.reloading.turn, node.config, effects),
                "claims of volumes": server.data.volumes.claims.watch,
                "last backup": server.data.state_backups.check_last,
                "address checks": AddressChecks(
                    server.tables, server.cache, node.clock, node.record.id, node.config
                ).turn,
                "shared settings": server.sharing.turn,
                **server.certificates.loops(),
            }
            if server.data.uploads is not None:
                loops["uploaded images"] = server.data.uploads.turn
            if isinstance(server.store, SqliteStore):
                loops["notices"] = notice_loop(server, server.tables).turn
            if server.authority is not None:
                loops["servers' authority"] = server.authority.turn
            if server.member is not None:
                loops |= {"member of the store": server.member.turn, "clocks": server.clocks.turn}
            for name in _NOT_IN_REHEARSAL if node.config.is_rehearsal else ():
                loops.pop(name, None)
            leading = supervise("leader", partial(lead, server, app), node.clock, server.leader_loop)
            group.create_task(leading, name="leader")
            for name, turn in loops.items():
                group.create_task(supervise(name, turn, node.clock, node.config.loop), name=name)
            api = partial(serve_app, app, listener, node.config.api)
            group.create_task(_once_known(server, api), name="api")
            log.info("serving", extra={"socket": str(node.paths.socket), "node": node.record.name})
            notify_systemd("READY=1")
    finally:
        listener.close()
        server.enrolling.close()
        with contextlib.suppress(OSError):
            await server.writes.flush()
        try:
            await server.cluster_link.close()
            await close_node(node, shutdown)
        finally:
            await server.store.close()


async def _link(server: Server) -> None:
    """One turn of a loop: let nodes follow this server. While its store reports a problem, close the link, so that the
    nodes look for another server."""
    if server.store.problem:
        await server.cluster_link.close()
        await server.node.clock.sleep(REFUSED_S)
    else:
        await server.cluster_link.turn()  # returns when the state becomes unreadable


def _effects(server: Server) -> Effects:
    return {
        **setting_effects(server.node),
        **dict.fromkeys(SHARED, server.sharing.recheck),
        **{one.path: server.certificates.recheck for one in SETTINGS if one.path.startswith("acme.")},
        "backups.every_hours": server.data.state_backups.recheck,
    }


async def _check_not_lost(server: Server) -> None:
    """Raise StoreCorruptError when the store is empty but containers run: the agent would stop them all."""
    if await server.store.revision() > FIRST_REVISION:
        return
    node = server.node
    running = [state for state in await node.runtime.list() if state.phase is not Phase.STOPPED]
    if running:
        raise StoreCorruptError(
            "the store is empty, but this node has containers",
            where=str(node.paths.store),
            why=f"{len(running)} of instance {node.config.instance!r} run, so it was lost or replaced",
            fix="zlayer backup restore FILE; without a backup, remove the containers by `zlayer uninstall --keep-data` "
            "(with this node's folders and instance), then start it and deploy again",
        )


async def _once_known(server: Server, serve: Callable[[], Awaitable[None]]) -> None:
    """Serve once the state was read and the agent has updated it: after a power cut, the store still calls the replicas
    ready. Requests wait in the listener's queue until then. If the store cannot be read in time, they get a 503."""
    with contextlib.suppress(TimeoutError, ZlayerError):
        async with asyncio.timeout(KNOWN_WITHIN_S):
            await server.cache.reached(1)
        async with asyncio.timeout(REPORTED_WITHIN_S):
            await server.node.agent.wait_until_reported()
    await serve()
