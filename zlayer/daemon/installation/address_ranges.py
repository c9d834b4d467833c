"""The address ranges of this node: chosen once, saved, and changed only while no container or service uses them."""

import msgspec

from zlayer.base.clock import SteadyClock
from zlayer.base.files import make_folder, write_atomically
from zlayer.base.formats import FileFormat
from zlayer.base.host_routes import SUGGESTED4, SUGGESTED6, HostRoute, choose_free_range
from zlayer.base.paths import Paths
from zlayer.config import Config
from zlayer.errors import ConflictError, RecordUnreadableError
from zlayer.model.ids import NodeId
from zlayer.model.node import NodeRecord
from zlayer.node.network import (
    NodeNetwork,
    Ranges,
    check_routes,
    choose_ranges,
    derive_config,
    mesh_link,
    ranges_in_config,
)
from zlayer.security.keys import read_enrolment
from zlayer.store import SqliteStore, Tables

RANGES = FileFormat(Ranges)


async def with_address_ranges(config: Config, paths: Paths) -> Config:
    """Return the configuration with the requested ranges, else the saved ones, else free ones.

    Raises ConfigError for invalid ranges, PrefixOverlapError for new ranges that the host routes elsewhere,
    ConflictError for a change while the old ranges are in use. A route never keeps a node from starting with its saved
    ranges.
    """
    known = _read(paths)
    before = known or ranges_in_config(config.network)
    selected = choose_ranges(before, config.address_range, config.service_range, config.ula_prefix)
    is_first_start = known is None and not paths.store.exists()
    if (is_first_start or selected != before) and not paths.enrolment.exists():  # `zlayer join` checks a cluster's
        routes = await read_other_routes(config, paths)
        if is_first_start:
            selected = _with_free_ranges(selected, config, routes)
        check_routes(selected, routes)
    if selected != before:
        await _leave(before, config, paths)
    if selected != known:
        make_folder(paths.address_ranges.parent)
        write_atomically(paths.address_ranges, msgspec.json.encode(selected) + b"\n")
    return _with_ranges(config, selected)


def with_known_ranges(config: Config, paths: Paths) -> Config:
    """Return the configuration with the node's last ranges, and its mesh link.

    Raises RecordUnreadableError, FormatTooNewError.
    """
    config = _with_ranges(config, _read(paths) or ranges_in_config(config.network))
    enrolment = read_enrolment(paths.enrolment)
    if enrolment is not None:
        return _in_cluster(config, enrolment.node, enrolment.slice)
    return _in_cluster(config, NodeId(paths.node_id.read_text().strip()), 1) if paths.node_id.exists() else config


def with_node_subnets(config: Config, record: NodeRecord) -> Config:
    """Return the configuration with the node's own subnets, and its mesh link."""
    return _in_cluster(config, record.id, record.slice)


def _in_cluster(config: Config, node: NodeId, number: int) -> Config:
    network = derive_config(config.network, ranges_in_config(config.network), number)
    network = msgspec.structs.replace(network, mesh_link=mesh_link(config.instance, node))
    return msgspec.structs.replace(config, network=network)


def _with_ranges(config: Config, ranges: Ranges) -> Config:
    return msgspec.structs.replace(config, network=derive_config(config.network, ranges))


def _with_free_ranges(ranges: Ranges, config: Config, routes: list[HostRoute]) -> Ranges:
    """Replace the ranges that the operator has not set, if the host routes them elsewhere."""
    is_set = config.address_range or config.service_range
    free4 = "" if is_set else choose_free_range((ranges.address_range, *SUGGESTED4), routes)
    free6 = "" if config.ula_prefix else choose_free_range((ranges.ula_prefix, *SUGGESTED6), routes)
    return choose_ranges(ranges, free4, "", free6)


async def read_other_routes(config: Config, paths: Paths) -> list[HostRoute]:
    """Return the routes of other programs, except default routes."""
    network = NodeNetwork(with_known_ranges(config, paths).network, config.instance, paths, SteadyClock())
    try:
        return await network.other_routes()
    finally:
        network.close()


async def _leave(before: Ranges, config: Config, paths: Paths) -> None:
    """Remove the old ranges' links, routes and rules from the kernel, unless a service or container still uses them."""
    clock = SteadyClock()
    services: list[str] = []
    if paths.store.exists():
        async with SqliteStore(paths.store, clock, config.store, config.loop) as store:
            page = await Tables(store).vips.list(limit=config.store.list_page)
            services = sorted({record.value.deployment for record in page.items})
    network = NodeNetwork(_with_ranges(config, before).network, config.instance, paths, clock)
    try:
        containers = await network.attachments()
        if services or containers:
            old = f"--address-range {before.address_range} --service-range {before.service_range}"
            raise ConflictError(
                f"the address ranges cannot change while {', '.join(services) or 'containers'} use the old ones",
                where=str(paths.address_ranges),
                why=f"{before.address_range} and {before.ula_prefix} hold their addresses",
                fix=f"start with {old} --ula-prefix {before.ula_prefix}, then "
                f"zlayer down {' '.join(services) or 'DEPLOYMENT'}, stop zlayer, and start it with the new ones",
            )
        await network.remove_all()
    finally:
        network.close()


def _read(paths: Paths) -> Ranges | None:
    try:
        data = paths.address_ranges.read_bytes()
    except FileNotFoundError:
        return None
    try:
        return RANGES.decode_file(data, paths.address_ranges)
    except ValueError as exc:
        raise RecordUnreadableError(
            "cannot determine which addresses this node's containers have",
            where=str(paths.address_ranges),
            why=str(exc),
            fix='write {"address_range": …, "service_range": …, "ula_prefix": …} there, as `ip route show table local` '
            "has them",
        ) from exc
