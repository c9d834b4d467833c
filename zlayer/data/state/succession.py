"""Gives a restored state its writer and its target, and keeps the server's own note of its writers."""

import secrets

import msgspec

from zlayer.base.files import make_folder, write_atomically
from zlayer.base.formats import FileFormat
from zlayer.base.paths import Paths
from zlayer.data.state.envelope import Header
from zlayer.data.state.succession_core import MachineLineage, StateSource, has_foreign_folders, next_lineage
from zlayer.errors import ConflictError, RecordUnreadableError
from zlayer.model.security.certificate_records import place_of
from zlayer.model.storage.lineage_core import Lineage, Writer
from zlayer.node.agent import has_files
from zlayer.security.keys import KeyringFile
from zlayer.store import CLUSTER, Tables

MACHINE_LINEAGE = FileFormat(MachineLineage)


class Succession(msgspec.Struct, frozen=True, kw_only=True):
    """One restore of a state."""

    present: Paths
    new: Paths  # the restored state, before it is installed
    epoch: int  # of the present store
    header: Header
    source: StateSource | None  # None: a file
    is_rehearsal: bool

    async def start_writer(self, tables: Tables, now: float) -> tuple[Lineage, bool]:
        """Return the new lineage, and whether the machine's folders are of another branch. Raises ConflictError."""
        restored, machine = (await tables.lineage.get(CLUSTER)).value or Lineage(), _read(self.present)
        if restored.is_rehearsal and not self.is_rehearsal:
            why = "it lacks the other nodes, and the addresses for messages"
            raise ConflictError("this is a backup of a rehearsal", why=why, fix="restore one that production has made")
        source, cluster = self.source, self.header.cluster
        is_foreign = has_foreign_folders(machine, self.epoch, restored, self.header, is_from_target=source is not None)
        earlier: tuple[str, ...] = ()
        if machine is not None and machine.cluster == cluster and not is_foreign:
            earlier, supersedes = machine.writers, machine.lineage.supersedes | restored.supersedes
            if machine.lineage.writer != restored.writer:
                restored = msgspec.structs.replace(machine.lineage, supersedes=supersedes)
        elif not is_foreign and has_files(self.present.volumes):
            earlier = (restored.writer,)
        lineage = next_lineage(restored, Writer(id=secrets.token_hex(4), since=now), source.wrote_at if source else {})
        lineage = msgspec.structs.replace(lineage, is_rehearsal=self.is_rehearsal)
        _write(self.new, MachineLineage(cluster=cluster, lineage=lineage, writers=(*earlier, lineage.writer)))
        return lineage, is_foreign

    async def adapt_targets(self, tables: Tables, now: float) -> str:
        """Let all targets be listed, and give the one with the state the address and the keys that have opened it.
        Return its name if it had another address."""
        records, source, moved = tables.data_targets, self.source, ""
        targets = {stored.key[0]: stored.value for stored in await records.all()}
        if source is not None:
            same = (name for name, one in targets.items() if one.address.rstrip("/") == source.address.rstrip("/"))
            name = next(same, "") or (moved := source.target or (min(targets) if len(targets) == 1 else ""))
            if name in targets:
                ring, place = (
                    KeyringFile(self.new.sealing_keys).load(),
                    place_of(records.store_key(name), "credentials"),
                )
                sealed = ring.seal(msgspec.json.encode(source.credentials), place) if source.credentials else None
                targets[name] = msgspec.structs.replace(targets[name], address=source.address, credentials=sealed)
        for delay in await tables.state_delays.all():  # the upload of this state has stored it
            await tables.state_delays.delete(delay.key)
        for name, record in targets.items():
            await records.put(
                name, msgspec.structs.replace(record, is_unlisted=True, rivals=(), problem="", changed_at=now)
            )
        return moved


def is_rehearsing(paths: Paths) -> bool:
    """Return whether this machine's state was restored as a rehearsal. Raises RecordUnreadableError."""
    machine = _read(paths)
    return machine is not None and machine.lineage.is_rehearsal


async def note_writer(paths: Paths, tables: Tables) -> None:
    """At a server's start, note that its cluster's writer uses its folders. Raises StoreError, OSError."""
    identity, known = (await tables.identity.get(CLUSTER)).value, _read(paths)
    lineage = (await tables.lineage.get(CLUSTER)).value or Lineage()
    if identity is not None:
        earlier = known.writers if known is not None and known.cluster == identity.id else ()
        if lineage.writer not in earlier:
            _write(paths, MachineLineage(cluster=identity.id, lineage=lineage, writers=(*earlier, lineage.writer)))


def _read(paths: Paths) -> MachineLineage | None:
    try:
        return MACHINE_LINEAGE.decode_file(paths.lineage.read_bytes(), paths.lineage)
    except FileNotFoundError:
        return None
    except ValueError as exc:
        raise RecordUnreadableError(
            "cannot determine whether this server is a rehearsal",
            where=str(paths.lineage),
            why=str(exc),
            fix="if it is production, remove that file; else: zlayer uninstall",
        ) from exc


def _write(paths: Paths, machine: MachineLineage) -> None:
    make_folder(paths.agent)
    write_atomically(paths.lineage, msgspec.json.encode(machine))
