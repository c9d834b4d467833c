"""Decides which changes of a service require new containers, by a fingerprint of the relevant fields.

The rows of fields/rows.py name these fields. Changes of the others, such as resources and scale, are applied to running
containers.

The fingerprint also includes the health check and the ports of endpoints, although containers do not contain them. A
mistake there would make all replicas unhealthy at once. With a rollout, it affects only one new replica, and the
deployment is rolled back.
"""

import hashlib
import weakref
from collections.abc import Iterator
from functools import cache

import msgspec

from zlayer.model.deployment import IN_ENDPOINT, Service
from zlayer.model.fields.row import Change, default_of
from zlayer.model.fields.rows import ROWS

_DIGITS = 16

# The first release's fields, each encoded completely. A record among them that gets a new field needs a form without
# it, like `_Mount`: otherwise an upgrade would replace every container.
_FIELDS = (
    "command",
    "user",
    "env",
    "files",
    "init",
    "volumes",
    "logs",
    "hostname",
    "extra_hosts",
    "ulimits",
    "shm_size_bytes",
    "sysctls",
    "read_only",
    "capabilities",
    "devices",
    "privileged",
)

# A `Volume` without `backup`, which containers do not notice
_Mount = msgspec.defstruct("_Mount", ("name", "host", "tmpfs", "target", "read_only", "size_bytes", "per_replica"))

# cache by id() of the service; an entry is deleted with its service
_fingerprints: dict[int, tuple[weakref.ref[Service], str]] = {}


def fingerprint(service: Service) -> str:
    """Return 16 hex digits. Services with the same fingerprint can share their running containers.

    It is cached per object, because controllers request it for all services at every change.
    """
    key = id(service)
    cached = _fingerprints.get(key)
    if cached is None or cached[0]() is not service:
        cached = _fingerprints[key] = (
            weakref.ref(service, lambda _: _fingerprints.pop(key, None)),
            _fingerprint(service),
        )
    return cached[1]


def _fingerprint(service: Service) -> str:
    parts = _select_encoded(service) | dict(_select_by_rows(service, ""))
    text = msgspec.json.encode(parts, order="deterministic")
    return hashlib.sha256(text).hexdigest()[:_DIGITS]


def _select_by_rows(value: object, path: str) -> Iterator[tuple[str, object]]:
    """Yield the path and value of each field in `value` whose row says `replaces`, unless it has its default."""
    if isinstance(value, msgspec.Struct):
        for name, change, default in _list_deciding_fields(type(value)):
            field_value = getattr(value, name)
            if change == "parts":
                yield from _select_by_rows(field_value, f"{path}{name}.")
            elif field_value != default:
                yield f"{path}{name}", field_value
    elif isinstance(value, tuple | dict):
        for key, item in value.items() if isinstance(value, dict) else enumerate(value):
            yield from _select_by_rows(item, f"{path}{key}.")


@cache
def _list_deciding_fields(record: type[msgspec.Struct]) -> tuple[tuple[str, Change, object], ...]:
    """Return the name, row and default of each field that `_select_by_rows` reads."""
    rows = ROWS[record.__name__]
    return tuple(
        (field.name, rows[field.name].change, default_of(field))
        for field in msgspec.structs.fields(record)
        if rows[field.name].change in ("replaces", "parts")
    )


def _select_encoded(service: Service) -> dict[str, object]:
    """Return the fields whose row says `encoded`, in the forms that the fingerprints of running containers have."""
    parts: dict[str, object] = {name: getattr(service, name) for name in _FIELDS}
    parts["volumes"] = [msgspec.convert(volume, _Mount, from_attributes=True) for volume in service.volumes]
    sources = {one.target: (one.subpath, one.image) for one in service.volumes if one.subpath or one.image}
    parts |= {"sources": sources} if sources else {}
    parts["image"] = service.image.name
    parts |= {"digest": service.image.digest} if service.image.digest else {}
    places = service.secret_places if service.secrets else {}  # a new password of an endpoint concerns only the proxy
    secrets = {name: used for name, used in service.secrets.items() if not places.get(name, "").startswith(IN_ENDPOINT)}
    secrets = {name: used for name, used in secrets.items() if name not in service.live_passwords}
    parts |= {"secrets": secrets} if secrets else {}
    if service.replaced:
        parts["replaced"] = {
            key: (one.list_pieces(), one.list_pieces(one.stored)) for key, one in service.replaced.items()
        }
    parts["overlays"] = [service.network.overlays.service.enabled, service.network.overlays.global_.enabled]
    parts |= {"internet": False} if not service.network.internet else {}
    parts |= {"image_check": False} if not service.health.image_check else {}
    tmpfs = {one.target: (one.mode, one.owner) for one in service.volumes if one.mode is not None or one.owner}
    parts |= {"tmpfs": tmpfs} if tmpfs else {}
    parts |= {"host_network": True} if service.network.host else {}
    parts |= {"shares": service.network.share} if service.network.share else {}
    parts |= {"gpus": service.resources.gpus} if service.resources.gpus else {}
    if (static := service.static) is not None:
        parts["static"] = [static.path, static.fallback, static.immutable]
    parts["selector"] = service.placement.node_selector
    for name in ("max_per_node", "nodes", "near"):
        value = getattr(service.placement, name)
        parts |= {name: value} if value else {}
    parts |= {"check": service.health.check} if service.health.check is not None else {}
    parts |= {"ports": sorted({endpoint.port for endpoint in service.endpoints})} if service.endpoints else {}
    return parts


def select_spec(workload: str, current: Service | None, own: Service | None) -> Service | None:
    """Return the service definition that an allocation with the fingerprint `workload` runs.

    That is the current one (`current`) if it needs no new containers, else that of the allocation's own revision
    (`own`). None: neither is stored.
    """
    return current if current is not None and fingerprint(current) == workload else own


def networks_of(deployment: str, service: Service) -> tuple[str, ...]:
    """Return the networks of the service's containers, `global:D` and `service:D/S`, if they are enabled. A standby is
    in those of the service that it follows."""
    deployment, name = service.follows.split("/") if service.follows else (deployment, service.name)
    names = []
    if service.network.overlays.global_.enabled:
        names.append(f"global:{deployment.lower()}")
    if service.network.overlays.service.enabled:
        names.append(f"service:{deployment.lower()}/{name}")
    return tuple(names)


def closed_networks(deployment: str, service: Service) -> tuple[str, ...]:
    """Return the networks of the services that may not connect to this one."""
    return tuple(f"service:{deployment.lower()}/{name}" for name in service.network.closed_to)
