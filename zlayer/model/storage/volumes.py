"""Which node has the data of a volume. Replicas that mount the volume must run there."""

from collections.abc import Container, Sequence
from typing import Literal, TypeAlias

import msgspec

from zlayer.model.deployment import Service, Volume
from zlayer.model.ids import NodeId
from zlayer.model.storage.generations import Generation, GenerationReason
from zlayer.model.storage.host_folders import folder_keys

# deployment in lower case, volume, and the replica's number if each replica has its own
VolumeKey: TypeAlias = tuple[str, ...]

# Last steps of a move to another node. adopt: the complete copy becomes the volume. disown: the reverse. retire: the
# volume becomes the former one, which is kept for a while. take over: another volume of the node becomes this one. keep
# as standby: the complete copy replaces the standby. use standby: it becomes the volume. return standby: the reverse
CopyStep = Literal[
    "adopt",
    "disown",
    "retire",
    "drop copy",
    "drop former",
    "take over",
    "keep as standby",
    "use standby",
    "return standby",
    "drop standby",
]


TAKEN_OVER = "is taken over by the standby"  # `VolumeRecord.busy` until the volume has the standby's data
RETURNING = "gets former data back"  # the same until a former copy has become the volume
TAKEOVER, RETURN = LASTING = ("takeover", "return")  # claims of these two locks, which last without a leader, too
_EARLIER_LOCKS = {TAKEN_OVER: TAKEOVER, RETURNING: RETURN}
MOVE = "move"  # `VolumeRecord.claim` of a lock that the record of a move holds
CLAIM_S = 60.0  # a claim that is not renewed for so long has ended: its holder was killed
NODE_REMOVED = "its node was removed"  # a `VolumeView.problem`
DATA_MISSING = "lacks its data"  # the same, and what the scheduler reports
UNCONFIRMED = "its node waits for `zlayer node confirm`"  # the same, only together with the usage
# `MissingMark.cause`, like NODE_REMOVED
STATE_RESTORED = "the cluster's state was restored without it"
LEFT_NODE = "it has left the node that the restored state names"
IMAGE_VOLUMES = "@"  # prefix in keys of `image_volume_key`; deployment files cannot use it in a volume's name


class SeedMark(msgspec.Struct, frozen=True, kw_only=True):
    """Marks a volume that zlayer has made for the data of previews, and may remove."""

    base: str  # the key of production
    recipe: str  # identifies the source and its preparation
    made_at: float  # of the backup
    state: Literal["unfinished", "seed", "copy"] = "unfinished"  # copy: for a preview that is not deployed yet
    withheld: str = ""  # why previews do not get this volume of a seed, which then has no files


class MissingMark(msgspec.Struct, frozen=True, kw_only=True):
    """Marks a volume that had data, and lacks it now. No replica or run is placed on it until a restore, a takeover or
    a former copy fills it, or an operator gives the data up."""

    at: float  # Unix seconds
    cause: str


class FoundRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`data/found/D/NAME[/REPLICA]`: a recovery has left a volume or bind mount as it was, so its backup is unused.
    `zlayer restore --all` reports that. If the volume also has a `MissingMark`, its files are of unknown origin, and
    its services wait until an operator keeps or replaces them."""

    at: float  # Unix seconds
    has_files: bool = True  # False: the machine had used the folder before, and it seemed to have been always empty
    placeholder_bytes: int = 0  # of a folder without files


class VolumeRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`volumes/D/NAME[/REPLICA]`: created with the placement of the first replica that mounts the volume. It stays
    after the deployment was deleted, like the data.

    `volumes/D/@SERVICE/REPLICA` is described at `image_volume_key`, and is deleted with the service.
    """

    node: NodeId | None  # None: an operator released the data, so the next replica may run on any node
    at: float = 0.0  # when the volume was bound to the node or released, in Unix seconds
    busy: str = ""  # an operation on the volume that prevents the placement of replicas
    # Unix seconds; extended while the operation runs, so that a killed server blocks nothing for long
    busy_until: float = 0.0
    replaced_at: float = 0.0  # when it last got other data, by a restore, a release or a takeover
    released_at: float = 0.0  # equals `replaced_at` while it has only what was written since a release
    seed: SeedMark | None = None
    claim: str = ""  # ID of the claim whose operation has the lock, or MOVE, or one of LASTING; `busy` is only shown
    generation: Generation = Generation()
    missing: MissingMark | None = None

    @property
    def holder(self) -> str:
        """The lock's claim. Earlier releases stored none, so their text shows it."""
        return self.claim or (MOVE if self.busy.startswith("is being moved") else _EARLIER_LOCKS.get(self.busy, ""))

    def bound_to(self, node: NodeId, now: float) -> "VolumeRecord":
        """Return the record of a new or released volume whose first replica runs on this node."""
        return VolumeRecord(
            node=node,
            at=now,
            replaced_at=self.replaced_at,
            released_at=self.released_at,
            generation=self.generation.next("bound", now),
        )

    def replaced_on(self, node: NodeId, reason: GenerationReason, now: float) -> "VolumeRecord":
        """Return the record of a volume that continues with a copy on this node."""
        return VolumeRecord(node=node, at=now, replaced_at=now, generation=self.generation.next(reason, now))

    def unlocked(self) -> "VolumeRecord":
        """Return the record without its lock."""
        return msgspec.structs.replace(self, busy="", busy_until=0.0, claim="")

    @property
    def is_for_preview(self) -> bool:
        """Whether it is the copy of a seed, and waits for its preview."""
        return self.seed is not None and self.seed.state == "copy"

    def is_busy(self, now: float) -> bool:
        """Return whether no replica may be placed. A lock that ends days ahead was written with a wrong clock."""
        return (bool(self.busy) and self.holder in LASTING) or now < self.busy_until < now + 86400.0


class ClaimRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`data/claims/D/NAME[/REPLICA]`: an operation works on the volume, so that others are refused."""

    id: str
    activity: str  # completes "volume shop/data …"
    server: NodeId = NodeId("")
    until: float  # Unix seconds; extended while the operation runs

    def is_alive(self, now: float) -> bool:
        """Return whether its operation runs. A claim that ends far in the future was written with a wrong clock."""
        return now < self.until < now + 10 * CLAIM_S


class VolumeUse(msgspec.Struct, frozen=True, kw_only=True):
    """Disk space that a volume uses."""

    folder: str
    used_bytes: int | None = None  # None: the volume has too many files to measure in time
    size_bytes: int | None = None  # size limit; None: limited only by the disk
    is_empty: bool = False  # there are no files, for example because the disk is not mounted


class VolumeStandbyView(msgspec.Struct, frozen=True, kw_only=True):
    """The regular copy of a volume on another node (`standby: {every: …}`)."""

    node: str  # name; empty: no node has it
    copied_at: float  # Unix seconds: it has the data of this moment; 0: it is not complete yet
    problem: str = ""  # why the last copy failed
    fix: str = ""


class FormerView(msgspec.Struct, frozen=True, kw_only=True):
    """Data that a volume had earlier, and that is kept for a while."""

    id: str  # after a restore: the name of the volume with the former data
    node: str  # name
    at: float  # Unix seconds: when it was given up
    why: str  # completes "from before …"
    left_s: float | None  # running time of the cluster until it may be deleted; None: it stays
    is_pending: bool = False  # its node has not put it aside yet
    command: str  # brings it back
    backup: str = ""  # after a restore or its undo: the ID of the restored backup


class VolumeView(msgspec.Struct, frozen=True, kw_only=True):
    """A named volume, as shown by the API and the command line."""

    name: str  # DEPLOYMENT/NAME[/REPLICA], like its folder below data/volumes
    node: str  # name of the node that has the volume's data; empty: released
    users: tuple[str, ...] = ()  # replicas that currently mount the volume
    problem: str = ""  # why the volume cannot be used now
    services: tuple[str, ...] = ()  # deployed services that mount the volume, even if they do not run
    use: VolumeUse | None = None  # None: not requested, or the node does not answer
    standby: VolumeStandbyView | None = None
    formers: tuple[FormerView, ...] = ()  # the newest first
    activity: str = ""  # the running operation, such as "is being restored"; replicas may use the volume meanwhile
    missing: MissingMark | None = None  # its data is missing, so its services wait
    warnings: tuple[str, ...] = ()  # only in the answer to a release


class VolumeRelease(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Release a volume from its node, which gives up the data there."""

    name: str


def volume_keys(service: Service, deployment: str, replica: int) -> tuple[VolumeKey, ...]:
    """Return the keys of the named volumes that a replica mounts. Host folders have no key: they bind a replica to no
    node."""
    if not service.volumes:
        return ()
    keys = {
        (deployment.lower(), volume.name, *((str(replica),) if volume.per_replica else ()))
        for volume in service.volumes
        if volume.name is not None
    }
    return tuple(sorted(keys))


def has_replica(key: VolumeKey) -> bool:
    """Return whether the volume belongs to one replica (`per_replica`)."""
    return len(key) > 2


def image_volume_key(deployment: str, service: str, replica: int) -> VolumeKey:
    """Return the key for data in volumes that only the image declares, when the service mounts none there. Each replica
    number has its own."""
    return (deployment.lower(), f"{IMAGE_VOLUMES}{service}", str(replica))


def is_image_volume(key: VolumeKey) -> bool:
    """Whether the key was made by `image_volume_key`."""
    return key[1].startswith(IMAGE_VOLUMES)


def bound_volumes(
    service: Service, deployment: str, replica: int, known: Container[VolumeKey]
) -> tuple[VolumeKey, ...]:
    """Return the keys of all volumes that bind a replica to a node.

    Only a running container shows whether its image keeps data, so its key counts only when it is in `known`, the keys
    of existing records. The same holds for host folders.
    """
    own = image_volume_key(deployment, service.name, replica)
    optional = (own, *folder_keys(service, deployment, replica))
    return (*volume_keys(service, deployment, replica), *(key for key in optional if key in known))


def volume_name(key: VolumeKey) -> str:
    """Return the name by which users know a volume: DEPLOYMENT/NAME[/REPLICA]."""
    return "/".join(key)


def describe_conflicts(volume: Volume, paths: Sequence[str]) -> tuple[str, str]:
    """Return problem and fix for files of a `source` that differ on the node and on the sender's machine."""
    return (
        f"no change of {volume.source} reaches the node, because {list_some(paths)} has changed there, too",
        "make both versions equal with `zlayer cp`; or write local data into .zlayerignore",
    )


def list_some(paths: Sequence[str]) -> str:
    """Return the first path, and the number of the others."""
    return paths[0] + (f" (and {len(paths) - 1} more)" if len(paths) > 1 else "")
