"""A worker node: it has no part of the cluster's state. It follows a server's orders, and keeps running without one."""

import asyncio
import contextlib
import logging
import random
from collections.abc import Awaitable, Callable
from functools import partial

import msgspec

from zlayer.api import NodeDeps, bind_unix, create_worker_app, serve_app
from zlayer.base.aio import supervise
from zlayer.base.clock import SteadyClock, WallClock
from zlayer.base.files import make_folder, write_atomically
from zlayer.base.formats import FileFormat
from zlayer.base.paths import Paths
from zlayer.config import Config
from zlayer.control.certificates import Unsealer
from zlayer.daemon.cluster.forwarder import Forwarder
from zlayer.daemon.cluster.membership import Membership
from zlayer.daemon.cluster.node_link import mesh_endpoints
from zlayer.daemon.listeners import metrics_listener, on_setting_change
from zlayer.daemon.node import Node, Unsealing, build_node, close_node, run_node, setting_effects, start_node
from zlayer.daemon.node_view import report_checks, view_of
from zlayer.daemon.replica_access import read_logs, workplace_of
from zlayer.daemon.settings_reload import SettingsReloader
from zlayer.daemon.shutdown import Shutdown, notify_systemd
from zlayer.link import FollowedState, LinkUpstream
from zlayer.model.api import NodeView
from zlayer.model.cluster import Enrolment
from zlayer.model.node import NodeRecord
from zlayer.node.agent import doubt_departures
from zlayer.node.images import open_credential
from zlayer.node.network import mesh_public_key
from zlayer.security.keys import KeyringFile

log = logging.getLogger(__name__)

FOLLOWED = FileFormat(FollowedState)


class Worker(msgspec.Struct, frozen=True, kw_only=True):
    """All parts of a worker node, before they are started."""

    node: Node
    upstream: LinkUpstream
    membership: Membership
    missing: Forwarder  # reports hosts without a certificate to the server
    sleepers: Forwarder  # wakes replicas that sleep on other nodes
    unsealer: Unsealer


async def build_worker(
    config: Config, record: NodeRecord, enrolment: Enrolment, reloading: SettingsReloader | None = None
) -> Worker:
    """Create all parts. Reads the node's files; raises SealError, RecordUnreadableError."""
    paths = Paths.of(config)
    key = await asyncio.to_thread(mesh_public_key, paths)
    record = msgspec.structs.replace(record, mesh_key=key, mesh_endpoints=await mesh_endpoints(config))
    clock = SteadyClock()
    ring = KeyringFile(paths.node_keys).load()
    membership = Membership(enrolment, paths, WallClock(), config.certificates)
    upstream = LinkUpstream(
        _followed(paths, enrolment),
        enrolment.servers,
        membership.credentials,
        partial(_save_followed, paths, enrolment),
        clock,
        config.link,
        random.Random(record.id),  # noqa: S311  # randomness only spreads the nodes' calls over time
    )
    unsealer = Unsealer(ring)
    missing, sleepers = Forwarder(upstream.note_missing), Forwarder(upstream.wake_replica)
    unsealing = Unsealing(
        certificates=unsealer.unseal,
        credential=lambda sealed: open_credential(sealed, ring),
        secret=lambda sealed: ring.unseal(sealed.value, sealed.place),
    )
    return Worker(
        node=build_node(
            config,
            record,
            clock,
            upstream,
            unsealing,
            missing.note,
            sleepers.note,
            upstream.given_image,
            reloading=reloading,
        ),
        upstream=upstream,
        membership=membership,
        missing=missing,
        sleepers=sleepers,
        unsealer=unsealer,
    )


def _followed(paths: Paths, enrolment: Enrolment) -> FollowedState:
    """Return which orders this node applied last in its present cluster."""
    new = FollowedState(cluster=enrolment.cluster, epoch=enrolment.epoch)
    try:
        known = FOLLOWED.decode_file(paths.followed.read_bytes(), paths.followed)
    except FileNotFoundError:
        return new
    except ValueError as exc:
        log.warning("the record of the last applied orders is unreadable", extra={"why": str(exc)})
        return new
    return known if known.cluster == enrolment.cluster else new


def _save_followed(paths: Paths, enrolment: Enrolment, followed: FollowedState) -> None:
    """Save which orders were applied. Not synced: after a power cut an older revision counts, which refuses no
    orders."""
    with contextlib.suppress(OSError):  # the node follows orders even if its disk is full
        before = _followed(paths, enrolment)
        if (followed.epoch, followed.ahead) != (before.epoch, before.ahead):  # an operator has confirmed another state
            doubt_departures(paths.disks)
        make_folder(paths.followed.parent)
        write_atomically(paths.followed, msgspec.json.encode(followed), is_durable=False)


async def run_worker(worker: Worker, shutdown: Shutdown) -> None:
    """Run all tasks until cancelled."""
    node, upstream = worker.node, worker.upstream
    listener = bind_unix(node.paths.socket)
    try:
        await start_node(node)
        report_checks(node, partial(worker_view, worker))
        deps = NodeDeps(
            view=lambda: worker_view(worker),
            clock=node.clock,
            images=node.images,
            image_use=node.agent.image_use,
            image_users=dict,  # only servers know the replicas of all nodes
            proxy=node.dataplane,
            settings=lambda: node.reloading.views(node.config),
            confirm=partial(_confirm, worker),
            history=node.history.read_machine,
            traffic_history=node.history.read_traffic,
        )
        app = create_worker_app(deps, node.config.api)
        metrics = metrics_listener(node.config, lambda: worker_view(worker), node.clock)
        node.reloading.followers["metrics_listen"] = lambda: metrics.problem

        async def warn_about_api() -> None:
            if node.config.api_listen:
                log.warning("a worker serves no API over TCP", extra={"fix": "give --api-listen to a server"})

        effects = {**setting_effects(node), "metrics_listen": on_setting_change(metrics), "api_listen": warn_about_api}
        await warn_about_api()
        async with asyncio.TaskGroup() as group:
            run_node(node, group, shutdown)
            loops: dict[str, Callable[[], Awaitable[None]]] = {
                "certificate": partial(worker.membership.turn, upstream),
                "missing hosts": worker.missing.turn,
                "sleepers elsewhere": worker.sleepers.turn,
                "metrics listener": metrics.turn,
                "settings": partial(node.reloading.turn, node.config, effects),
                "questions": partial(
                    upstream.answer,
                    partial(read_logs, node),
                    workplace_of(node, app, upstream).do,
                    node.agent.wake_replica,
                ),
            }
            for name, turn in loops.items():
                group.create_task(supervise(name, turn, node.clock, node.config.loop), name=name)
            group.create_task(serve_app(app, listener, node.config.api), name="api")
            servers = ", ".join(worker.membership.servers)
            log.info("serving", extra={"socket": str(node.paths.socket), "node": node.record.name, "servers": servers})
            notify_systemd("READY=1")
    finally:
        listener.close()
        try:
            await close_node(node, shutdown)
        finally:
            await upstream.close()


def _confirm(worker: Worker) -> str:
    """Follow the servers' state; return why it was refused. Raises ConflictError if there is nothing to confirm."""
    why = worker.upstream.confirm()
    worker.node.agent.report_replicas()
    return why


def worker_view(worker: Worker) -> NodeView:
    """Return the node's status. A worker without a server is still ready: it keeps serving what it has."""
    problems = "; ".join(f"{name}: {why}" for name, why in sorted(worker.unsealer.problems.items()))
    view = view_of(worker.node, first={}, certificates=problems)
    fix = "; to follow that state, and stop the replicas that it lacks: zlayer node confirm"
    server = worker.membership.problem or worker.upstream.problem + (fix if worker.upstream.can_confirm else "")
    return msgspec.structs.replace(
        view,
        store="none",
        role="worker",
        servers=(worker.upstream.server,),
        checks={"server": server or "ok", **view.checks},
    )
