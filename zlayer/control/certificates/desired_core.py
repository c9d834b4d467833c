"""Determines which certificates the deployments need, and who issues them. Pure."""

from collections.abc import Collection, Iterable, Mapping
from typing import Literal

import msgspec

from zlayer.model.edge.address_hosts import address_of, is_public_address
from zlayer.model.edge.dns_zones import find_zone
from zlayer.model.edge.zone import is_reserved
from zlayer.model.records import DeploymentRecord, VirtualAddress
from zlayer.model.security.certificates import ANY_HOST, covering_wildcard, service_host, wanted_certificate_ids

# public authorities issue no certificates for these names (RFC 6761, 6762)
_PRIVATE_SUFFIXES = (".internal", ".local", ".localhost")


class DesiredCertificate(msgspec.Struct, frozen=True, kw_only=True):
    """A certificate that at least one endpoint needs."""

    id: str
    name: str  # a host, or the name of a manual certificate: the id without its kind
    by: Literal["acme", "cluster", "manual"]
    names: tuple[str, ...]  # host names and addresses in a certificate of the cluster CA
    hosts: tuple[str, ...] = ()  # hosts for which a manual certificate is used
    endpoints: tuple[str, ...] = ()  # `deployment/service/endpoint`, shown to users
    lacks_zone: bool = False  # a public wildcard, but its DNS zone is not known any more
    is_private_address: bool = False  # a public endpoint has an address that no public authority can reach


def desired_certificates(
    deployments: Mapping[str, DeploymentRecord],
    addresses: Mapping[tuple[str, str], VirtualAddress],
    on_demand: Iterable[str] = (),
    zones: Collection[str] = (),
    api_hosts: Iterable[str] = (),
) -> dict[str, DesiredCertificate]:
    """Return the certificates that endpoints need, by id. If one endpoint needs an ACME certificate for a host, all
    endpoints with that host use it. `zones`: domains whose DNS records can be written. `api_hosts`: where browsers
    reach the API.

    Only the service itself gets a certificate for its name in the cluster. (Deployment files that claim another
    service's name are refused today, but older ones may still be deployed.)
    """
    certificates: dict[str, DesiredCertificate] = {}
    by: Literal["acme", "cluster"]
    for host in filter(is_issuable, on_demand):
        _add(
            certificates,
            DesiredCertificate(id=f"host/{host}", name=host, by="acme", names=(host,), endpoints=("on demand",)),
        )
    for host in api_hosts:
        by = "acme" if is_issuable(host, zones) else "cluster"
        _add(
            certificates,
            DesiredCertificate(id=f"host/{host}", name=host, by=by, names=(host,), endpoints=("sign-in",)),
        )
    for key, record in sorted(deployments.items()):
        if record.deleting:
            continue
        for service in record.spec.services.values():
            for endpoint in service.endpoints:
                endpoint_path = (f"{record.spec.name}/{service.name}/{endpoint.name}",)
                for host, id_ in wanted_certificate_ids(record.spec.name, service.name, endpoint).items():
                    kind, _, name = id_.partition("/")
                    # An authority issues few certificates for a domain, and publishes their names
                    is_of_preview = kind == "host" and bool(record.spec.branch) and endpoint.is_public
                    if is_of_preview and is_issuable(wildcard := covering_wildcard(host), zones):
                        shared = DesiredCertificate(
                            id=f"host/{wildcard}", name=wildcard, by="acme", names=(wildcard,), endpoints=endpoint_path
                        )
                        _add(certificates, shared)
                        continue
                    if kind == "manual":
                        _add(
                            certificates,
                            DesiredCertificate(
                                id=id_, name=name, by="manual", names=(), hosts=(host,), endpoints=endpoint_path
                            ),
                        )
                        continue
                    if is_reserved(host) and host != service_host(record.spec.name, service.name):
                        continue
                    by = "cluster"
                    if endpoint.is_public and (is_issuable(host, zones) or is_public_address(host)):
                        by = "acme"
                    names: tuple[str, ...] = (name,)
                    if host == ANY_HOST:
                        names = _service_names(record.spec.name, service.name, addresses.get((key, service.name)))
                    lacks_zone = endpoint.is_public and host.startswith("*") and find_zone(host, zones) is None
                    _add(
                        certificates,
                        DesiredCertificate(
                            id=id_,
                            name=name,
                            by=by,
                            names=names,
                            endpoints=endpoint_path,
                            lacks_zone=lacks_zone,
                            is_private_address=endpoint.is_public and by == "cluster" and address_of(host) is not None,
                        ),
                    )
    return certificates


def is_issuable(host: str, zones: Collection[str] = ()) -> bool:
    """Whether a public authority can issue a certificate for the name `host` with a challenge that we support: no
    private name, no address, and a wildcard only in one of `zones`."""
    if "." not in host or host.endswith(_PRIVATE_SUFFIXES):
        return False
    if "*" in host:
        return find_zone(host, zones) is not None
    return address_of(host) is None


def _add(certificates: dict[str, DesiredCertificate], certificate: DesiredCertificate) -> None:
    existing = certificates.get(certificate.id)
    if existing is not None:
        certificate = msgspec.structs.replace(
            certificate,
            by="acme" if "acme" in (existing.by, certificate.by) else certificate.by,
            hosts=(*existing.hosts, *certificate.hosts),
            endpoints=tuple(dict.fromkeys((*existing.endpoints, *certificate.endpoints))),
            lacks_zone=existing.lacks_zone or certificate.lacks_zone,
            is_private_address=existing.is_private_address or certificate.is_private_address,
        )
    certificates[certificate.id] = certificate


def _service_names(deployment: str, service: str, virtual_address: VirtualAddress | None) -> tuple[str, ...]:
    """Return every name and address by which containers reach the service."""
    names = (service_host(deployment, service), service, f"{service}.service", f"{service}.global")
    addresses = (virtual_address.address4, virtual_address.address6) if virtual_address is not None else ()
    return names + tuple(address for address in addresses if address)
