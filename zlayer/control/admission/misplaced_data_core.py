"""Finds edits after which a program would not find its data, or would share it with a second server. Pure."""

import posixpath
from collections.abc import Collection, Iterator, Mapping

from zlayer.control.admission.project_volumes_core import find_former_names
from zlayer.model.databases.recognition import find_place, with_places_of
from zlayer.model.deployment import Deployment, Service, Volume
from zlayer.model.plan import Loss
from zlayer.model.storage.written_data import PRODUCTS, Engine, find_database, find_databases

_DEFAULT_PGDATA = "/var/lib/postgresql/data"


def find_second_servers(before: Deployment | None, after: Deployment) -> Iterator[Loss]:
    """Yield the volumes on which two database servers would run. Their lock files do not work across containers."""
    known = _group_servers(with_places_of(before, after)) if before is not None else {}
    for (volume, engine), names in _group_servers(after).items():
        if len(names) > 1 and not set(names) <= set(known.get((volume, engine), ())):
            what = (
                f"{' and '.join(names)} would both run {PRODUCTS[engine]} on the volume {volume}, and destroy its data"
            )
            yield _loss(volume, what, "give each of them a volume with another name")


def find_moved_data(before: Deployment, after: Deployment, stored: Collection[str]) -> Iterator[Loss]:
    """Yield the services whose program stays the same, and would find other data in its folder."""
    for name, old in sorted(before.services.items()):
        new = after.services.get(name)
        if new is None or new.rtype != "service" or (old.image.name, old.command) != (new.image.name, new.command):
            continue
        for volume in old.volumes:
            if _is_moved(old, new, volume, after, stored):
                fix = f"to keep it, {describe_mount(new, volume)}"
                if old.env.get("PGDATA") != new.env.get("PGDATA"):
                    fix += f", with PGDATA {old.env.get('PGDATA', 'unset')}"
                place = volume.name or volume.host or ""
                yield _loss(place, f"{after.name}/{name} would start without its data in {place}", fix)


def describe_mount(new: Service, volume: Volume) -> str:
    """Return what to write, so that a service has the data of a former mount."""
    sources = [f"source: {one.source}, " for one in new.volumes if one.target == volume.target and one.source]
    place = f"host: {volume.host}" if volume.name is None else f"{''.join(sources)}name: {volume.name}"
    options = ", per_replica: true" if volume.per_replica else ""
    where = f"services.{new.name} of the deployment file (zlayer.yaml)" if new.like_docker else new.name
    return f"write in {where}: `volumes: [{{{place}, target: {volume.target}{options}}}]`"


def find_forgotten_databases(
    after: Deployment, engines: Mapping[str, Engine], stored: Collection[str]
) -> Iterator[Loss]:
    """Yield the databases that would start empty beside the data that a deleted deployment has left. `engines`: which
    server wrote each volume."""
    mounted = {volume.name for service in after.services.values() for volume in service.volumes}
    for volume, database in find_databases(after).items():
        unused = sorted(name for name, engine in engines.items() if engine == database.engine and name not in mounted)
        if volume not in stored and unused:
            service = database.service.name
            what = f"{after.name}/{service} would start empty, without the data in the volume {unused[0]}"
            yield _loss(unused[0], what, f"to keep the data, give the volume of {service} the name {unused[0]}")


def find_forgotten_paths(after: Deployment, stored: Collection[str]) -> Iterator[Loss]:
    """Yield the volumes that a deleted deployment has left, and that may belong to any of several mounted paths."""
    for name, paths in find_former_names(after, stored).items():
        what = f"{' and '.join(paths)} would start empty, without the data in the volume {name}"
        yield _loss(name, what, f"to keep the data, write `name: {name}` beside the `source` that had it")


def _group_servers(spec: Deployment) -> dict[tuple[str, Engine], list[str]]:
    """Return by volume the services that run its server: a service with another command may be a tool."""
    servers = find_databases(spec)
    groups: dict[tuple[str, Engine], list[str]] = {}
    for database in filter(None, map(find_database, spec.services.values())):
        service, server = database.service, servers.get(database.volume)
        is_server = server is not None and (service.command, service.image.name) == (
            server.service.command,
            server.service.image.name,
        )
        if is_server or (server is not None and database.passwords and service.endpoints):
            groups.setdefault((database.volume, database.engine), []).append(service.name)
    return groups


def _is_moved(old: Service, new: Service, volume: Volume, after: Deployment, stored: Collection[str]) -> bool:
    if volume.read_only or volume.tmpfs or (volume.name is not None and volume.name not in stored):
        return False
    there = next((mount for mount in new.volumes if mount.target == volume.target), None)
    if volume.host is not None:
        return there is not None and there.name is not None and there.name not in stored
    same = [mount for mount in new.volumes if mount.name == volume.name]
    database = find_database(old)
    if same and database is not None and (database.engine, database.volume) == ("postgres", volume.name):
        default = place.folder if (place := find_place(old)).by != "file" else _DEFAULT_PGDATA
        return all(_postgres_folder(new, mount, default) != _postgres_folder(old, volume, default) for mount in same)
    if (old.env, old.files) != (new.env, new.files) or (there is not None and there.name == volume.name):
        return False  # new settings may name the new folder
    is_used = any(mount.name == volume.name for service in after.services.values() for mount in service.volumes)
    return bool(same) or (is_used and there is not None and there.name is not None)


def _postgres_folder(service: Service, mount: Volume, default: str) -> str:
    return posixpath.relpath(service.env.get("PGDATA") or default, mount.target)


def _loss(volume: str, what: str, fix: str) -> Loss:
    return Loss(kind="volume", name=volume, what=what, fix=fix, confirmed_by="accepts_losses")
