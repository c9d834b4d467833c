"""Finds the PostgreSQL servers whose PGDATA, from the file or the image, would miss their volume or their data."""

import asyncio
import contextlib
import posixpath
import re
from collections.abc import Collection, Sequence

import msgspec

from zlayer.data.databases.discovery import SEARCH_S
from zlayer.data.databases.major_upgrades_core import may_change_version, read_major
from zlayer.data.databases.running import find_running
from zlayer.data.node_calls import NodeImages
from zlayer.model.databases.recognition import find_image, find_mount, with_places_of
from zlayer.model.deployment import Deployment, Service, Volume
from zlayer.model.plan import Loss
from zlayer.model.storage.own_files import POSTGRES_LOCK, describe_unmounted, is_mounted
from zlayer.model.storage.roles import find_original
from zlayer.model.storage.written_data import find_database_mount, find_databases, runs_postgres
from zlayer.model.workload import fingerprint
from zlayer.store import Tables, WatchCache
from zlayer.store.written_data import find_written

_STARTS_SERVER = re.compile(r"^$|^-|entrypoint\.sh|(^|[;&\n]|\bexec|-c)\s*postgres\b")
_NAMES_FOLDER = re.compile(r"(?<!\S)-D|data[_-]directory|PGDATA=")


class FolderLosses:
    """Compares two specs of a deployment. Reads only the images of changed databases."""

    def __init__(self, tables: Tables, cache: WatchCache, images: NodeImages) -> None:
        self._tables = tables
        self._cache = cache
        self._images = images

    async def find(self, before: Deployment | None, after: Deployment, unbuilt: Collection[str] = ()) -> Sequence[Loss]:
        """Return the losses. `unbuilt`: services whose images do not exist yet."""
        deployed = with_places_of(before, after).services if before is not None else {}
        services = (one for one in after.services.values() if one.name not in unbuilt and not after.branch)
        gone = [one for one in deployed.values() if one.name not in after.services and runs_postgres(one)]
        pairs = ((deployed.get(one.name) or _find_renamed(gone, one), one) for one in services)
        found = await asyncio.gather(*(self._find(after, old, new) for old, new in pairs))
        return [loss for loss in found if loss is not None]

    async def _find(self, spec: Deployment, old: Service | None, new: Service) -> Loss | None:
        name = f"{spec.name}/{new.name}"
        removed = self._find_removed(spec, new) if old is None else None
        if find_original(new) or not (removed or any(one and runs_postgres(one) for one in (old, new))):
            return None
        if old is not None and (lock := self._find_discarded(spec, old, new)):
            warning, fix = describe_unmounted(lock)
            return _loss(new.name, f"{name} would lose its rows: {warning}", fix)
        if not may_change_version(new, old):
            return None
        old = old or removed
        folder, major = await self._read_folder(new)
        former, former_major = await self._read_folder(old) if old is not None and folder else ("", "")
        mount = find_mount(old, former) if old is not None else None
        if mount is not None and _source(mount) in map(_source, new.volumes) and self._has_data(spec, mount):
            is_upgrade = major and former_major and major != former_major  # which moves the data itself
            if is_upgrade or _locate(find_mount(new, folder), folder) == _locate(mount, former):
                return None
            fix = f"to keep it, write in {new.name}: `env: {{PGDATA: {former}}}` and {_write(mount, mount.target)}"
            return _loss(_source(mount), f"{name} would start without its data in {_source(mount)}", fix)
        if folder not in ("", former) and not is_mounted(new, folder) and (unused := find_database_mount(new)):
            what = f"{name} would keep its data in {folder} (PGDATA), outside its volume {_source(unused)}"
            return _loss(_source(unused), what, f"write in {new.name}: {_write(unused, folder)}")
        return None

    def _find_removed(self, spec: Deployment, new: Service) -> Service | None:
        """Return the server that last ran on a volume of a new service, for example before `zlayer down`."""
        others = {volume for volume, one in find_databases(spec).items() if one.service.name != new.name}
        names = (one.name for one in new.volumes if one.name and one.name not in others and not one.read_only)
        records = (find_written(self._tables, self._cache, (spec.key, name)) for name in names)
        return next((one.server for one in records if one is not None and one.server is not None), None)

    def _find_discarded(self, spec: Deployment, old: Service, new: Service) -> str:
        """Return the lock file of a data folder that would be deleted with its container; empty: there is none."""
        running = find_running(self._tables, self._cache, spec.name, old, is_current=False)
        locks = (path for one in running for path in one.unmounted_databases if path.endswith(POSTGRES_LOCK))
        lock = next((path for path in locks if not is_mounted(new, path)), "")
        admitted = msgspec.structs.replace(
            new, restarts=max(old.restarts, new.restarts), secrets=old.secrets, live_passwords=old.live_passwords
        )
        return lock if lock and fingerprint(admitted) != fingerprint(old) else ""

    def _has_data(self, spec: Deployment, mount: Volume) -> bool:
        volumes = self._cache.snapshot(self._tables.volumes).items()
        return bool(mount.host) or any(key[:2] == (spec.key, mount.name) and one.value.node for key, one in volumes)

    async def _read_folder(self, service: Service) -> tuple[str, str]:
        """Return the server's PGDATA and major version; empty: not known, or the service only uses the tools."""
        command, image = " ".join(service.command.words), None
        if not _STARTS_SERVER.search(command) or _NAMES_FOLDER.search(command):
            return "", ""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(SEARCH_S):
                image = await self._images.find_config(service.image)
        env = image.env if image is not None else {"PGDATA": find_image(service.image.name)[1]}
        folder = service.env.get("PGDATA") or env.get("PGDATA", "")
        return posixpath.normpath(folder) if folder.startswith("/") else "", read_major(env)


def _find_renamed(gone: Sequence[Service], new: Service) -> Service | None:
    sources = set(map(_source, new.volumes))
    return next((old for old in gone if (mount := find_database_mount(old)) and _source(mount) in sources), None)


def _source(mount: Volume) -> str:
    return mount.name or mount.host or ""


def _locate(mount: Volume | None, folder: str) -> str:
    if mount is None:
        return ""
    return posixpath.normpath(f"{_source(mount)}/{mount.subpath or ''}/{posixpath.relpath(folder, mount.target)}")


def _write(mount: Volume, target: str) -> str:
    options = ", per_replica: true" if mount.per_replica else ""
    return f"`volumes: [{{{'name' if mount.name else 'host'}: {_source(mount)}, target: {target}{options}}}]`"


def _loss(name: str, what: str, fix: str) -> Loss:
    return Loss(kind="volume", name=name, what=what, fix=fix, confirmed_by="accepts_losses")
