"""Sets `Service.data_place` for databases that only their image or their volume's files reveal."""

import asyncio
import contextlib

import msgspec

from zlayer.data.node_calls import NodeImages
from zlayer.errors import ZlayerError
from zlayer.link import Nodes
from zlayer.link.work import FindDatabases
from zlayer.model.databases import ENGINES
from zlayer.model.databases.recognition import find_image, find_mount, find_place
from zlayer.model.deployment import DataPlace, Deployment, Service
from zlayer.model.storage.written_data import Database, find_databases
from zlayer.store import Tables, WatchCache

SEARCH_S = 10.0  # a registry or a node that does not answer must not hold up a deploy


async def discover_databases(
    tables: Tables, cache: WatchCache, nodes: Nodes, images: NodeImages, asked: Deployment
) -> Deployment:
    """Return the deployment with its data places. An unchanged service keeps its own, so it needs no new revision."""
    record, taken = cache.find(tables.deployments, asked.key).value, find_databases(asked)

    async def search_volumes(service: Service) -> DataPlace | None:
        """Ask only for engines that the service hints at: an app's volume may have many files."""
        is_app = any(endpoint.is_http for endpoint in service.endpoints)
        for mount in (one for one in service.volumes if one.name and not (one.read_only or one.subpath)):
            key = (asked.key, mount.name or "")
            volume, server = cache.find(tables.volumes, *key).value, taken.get(key[1])
            if volume is None or volume.node is None or (server and server.service.name != service.name):
                continue
            for engine, traits in ENGINES.items():
                has_login = not is_app and Database(service=service, engine=engine, volume="").passwords
                if traits.marker and (has_login or mount.target == traits.folder):
                    found = await nodes.ask(volume.node, FindDatabases(volumes=(key,), marker=traits.marker))
                    if found:
                        return DataPlace(engine, mount.target, "volume")
        return None

    async def discover(service: Service) -> Service:
        before = record.spec.services.get(service.name) if record is not None else None
        place = before.data_place if before is not None else None
        plain = msgspec.structs.replace(service, data_place=None)
        known = find_place(plain)
        mount = find_mount(plain, known.folder)
        is_official = mount and "/" not in service.image.name and find_image(service.image.name)[0]
        if service.rtype != "service" or not service.volumes or is_official:
            return plain
        if record is None or before is None or _list_signs(record.spec, before) != _list_signs(asked, service):
            with contextlib.suppress(ZlayerError, OSError, TimeoutError):
                async with asyncio.timeout(SEARCH_S):
                    found = find_place(plain, await images.find_config(service.image))
                    found = found if find_mount(plain, found.folder) else await search_volumes(plain) or found
                place = None if (found.engine, find_mount(plain, found.folder)) == (known.engine, mount) else found
        return msgspec.structs.replace(service, data_place=place)

    services = await asyncio.gather(*map(discover, asked.services.values()))
    return msgspec.structs.replace(asked, services=dict(zip(asked.services, services, strict=True)))


def _list_signs(spec: Deployment, service: Service) -> object:
    """Return what the guards of a database depend on. That includes the other services that mount its volumes."""
    names = {one.name for one in service.volumes}
    mounted = ((name, one) for name, other in spec.services.items() for one in other.volumes if one.name in names)
    mounts = {(name, one.name, one.target, one.read_only) for name, one in mounted}
    return service.image.name, service.image.digest, service.command, service.env, service.files, mounts
