"""Decides what a deleted deployment keeps of what it was allowed, so that a limited caller can deploy it again. Pure.

It keeps everything, as it keeps volumes and secrets, except hosts: those are free for others after the deletion.
"""

from collections.abc import Sequence
from fnmatch import fnmatchcase
from typing import TypeVar

import msgspec

from zlayer.config import Config
from zlayer.control.admission.caller_limits_core import find_shared_hosts
from zlayer.control.admission.outside_names_core import OUTSIDE, find_outside_names
from zlayer.model.deployment import Deployment, Endpoint, Service
from zlayer.model.records import DeletedRecord
from zlayer.model.storage.roles import role_of

MAX_DELETED = 200  # the newest records are kept: the watch cache holds them all

# Fields that are required, or that contain fields of OUTSIDE
_PARENTS = ("name", "image", "endpoints", "auth", "placement", "capabilities", "network", "resources", "volumes")

S = TypeVar("S", Service, Endpoint)


def record_deletion(spec: Deployment, others: Sequence[Deployment], config: Config, now: float) -> DeletedRecord | None:
    """Return the record for a deployment that is deleted now; None for previews, standbys and restored copies, which
    have what another deployment was allowed."""
    if role_of(spec) != "app":
        return None
    kept = msgspec.structs.replace(spec, services={name: _reduce_service(one) for name, one in spec.services.items()})
    shared = find_shared_hosts(_as_public(kept), others, config)
    return DeletedRecord(spec=kept, deleted_at=now, shared_hosts=tuple(sorted(shared)))


def find_kept_spec(
    asked: Deployment, record: DeletedRecord, deployed: Sequence[Deployment], api_hosts: Sequence[str], config: Config
) -> Deployment | None:
    """Return the spec that counts as deployed when `asked` is checked; None: `asked` is not the deleted deployment."""
    spec = record.spec
    if asked.branch or (asked.base.lower(), asked.environment) != (spec.base.lower(), spec.environment):
        return None
    shared = set(record.shared_hosts)
    has_new_rivals = not find_shared_hosts(_as_public(spec), deployed, config) <= shared

    def is_kept(service: Service, endpoint: Endpoint) -> bool:
        if any(fnmatchcase(name, host) for name in api_hosts for host in endpoint.hosts):
            return False
        alone = Deployment(name=spec.name, services={"": msgspec.structs.replace(service, endpoints=(endpoint,))})
        return not has_new_rivals or find_shared_hosts(_as_public(alone), deployed, config) <= shared

    services = {
        name: msgspec.structs.replace(
            service, endpoints=tuple(one for one in service.endpoints if is_kept(service, one))
        )
        for name, service in spec.services.items()
    }
    return msgspec.structs.replace(spec, services=services)


def _reduce_service(service: Service) -> Service:
    """Remove commands, texts of variables and files, and all else that is no grant: it may contain passwords."""
    names = find_outside_names(Deployment(name="", services={service.name: service}))
    env = {name.name: f"$E:{name.name}" for name, _ in names if name.kind == "variable"}
    endpoints = tuple(map(_reduce, service.endpoints))
    # The names of its stored variables stay, so that the service gets them again with any image
    return msgspec.structs.replace(_reduce(service), env=env, endpoints=endpoints, variables=service.stored_variables)


def _reduce(record: S) -> S:
    kind = type(record)
    names = (name for name in kind.__struct_fields__ if name in _PARENTS or f"{kind.__name__}.{name}" in OUTSIDE)
    return kind(**{name: getattr(record, name) for name in names})


def _as_public(spec: Deployment) -> Deployment:
    """Make the endpoints with a host public: an internal one gets a certificate for its host, too."""
    services = {
        name: msgspec.structs.replace(
            service,
            endpoints=tuple(
                msgspec.structs.replace(one, expose="public") if one.hosts else one for one in service.endpoints
            ),
        )
        for name, service in spec.services.items()
    }
    return msgspec.structs.replace(spec, services=services)
