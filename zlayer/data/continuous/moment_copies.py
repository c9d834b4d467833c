"""Finds the history that has a moment, and replays it into a deployment. Restores and proofs share these steps."""

import contextlib
from collections.abc import AsyncIterator

import msgspec

from zlayer.data.backups.data_backups import DataBackups
from zlayer.data.backups.data_core import CLAIMED
from zlayer.data.backups.data_restores import DataRestores
from zlayer.data.continuous.continuous_backups import ContinuousBackups
from zlayer.data.continuous.replays_core import define_replayer, describe_moment
from zlayer.data.node_calls import run_command
from zlayer.errors import DataBackupError, HostError
from zlayer.link.work import ContainerRef, ReadBase, ReplayChanges
from zlayer.model.allocation import AllocationStatus
from zlayer.model.deployment import Deployment, Service
from zlayer.model.ids import NodeId
from zlayer.model.storage.continuous import ChangeTarget
from zlayer.model.storage.data import DataBackup, ExchangedVolume
from zlayer.model.storage.database_logins import POSTGRES_LOGIN
from zlayer.model.storage.histories_core import BaseContent
from zlayer.model.storage.moments_core import Covering, ReplayRequest
from zlayer.model.storage.volumes import volume_keys

READY_S = 300.0
# The official image first starts a temporary server, which listens only on its socket
_WAIT = ("sh", "-c", f"{POSTGRES_LOGIN}until pg_isready -q -h 127.0.0.1; do sleep 0.2; done")


class Source(msgspec.Struct, frozen=True, kw_only=True):
    """A moment that a target has."""

    target: ChangeTarget
    covering: Covering
    content: BaseContent
    backup: DataBackup  # see `describe_moment`

    @property
    def size_bytes(self) -> int:
        """The disk space for its replay, at most."""
        base = self.content.base
        return base.size_bytes + min(self.covering.span.end - base.start, max(base.size_bytes, 1 << 30))


class MomentCopies:
    """Methods raise DataBackupError, ConflictError and UnreachableError."""

    def __init__(self, restores: DataRestores, backups: DataBackups, continuous: ContinuousBackups) -> None:
        self.restores = restores
        self.backups = backups
        self.continuous = continuous
        self._parts = restores.parts

    async def open(self, deployment: str, service: str, covering: Covering) -> Source:
        """Read the base of a moment."""
        nodes, owner = self._parts.nodes, covering.span.service or service
        target = await self.continuous.open(covering.target, deployment, owner)
        content = await nodes.ask(nodes.own, ReadBase(target=target, service=owner, covering=covering))
        content = msgspec.structs.replace(content, spec=msgspec.structs.replace(content.spec, name=service))
        # The other targets may be lost
        backups = sorted(self.backups.list(deployment, owner), key=lambda one: one.target != covering.target)
        backup = describe_moment(
            deployment, content.spec, covering, backups, {one.name for one in self.backups.targets.list()}
        )
        return Source(target=target, covering=covering, content=content, backup=backup)

    async def replay(self, source: Source, copy: Deployment, folder: str, *, is_copy: bool = True) -> float:
        """Write the server's files into the volumes of `copy`, which is left deployed without a server. Return as
        `ReplayChanges`."""
        replayer = await self._parts.copies.start(define_replayer(copy), source.content.spec.name)
        request = ReplayRequest(
            target=source.target,
            covering=source.covering,
            base=source.content.base,
            server_version=source.content.server_version,
            folder=folder,
            is_copy=is_copy,
        )
        return await self._parts.nodes.ask(
            replayer.node, ReplayChanges(place=ContainerRef.of(replayer), request=request)
        )

    async def fill(self, source: Source, copy: Deployment) -> float:
        """Give the volumes of `copy` the moment's data and other files. Nothing runs afterwards. Return as `replay`."""
        parts, backup = self._parts, source.backup
        committed_at = await self.replay(source, copy, source.content.data_folder)
        await parts.copies.stop(copy.name)
        files = [part for part in backup.files if not part.is_settings]
        await parts.loads.add_files(backup, files, parts.copies.volumes_of(copy.name))
        return committed_at

    async def start(self, copy: Deployment) -> AllocationStatus:
        """Deploy a copy, and wait until its server accepts logins."""
        (service,) = copy.services
        replica = await self._parts.copies.start(copy, service)
        try:
            await run_command(self._parts.nodes, replica, _WAIT, {}, READY_S)
        except (HostError, TimeoutError) as exc:
            fix = f"zlayer logs {copy.name}/{service} --since 1h"
            raise DataBackupError("the server of the restored copy did not start", fix=fix) from exc
        return replica

    @contextlib.asynccontextmanager
    async def temporary(self, source: Source, spec: Service, node: NodeId | None) -> AsyncIterator[Deployment]:
        """Yield a hidden deployment for a copy of `spec`, which yields to the services of its node. It is removed with
        its volumes at the end, or by the leader after a kill. `node`: None: any."""
        parts, backup = self._parts, source.backup
        async with self.restores.temporary(backup.deployment) as name:
            copy = parts.loads.define_copy(backup.deployment, spec, name, proven_by=CLAIMED)
            keys = volume_keys(copy.services[spec.name], name, 1)
            kept = [ExchangedVolume(volume=key[1:], kept=key, node=node or parts.nodes.own) for key in keys]
            async with parts.exchanges.loading(backup.deployment, backup.service, kept, backup.id, is_temporary=True):
                for key in keys if node is not None else ():
                    async with parts.volumes.lock(key, "is being created", node):
                        pass  # binds the copy to the node
                sizes = dict.fromkeys(await parts.copies.place(define_replayer(copy), spec.name), source.size_bytes)
                async with self.restores.yielding(backup, name, sizes):
                    yield copy
