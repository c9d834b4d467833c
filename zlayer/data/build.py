"""Creates all parts of the data package, and names the loops that the leader runs."""

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from pathlib import Path

import msgspec

from zlayer.base.clock import Clock
from zlayer.config import Config
from zlayer.control import Admission, Secrets
from zlayer.data.backups.data_backups import DataBackups
from zlayer.data.backups.data_restores import DataRestores
from zlayer.data.backups.data_schedule import DataSchedule
from zlayer.data.backups.later_backups import LaterBackups
from zlayer.data.backups.recoveries import Recoveries
from zlayer.data.backups.recovery_plans import RecoveryPlans
from zlayer.data.backups.repositories import DataTargets
from zlayer.data.backups.state_uploads import StateUploads
from zlayer.data.backups.target_checks import TargetChecks
from zlayer.data.backups.target_listings import TargetListings
from zlayer.data.continuous.change_search import ChangeSearch
from zlayer.data.continuous.continuous_backups import ContinuousBackups
from zlayer.data.continuous.moment_copies import MomentCopies
from zlayer.data.continuous.moment_proofs import MomentProofs
from zlayer.data.continuous.moment_restores import MomentRestores
from zlayer.data.databases.discovery import discover_databases
from zlayer.data.databases.folder_losses import FolderLosses
from zlayer.data.databases.logins import Logins
from zlayer.data.databases.major_upgrades import MajorUpgrades
from zlayer.data.databases.passwords import Passwords
from zlayer.data.databases.seed_volumes import SeedParts
from zlayer.data.databases.seeds import Seeds
from zlayer.data.databases.sqlite_losses import SqliteLosses
from zlayer.data.databases.upgrade_switches import UpgradeParts
from zlayer.data.databases.written import WrittenData
from zlayer.data.images.image_updates import ImageUpdates
from zlayer.data.images.server_uploads import ServerUploads
from zlayer.data.node_calls import NodeImages
from zlayer.data.previews import Previews
from zlayer.data.standby.standby_parts import StandbyParts
from zlayer.data.standby.standbys import Standbys
from zlayer.data.state.backups import Backups
from zlayer.data.updates.update_backups import UpdateBackups
from zlayer.data.updates.ways_back import WaysBack
from zlayer.data.volumes.standby_copies import StandbyCopies
from zlayer.data.volumes.volume_moves import VolumeMoves
from zlayer.data.volumes.volumes import Volumes
from zlayer.link import Nodes
from zlayer.link.work import CheckTarget
from zlayer.model.deployment import Deployment
from zlayer.model.ids import NodeId
from zlayer.model.security.sealed import Sealer
from zlayer.node.agent import TargetImages
from zlayer.store import Store, Tables, WatchCache


class DataParts(msgspec.Struct, frozen=True, kw_only=True):
    """What the data package needs of the rest of the server."""

    cache: WatchCache
    clock: Clock
    wall_clock: Clock  # for backups, which follow the calendar
    config: Config
    nodes: Nodes
    images: NodeImages
    sealer: Sealer
    secrets: Secrets
    later_backups_mark: Path | None = None  # None: the targets have no backups that are newer than the state
    target_images: TargetImages | None = None  # None: targets get no images


class Moments(msgspec.Struct, frozen=True):
    """The operations that read continuous backups."""

    restores: MomentRestores
    proofs: MomentProofs
    marks: ChangeSearch


class Data(msgspec.Struct, frozen=True, kw_only=True):
    """All operations on the data of services and of the cluster."""

    volumes: Volumes
    moves: VolumeMoves
    standbys: Standbys
    backups: DataBackups
    later_backups: LaterBackups
    restores: DataRestores
    schedule: DataSchedule
    upgrades: MajorUpgrades
    passwords: Passwords
    seeds: Seeds
    previews: Previews
    state_backups: Backups
    state_uploads: StateUploads
    parts: DataParts
    uploads: ServerUploads | None = None  # None only in programs for earlier releases
    logins: Logins | None = None  # the same
    discover_databases: Callable[[Deployment], Awaitable[Deployment]] | None = None  # the same
    folder_losses: FolderLosses | None = None  # the same
    sqlite: SqliteLosses | None = None  # the same
    continuous: ContinuousBackups | None = None  # the same
    moments: Moments | None = None  # the same
    listings: TargetListings | None = None  # the same
    recoveries: Recoveries | None = None  # the same
    recovery_plans: RecoveryPlans | None = None  # the same
    update_backups: UpdateBackups | None = None  # the same
    ways_back: WaysBack | None = None  # the same

    def loops(self, store: Store) -> Mapping[str, Callable[[], Awaitable[None]]]:
        """Return one turn of each of the leader's loops, by name. `store`: the store with the leader's guarded writes.

        Only the loops that decide where a volume is, or change deployments, use that store. The others share their
        objects with the API, since they must know which operations this process runs.
        """
        parts, tables = self.parts, Tables(store)
        state = (tables, parts.cache, parts.clock, parts.config)
        volumes, moves, standbys = _build_volumes(tables, Admission(store, *state), parts)
        previews = Previews(tables, parts.cache, parts.clock, Admission(store, *state), volumes, parts.nodes)
        logins = Logins(*state[:3], parts.nodes, Admission(store, *state), parts.secrets.read_values)
        images = parts.images
        updates = ImageUpdates(
            tables, parts.cache, images.own, images.credential_of, parts.wall_clock, parts.config.images
        )
        loops = {
            **({"later backups of data": self.later_backups.turn} if parts.later_backups_mark else {}),
            "logins of databases": logins.watch,
            "records of databases": WrittenData(*state[:3], parts.nodes, parts.secrets.read_values).watch,
            "ends of previews": previews.watch_ends,
            "sleep of previews": previews.watch_sleep,
            "seeds of previews": self.seeds.watch,
            "moves of volumes": moves.turn,
            "backups": self.state_backups.turn,
            "restores of data": self.restores.watch,
            "missing data": self.restores.missing.watch,
            "upgrades of data": self.upgrades.watch,
            "newer images": updates.turn,
        }
        if parts.config.is_rehearsal:  # it has one node, and only reads the targets
            return loops
        if self.listings is not None:
            checks = TargetChecks(tables, parts.cache, self.listings, parts.clock, parts.config.notices.target_check_s)
            loops["checks of backup targets"] = checks.turn
        return {
            **loops,
            "standbys": standbys.turn,
            "copies of volumes": StandbyCopies(*state, volumes, parts.nodes).turn,
            "generations of volumes": self.backups.generations.watch,
            "backups of data": self.schedule.turn,
            **({"continuous backups": self.continuous.watch} if self.continuous else {}),
            **({"proofs of moments": self.moments.proofs.turn} if self.moments else {}),
            "copies of backups": self.state_uploads.turn,
        }


def build_data(tables: Tables, admission: Admission, state_backups: Backups, parts: DataParts) -> Data:
    """Create all operations on data. Does no I/O."""
    cache, clock, nodes = parts.cache, parts.wall_clock, parts.nodes
    volumes, moves, standbys = _build_volumes(tables, admission, parts, nodes.own)
    targets = DataTargets(
        tables,
        cache,
        parts.sealer,
        clock,
        state_backups.recovery_keys,
        lambda repository: nodes.ask(nodes.own, CheckTarget(repository=repository)),
    )
    uploads = ServerUploads(tables, cache, parts.images.own, nodes.own)
    images = (uploads, parts.target_images) if parts.target_images is not None else None
    state_uploads = StateUploads(tables, cache, state_backups, targets, nodes, clock, nodes.own, images)
    backups = DataBackups(tables, cache, targets, clock, nodes, state_uploads.copy)
    restores = DataRestores(
        tables, cache, backups, clock, nodes, admission, volumes, nodes.own, parts.secrets.read_values
    )
    upgrade_parts = UpgradeParts(
        tables=tables,
        cache=cache,
        clock=clock,
        nodes=nodes,
        images=parts.images,
        services=admission,
        volumes=volumes,
        copies=restores.copies,
    )
    seed_parts = SeedParts(
        tables=tables,
        cache=cache,
        clock=parts.clock,
        nodes=nodes,
        images=parts.images,
        admission=admission,
        secrets=parts.secrets,
        volumes=volumes,
        backups=backups,
        restores=restores,
    )
    continuous = ContinuousBackups(tables, cache, backups, clock, nodes)
    copies = MomentCopies(restores, backups, continuous)
    moments, listings = MomentRestores(copies, parts.images), TargetListings(tables, cache, backups, clock, nodes)
    later_backups = LaterBackups(tables, cache, backups, parts.clock, parts.later_backups_mark)
    recoveries = Recoveries(copies, moments, listings)
    return Data(
        volumes=volumes,
        moves=moves,
        standbys=standbys,
        backups=backups,
        later_backups=later_backups,
        restores=restores,
        schedule=DataSchedule(tables, cache, backups, restores, clock),
        upgrades=MajorUpgrades(upgrade_parts, backups, restores.exchanges),
        seeds=Seeds(seed_parts),
        previews=Previews(tables, cache, parts.clock, admission, volumes, nodes),
        passwords=Passwords(tables, cache, nodes, parts.secrets.read_values),
        state_backups=state_backups,
        state_uploads=state_uploads,
        parts=parts,
        uploads=uploads,
        continuous=continuous,
        listings=listings,
        recoveries=recoveries,
        update_backups=UpdateBackups(backups),
        ways_back=WaysBack(tables, cache, backups, parts.clock),
        recovery_plans=RecoveryPlans(tables, cache, backups, later_backups, continuous, restores, recoveries),
        moments=Moments(moments, MomentProofs(copies), ChangeSearch(copies)),
        folder_losses=FolderLosses(tables, cache, parts.images),
        sqlite=SqliteLosses(tables, cache, nodes),
        discover_databases=partial(discover_databases, tables, cache, nodes, parts.images),
        logins=Logins(tables, cache, parts.clock, nodes, admission, parts.secrets.read_values),
    )


def _build_volumes(
    tables: Tables, admission: Admission, parts: DataParts, server: NodeId = NodeId("")
) -> tuple[Volumes, VolumeMoves, Standbys]:
    state = (tables, parts.cache, parts.clock, parts.config)
    volumes = Volumes(*state, server)
    standby_parts = StandbyParts(
        tables=tables,
        cache=parts.cache,
        clock=parts.clock,
        services=admission,
        secrets=parts.secrets,
        volumes=volumes,
        nodes=parts.nodes,
        limits=parts.config.nodes,
        scheduler=parts.config.scheduler,
    )
    return volumes, VolumeMoves(*state, volumes, parts.nodes, parts.images.pull), Standbys(standby_parts)
