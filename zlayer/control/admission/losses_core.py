"""Finds the losses and exposures that follow from two specs of a deployment. Pure.

zlayer/api/routes/losses.py has the whole list, with those for which nodes have to be asked.
"""

from collections.abc import Collection, Iterator, Mapping

from zlayer.control.admission.misplaced_data_core import (
    describe_mount,
    find_forgotten_databases,
    find_forgotten_paths,
    find_moved_data,
    find_second_servers,
)
from zlayer.control.admission.outside_names_core import repository_of
from zlayer.model.databases import OWN_FOLDERS
from zlayer.model.deployment import Deployment, Service, Volume
from zlayer.model.plan import Loss
from zlayer.model.security.secrets import generated_prefix
from zlayer.model.storage.database_ports import ENGINE_PORTS, database_name
from zlayer.model.storage.volumes import IMAGE_VOLUMES
from zlayer.model.storage.written_data import Engine
from zlayer.spec.expand.references import list_literal_secrets


def find_spec_losses(
    before: Deployment | None, after: Deployment, stored: Collection[str], engines: Mapping[str, Engine] | None = None
) -> tuple[Loss, ...]:
    """Return what replacing `before` by `after` loses or exposes. `stored`: the names in the keys of the deployment's
    volumes that have data. `engines`: which database server wrote each of them."""
    removals = _find_removals(before, after) if before is not None else ()
    harms = () if after.branch else _find_harms(before, after, stored, engines or {})  # a preview's data is disposable
    return (*removals, *harms, *_find_public_databases(before, after), *_find_published_ports(before, after))


def _find_harms(
    before: Deployment | None, after: Deployment, stored: Collection[str], engines: Mapping[str, Engine]
) -> Iterator[Loss]:
    yield from find_second_servers(before, after)
    if before is None:
        yield from find_forgotten_databases(after, engines, stored)
        yield from find_forgotten_paths(after, stored)
    else:
        yield from _find_empty_starts(before, after, stored)
        yield from find_moved_data(before, after, stored)
        yield from _find_replaced_literals(before, after)


def _find_replaced_literals(before: Deployment, after: Deployment) -> Iterator[Loss]:
    """Yield each generated secret whose reference a service has as its value. It may have encrypted data with that."""
    prefix = generated_prefix(after.name)
    for service in before.services.values():
        successor = after.services.get(service.name)
        kept = set(list_literal_secrets(successor)) if successor is not None else set()
        for name in sorted(set(list_literal_secrets(service)) - kept):
            if prefix + name in after.generated:
                yield Loss(
                    kind="service",
                    name=service.name,
                    what=f"{service.name} has the text $R:{name} as a value, and would get a random one: it could no "
                    "longer read what it has encrypted or signed with that text",
                    fix=f"to keep the text, which is no secret, write a second $ before it: $$R:{name}",
                    confirmed_by="accepts_losses",
                )


def _find_removals(before: Deployment, after: Deployment) -> Iterator[Loss]:
    """Yield the removed services, and the volumes that no service would use any more, whose data stays on its node."""
    for name in sorted(before.services.keys() - after.services.keys()):
        yield Loss(kind="service", name=name, what=f"service {name} is removed")
    remaining = _named_volumes(after)
    for name, service in sorted(_named_volumes(before).items()):
        if name not in remaining:
            what = f"volume {name} is no longer used by any service ({service} was the last)"
            yield Loss(kind="volume", name=name, what=what)


def _find_empty_starts(before: Deployment, after: Deployment, stored: Collection[str]) -> Iterator[Loss]:
    """Yield the services that would start without the data that they have now, under their present or a new name."""
    remaining = _named_volumes(after)
    added = [service for name, service in sorted(after.services.items()) if name not in before.services]
    for name, old in sorted(before.services.items()):
        same = after.services.get(name)
        successors = [same] if same is not None else [new for new in added if _may_replace(old, new)]
        successors = [new for new in successors if new.rtype == "service"]
        for volume in old.volumes:
            if volume.name not in stored or volume.name in remaining or volume.read_only:
                continue
            for new in successors:
                if _starts_empty(old, new, volume, stored):
                    yield _describe_empty_start(after.name, new, volume)
        if same is None and f"{IMAGE_VOLUMES}{name}" in stored:
            for new in (new for new in successors if _has_same_program(old, new) and not _has_data(new, stored)):
                yield Loss(
                    kind="volume",
                    name=name,
                    what=f"{after.name}/{new.name} would start empty, without the data that {name} has in the volume "
                    "of its image",
                    fix=f"to keep the data, keep the name {name}",
                    confirmed_by="accepts_losses",
                )


def _starts_empty(old: Service, new: Service, volume: Volume, stored: Collection[str]) -> bool:
    """Return whether `new` has no data where `old` has `volume`. What a host folder contains is not known."""
    mounts = [mount for mount in new.volumes if _folder_of(mount) == _folder_of(volume)]
    if not mounts:
        return _folder_of(volume) in OWN_FOLDERS and _has_same_program(old, new) and not _has_data(new, stored)
    return all(mount.host is None and mount.name not in stored for mount in mounts)


def _describe_empty_start(deployment: str, new: Service, volume: Volume) -> Loss:
    return Loss(
        kind="volume",
        name=volume.name or "",
        what=f"{deployment}/{new.name} would start empty, without the data in the volume {volume.name}",
        fix=f"to keep the data, {describe_mount(new, volume)}",
        confirmed_by="accepts_losses",
    )


def _may_replace(old: Service, new: Service) -> bool:
    """Return whether a new service may be a removed one under another name. Unrelated programs also share folders such
    as /data, so a port must be the same, too."""
    folders = set(map(_folder_of, old.volumes)) & set(map(_folder_of, new.volumes))
    ports = {endpoint.port for endpoint in old.endpoints} & {endpoint.port for endpoint in new.endpoints}
    return _has_same_program(old, new) or bool(folders and ports) or not folders.isdisjoint(OWN_FOLDERS)


def _has_same_program(old: Service, new: Service) -> bool:
    has_same_digest = bool(old.image.digest) and old.image.digest == new.image.digest
    return has_same_digest or repository_of(old.image.name) == repository_of(new.image.name)


def _has_data(service: Service, stored: Collection[str]) -> bool:
    return service.writes_to_host or any(volume.name in stored for volume in service.volumes)


def _folder_of(volume: Volume) -> str:
    """Return the mount's target. Those of a database's versions count as one."""
    target = volume.target.rstrip("/")
    return next((folder for folder in OWN_FOLDERS if f"{target}/".startswith(f"{folder}/")), target)


def _find_public_databases(before: Deployment | None, after: Deployment) -> Iterator[Loss]:
    known = _open_ports(before) if before is not None else set()
    for name, port in sorted(_open_ports(after) - known):
        yield Loss(
            kind="service",
            name=name,
            what=f"port {port} of {name} ({database_name('', port)}) becomes public, for clients with any address",
            fix=f"add `allow` to the endpoint, or remove it and use: zlayer port-forward {after.name}/{name} {port}",
        )


def _find_published_ports(before: Deployment | None, after: Deployment) -> Iterator[Loss]:
    """Yield the new ports of a compose project that may be meant for a developer's laptop: those of databases, and all
    beside a host."""
    known = _published_ports(before) if before is not None else {}
    has_host = any(endpoint.hosts for service in after.services.values() for endpoint in service.endpoints)
    for (name, port, protocol), listen in sorted(_published_ports(after).items()):
        service = after.services[name]
        database = database_name(service.image.name, port) if protocol == "tcp" else ""
        if service.like_docker and (name, port, protocol) not in known and (database or has_host):
            yield Loss(
                kind="service",
                name=name,
                what=f"port {listen}{'/udp' * (protocol == 'udp')} of {name}{f' ({database})' * bool(database)} "
                "becomes public, for clients with any address",
                fix=f"to keep it on the machine, publish it as 127.0.0.1:{listen}:{port}; from a laptop: zlayer "
                f"port-forward {after.name}/{name} {port}",
                confirmed_by="accepts_losses" if database else "",
            )


def _published_ports(spec: Deployment) -> dict[tuple[str, int, str], int]:
    """Return the public port of each tcp and udp endpoint for other machines, by service, port and protocol."""
    return {
        (name, endpoint.port, endpoint.protocol): endpoint.listen or endpoint.port
        for name, service in spec.services.items()
        for endpoint in service.endpoints
        if endpoint.is_public and not endpoint.is_http and not endpoint.listen_address.startswith(("127.", "::1"))
    }


def _open_ports(spec: Deployment) -> set[tuple[str, int]]:
    """Return service and port of each endpoint of a database that admits all clients."""
    return {
        (name, endpoint.port)
        for name, service in spec.services.items()
        for endpoint in service.endpoints
        if endpoint.port in ENGINE_PORTS and endpoint.is_public and endpoint.protocol == "tcp"
        if not (endpoint.allow or endpoint.listen_address or service.like_docker)
    }


def _named_volumes(spec: Deployment) -> dict[str, str]:
    """Return the named volumes, each with the last service that mounts it."""
    return {
        volume.name: name
        for name, service in sorted(spec.services.items())
        for volume in service.volumes
        if volume.name is not None
    }
