"""Certificates and session ticket keys for one node (certificates → dispatch → agent → dataplane).

They are transferred encrypted (`SealedCertificates`), and only the node that serves them decrypts them. Decrypted
private keys stay in memory: the data plane gets them in a sealed memfd. They never appear in logs, files, errors or
`repr`.
"""

import hashlib

import msgspec

from zlayer.model.deployment import SYSTEM_CA, Endpoint
from zlayer.model.edge.zone import ZONE
from zlayer.model.security.sealed import Sealed
from zlayer.model.security.sign_in import ProviderRecord

TICKET_NAME_BYTES = 16
TICKET_AES_BYTES = 32
TICKET_HMAC_BYTES = 32


class CertificateMaterial(msgspec.Struct, frozen=True, kw_only=True):
    """A certificate with its key, ready to serve."""

    # derived from its purpose by `certificate_ids`, not from its issuer: "host/www.example.com", "manual/web-tls"
    id: str
    names: tuple[str, ...]  # lower case; `*.suffix` matches one label (RFC 6125 §6.4.3)
    chain_pem: bytes  # leaf first, then intermediate certificates, without the root
    key_pem: bytes  # unencrypted PKCS#8 or SEC 1
    ocsp_der: bytes = b""  # OCSP response to staple; empty: none
    not_before: float = 0.0  # Unix seconds
    not_after: float = 0.0

    @property
    def fingerprint(self) -> bytes:
        """SHA-256 of the served data. Equal certificates are one to the data plane, even with different IDs."""
        digest = hashlib.sha256()
        for part in (self.chain_pem, self.key_pem, self.ocsp_der):
            digest.update(len(part).to_bytes(8, "little"))
            digest.update(part)
        return digest.digest()

    def __repr__(self) -> str:
        return f"CertificateMaterial(id={self.id!r}, names={self.names!r}, not_after={self.not_after!r})"


class TicketKey(msgspec.Struct, frozen=True, kw_only=True):
    """Encrypts session tickets (RFC 5077 §4): AES-256-CBC, then HMAC-SHA-256. Each ticket contains the `name` of its
    key."""

    name: bytes  # 16 random bytes
    aes: bytes  # 32 random bytes
    hmac: bytes  # 32 random bytes

    def __repr__(self) -> str:
        return f"TicketKey(name={self.name.hex()})"


class TicketKeys(msgspec.Struct, frozen=True, kw_only=True):
    """The ticket keys, the same on all nodes, so that clients can resume sessions at any node.

    `current` encrypts new tickets, and `previous` decrypts older ones. `next` decrypts tickets of nodes that have
    already rotated their keys.
    """

    current: TicketKey
    previous: TicketKey | None = None
    next: TicketKey | None = None


class ClientAuthorities(msgspec.Struct, frozen=True, kw_only=True):
    """CAs that may sign the certificates of clients, or of backends."""

    id: str
    bundle_pem: bytes  # CA certificates; no keys


class HttpChallenge(msgspec.Struct, frozen=True, kw_only=True):
    """ACME HTTP-01 (RFC 8555 §8.3): the response to `/.well-known/acme-challenge/TOKEN` on every listener without
    TLS."""

    host: str
    token: str
    key_authorization: str


class SignInProvider(msgspec.Struct, frozen=True, kw_only=True):
    """An identity provider of endpoints with `auth: {oidc: …}`. Its secret is bound to `place` while it is sealed."""

    record: ProviderRecord
    place: str
    client_secret: str = ""  # opened by the node; empty: sealed, or a public client

    def __repr__(self) -> str:
        return f"SignInProvider({self.record.name!r})"


class NodeCertificates(msgspec.Struct, frozen=True, kw_only=True):
    """The complete TLS data for one node's data plane. Certificates that are not in it are no longer served."""

    certificates: tuple[CertificateMaterial, ...] = ()
    default: str | None = None  # ID of the certificate for clients that name no host, or one without a certificate
    # None: the data plane creates its own keys, so sessions resume only at the same node until it restarts
    tickets: TicketKeys | None = None
    authorities: tuple[ClientAuthorities, ...] = ()
    http_challenges: tuple[HttpChallenge, ...] = ()
    alpn_challenges: tuple[CertificateMaterial, ...] = ()  # TLS-ALPN-01 (RFC 8737): only used for ALPN "acme-tls/1"
    providers: tuple[SignInProvider, ...] = ()


# -- encrypted, on the way to the node ---------------------------------------------------------------------------------


class SealedMaterial(msgspec.Struct, frozen=True, kw_only=True):
    """A CertificateMaterial with an encrypted key. The key is bound to `place`."""

    id: str
    names: tuple[str, ...]
    chain_pem: str
    key: Sealed
    place: str
    ocsp_der: bytes = b""
    not_before: float = 0.0
    not_after: float = 0.0


class SealedTickets(msgspec.Struct, frozen=True, kw_only=True):
    """Encrypted TicketKeys (JSON)."""

    keys: Sealed
    place: str


class SealedCertificates(msgspec.Struct, frozen=True, kw_only=True):
    """Encrypted NodeCertificates, as part of a node's orders."""

    certificates: tuple[SealedMaterial, ...] = ()
    default: str | None = None
    tickets: SealedTickets | None = None
    authorities: tuple[ClientAuthorities, ...] = ()
    http_challenges: tuple[HttpChallenge, ...] = ()
    alpn_challenges: tuple[SealedMaterial, ...] = ()
    providers: tuple[SignInProvider, ...] = ()


# -- which certificate an endpoint shows -------------------------------------------------------------------------------

ANY_HOST = ""


def certificate_ids(deployment: str, service: str, endpoint: Endpoint) -> dict[str, str]:
    """Return the certificate ID for each host of the endpoint, with the key `ANY_HOST` if it names no hosts.

    IDs depend only on the deployment file, not on the issuer or on whether the certificate exists. Endpoints that do
    not end TLS have none. With `tls: on_demand`, wildcard hosts have none either: their certificates are issued when a
    client needs them.
    """
    if not endpoint.ends_tls:
        return {}
    hosts = tuple(host.lower() for host in endpoint.hosts)
    if endpoint.tls == "manual":
        return dict.fromkeys(hosts or (ANY_HOST,), f"manual/{endpoint.tls_secret}")
    if endpoint.tls == "on_demand":
        return {host: f"host/{host.strip('[]')}" for host in hosts if not host.startswith("*")}
    if hosts:
        return {host: f"host/{host.strip('[]')}" for host in hosts}
    return {ANY_HOST: service_certificate_id(deployment, service)}


def covering_wildcard(host: str) -> str:
    """Return the wildcard whose certificate is valid for the host (RFC 9525 section 6.3)."""
    return f"*.{host.partition('.')[2]}"


def service_certificate_id(deployment: str, service: str) -> str:
    """Return the ID of the certificate for the service's own names and addresses."""
    return f"service/{service_host(deployment, service)}"


def wanted_certificate_ids(deployment: str, service: str, endpoint: Endpoint) -> dict[str, str]:
    """Return `certificate_ids`, plus the service's own certificate for all other hosts. Containers connect by the
    service's name, whatever hosts the file lists."""
    own = {ANY_HOST: service_certificate_id(deployment, service)} if endpoint.ends_tls else {}
    return own | certificate_ids(deployment, service, endpoint)


SYSTEM_AUTHORITY = "system"  # ID of the CAs that the node's system trusts; only the node has their certificates


def authority_id(ca: str) -> str:
    """Return the ID of the CAs that a file specifies as PEM or SYSTEM_CA. Equal texts have the same ID."""
    return SYSTEM_AUTHORITY if ca == SYSTEM_CA else "pem/" + hashlib.sha256(ca.encode()).hexdigest()[:32]


def authorities_of(endpoint: Endpoint) -> dict[str, ClientAuthorities]:
    """Return the CAs with which the endpoint verifies clients and containers. SYSTEM_AUTHORITY has no certificates
    here."""
    named = [endpoint.tls_options.client_ca if endpoint.ends_tls else None]
    named.append(endpoint.upstream_tls.ca if endpoint.upstream == "tls" else None)
    authorities = [
        ClientAuthorities(id=authority_id(ca), bundle_pem=b"" if ca == SYSTEM_CA else ca.encode())
        for ca in named
        if ca is not None
    ]
    return {authority.id: authority for authority in authorities}


def service_host(deployment: str, service: str) -> str:
    """Return the service's own DNS name."""
    return f"{service}.{deployment.lower()}.{ZONE}"
