"""Selects the certificates and ACME challenges that a node's data plane serves. Pure; keys stay sealed.

A host gets the certificate that ACME issued, else that of the cluster CA. An issued certificate stays in use after it
has expired or when its renewal fails: clients get a warning then, but no refused connection.
"""

import itertools
from collections.abc import Iterable

import msgspec

from zlayer.control.dispatch.cluster_state_core import ClusterState, KeyedRecord, ServiceIndex
from zlayer.model.edge.address_hosts import address_of, url_host
from zlayer.model.edge.http_rules import OidcAuth
from zlayer.model.security.certificate_records import CertificateRecord, CertificateSource, ChallengeRecord, place_of
from zlayer.model.security.certificates import (
    ClientAuthorities,
    HttpChallenge,
    SealedCertificates,
    SealedMaterial,
    SignInProvider,
    authorities_of,
    covering_wildcard,
    wanted_certificate_ids,
)

_ISSUED: tuple[CertificateSource, ...] = ("acme", "self-signed")  # in order of preference


class CertificateNeeds(msgspec.Struct, frozen=True):
    """What the routed endpoints of a deployment need for TLS and sign-in."""

    certificates: frozenset[str] = frozenset()  # IDs
    authorities: tuple[ClientAuthorities, ...] = ()
    providers: frozenset[str] = frozenset()  # names of sign-in providers


def certificate_needs(index: ServiceIndex) -> CertificateNeeds:
    """Return what the services of `index` need."""
    certificates: set[str] = set()
    providers: set[str] = set()
    authorities: dict[str, ClientAuthorities] = {}
    for (deployment, name), service in index.routed_services.items():
        for endpoint in service.endpoints:
            certificates.update(wanted_certificate_ids(deployment, name, endpoint).values())
            authorities |= authorities_of(endpoint)
            if isinstance(endpoint.auth, OidcAuth):
                providers.add(endpoint.auth.provider)
    for views in index.replicas.values():
        running = (view.allocation for view in views if view.allocation.desired != "stopped")
        revisions = {allocation.revision: allocation for allocation in running}
        for allocation in revisions.values():  # replicas of an old revision verify clients as that revision declares
            for endpoint in index.service_of(allocation).endpoints:
                authorities |= authorities_of(endpoint)
    return CertificateNeeds(frozenset(certificates), tuple(authorities.values()), frozenset(providers))


def certificates_of(state: ClusterState, needs: Iterable[CertificateNeeds] | None = None) -> SealedCertificates:
    """Return the certificates of every routed TLS endpoint. Certificates that do not exist yet are left out. `needs`:
    those of all deployments."""
    needs = [certificate_needs(ServiceIndex(state))] if needs is None else needs
    certificates, challenges = {}, state.challenges
    on_demand = (f"host/{host}" for host in state.on_demand)
    for id_ in sorted(frozenset(on_demand).union(*(need.certificates for need in needs))):
        record = _record_of(id_, state)
        if record is not None:
            certificates[id_] = _certificate_material(id_, record)
    authorities = {authority.id: authority for need in needs for authority in need.authorities}
    return SealedCertificates(
        certificates=tuple(certificates.values()),
        tickets=state.tickets if certificates else None,
        authorities=tuple(authorities[id_] for id_ in sorted(authorities)),
        providers=_sign_in_providers(state, frozenset().union(*(need.providers for need in needs))),
        http_challenges=tuple(
            HttpChallenge(
                host=url_host(challenge.value.host),
                token=challenge.value.token,
                key_authorization=challenge.value.key_authorization,
            )
            for challenge in challenges
            if challenge.value.kind == "http-01"
        ),
        alpn_challenges=tuple(
            _challenge_material(challenge) for challenge in challenges if challenge.value.kind == "tls-alpn-01"
        ),
    )


def certificate_sources(state: ClusterState) -> object:
    """Return the records on which `certificates_of` depends besides the needs, to detect changes."""
    return state.certificates, state.challenges, state.on_demand, state.tickets, state.providers


def _sign_in_providers(state: ClusterState, names: frozenset[str]) -> tuple[SignInProvider, ...]:
    found = (state.providers[name] for name in sorted(names & state.providers.keys()))
    return tuple(
        SignInProvider(record=stored.value, place=place_of(stored.store_key, "client_secret")) for stored in found
    )


def _record_of(id_: str, state: ClusterState) -> KeyedRecord[CertificateRecord] | None:
    kind, _, name = id_.partition("/")
    sources: Iterable[CertificateSource] = ("manual",) if kind == "manual" else _ISSUED
    names = (name, covering_wildcard(name)) if kind == "host" else (name,)  # previews share a wildcard certificate
    for stored_name, source in itertools.product(names, sources):
        record = state.certificates.get((source, stored_name))
        if record is not None and record.value.revoked_at is None:
            return record
    return None


def _certificate_material(id_: str, stored: KeyedRecord[CertificateRecord]) -> SealedMaterial:
    record = stored.value
    return SealedMaterial(
        id=id_,
        names=record.names,
        chain_pem=record.chain_pem,
        key=record.key,
        place=place_of(stored.store_key, "key"),
        ocsp_der=record.ocsp_der,
        not_before=record.not_before,
        not_after=record.not_after,
    )


def _challenge_material(stored: KeyedRecord[ChallengeRecord]) -> SealedMaterial:
    record = stored.value
    assert record.key is not None  # noqa: S101  # the issuer writes both or none
    address = address_of(record.host)  # a client cannot name an address, so it names that of its PTR (RFC 8738 §6)
    return SealedMaterial(
        id=f"challenge/{record.host}",
        names=(record.host if address is None else address.reverse_pointer,),
        chain_pem=record.chain_pem,
        key=record.key,
        place=place_of(stored.store_key, "key"),
    )
