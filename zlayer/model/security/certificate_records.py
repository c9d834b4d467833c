"""Records in the store about certificates: `certificates/…` and `keys/…` (docs/security.md). All private keys are
encrypted.

An encrypted field is bound to its place: `place_of` the record's key.
"""

from typing import Literal

import msgspec

from zlayer.model.election import ElectionRecord
from zlayer.model.security.sealed import Sealed

CertificateSource = Literal["acme", "self-signed", "manual"]
ChallengeKind = Literal["http-01", "tls-alpn-01"]
HostChange = Literal["", "moved", "reached"]  # the host got other addresses, or began to reach the cluster


def place_of(store_key: str, field: str) -> str:
    """Return the place that an encrypted field is bound to: its record's key in the store, and the field's name."""
    return f"{store_key}#{field}"


class CertificateRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`certificates/stored/SOURCE/NAME`: a certificate. NAME is the host, or the name of an uploaded certificate."""

    source: CertificateSource
    name: str
    names: tuple[str, ...]  # hosts that the certificate is valid for, in lower case
    chain_pem: str  # certificate chain, leaf first
    key: Sealed  # PKCS#8 PEM
    not_before: float  # Unix seconds
    not_after: float
    serial: str  # serial number in hexadecimal
    issuer: str  # displayed name of the issuer
    issued_at: float  # when the certificate was stored
    directory: str = ""  # URL of the ACME directory that issued the certificate
    ocsp_url: str = ""  # OCSP responder; empty: the certificate names none
    ocsp_der: bytes = b""  # last valid response
    ocsp_next_at: float = 0.0  # when to request the next response
    ocsp_until: float = 0.0  # expiry of the OCSP response, which is not stapled afterwards
    ocsp_error: str = ""  # why the last request failed
    revoked_at: float | None = None
    renewal_from: float = 0.0  # start of the renewal window that the CA suggests (RFC 9773); 0: none
    renewal_until: float = 0.0


class OrderRecord(msgspec.Struct, frozen=True, kw_only=True):
    """An ACME order in progress (RFC 8555 §7.4), with everything that another process needs to continue it."""

    url: str
    directory: str
    csr_pem: str
    key: Sealed  # private key of the new certificate; created before the order, and bound to the certificate's place
    challenge: ChallengeKind
    begun_at: float
    is_dns: bool = False  # prefers dns-01 to `challenge`, which older servers read


class HostCheck(msgspec.Struct, frozen=True, kw_only=True):
    """Where a host points, as the server that issues certificates sees it."""

    addresses: tuple[str, ...] = ()  # all addresses in DNS, sorted
    foreign: tuple[str, ...] = ()  # addresses that no node has, and at which the cluster did not answer
    silent: tuple[str, ...] = ()  # addresses of nodes at which the cluster did not answer
    untried: tuple[str, ...] = ()  # foreign addresses to which the server has no route


class HostRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`certificates/hosts/HOST`: state of a host's ACME certificate. Written by the issuer."""

    host: str
    order: OrderRecord | None = None
    failures: int = 0  # consecutive failed attempts
    failed_at: float = 0.0
    error: str = ""  # error of the last attempt; empty after a success
    next_at: float = 0.0  # no attempt before this time
    renew_asked: bool = False  # an operator requested a renewal now, regardless of the expiry
    is_on_demand: bool = False  # requested by a client's handshake, and approved
    approved_at: float = 0.0  # when the ask URL last approved the host
    retry_after_at: float = 0.0  # end of the pause that the CA has requested with the last failure
    refusals: int = 0  # consecutive attempts that the CA refused, which count against its limits
    refused_at: tuple[float, ...] = ()  # times of the last refusals, oldest first
    short_pauses_s: tuple[float, ...] = ()  # replace the regular pauses after the next refusals
    first_challenge_after: int = 0  # value of `failures` at which the kinds of challenges start with the first
    check: HostCheck | None = None  # the last check; only for a host without a valid certificate
    change: HostChange = ""  # a change that checks have found, and for which no order was brought forward yet
    moved_order_at: float = 0.0  # when an order was last brought forward for each kind of change
    reached_order_at: float = 0.0


class ChallengeRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`certificates/challenges/HOST/TOKEN`: what the nodes answer when the CA checks that the host belongs to this
    cluster."""

    host: str
    token: str
    kind: ChallengeKind
    key_authorization: str
    made_at: float
    chain_pem: str = ""  # tls-alpn-01: the certificate that contains the answer (RFC 8737)
    key: Sealed | None = None


class IssuerRecord(ElectionRecord, frozen=True, kw_only=True):
    """`certificates/issuer/lease`: the server that currently issues certificates."""


class IssuerState(msgspec.Struct, frozen=True, kw_only=True):
    """`certificates/state/DIRECTORY`: state that applies to all hosts of one CA."""

    directory: str
    paused_until: float = 0.0  # the CA demanded a pause (Retry-After), or is unreachable
    failures: int = 0  # consecutive failures to reach the CA
    error: str = ""
    orders_at: float = 0.0  # theoretical arrival time for zlayer's own rate limit of orders (GCRA)


class AccountRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`keys/account/DIRECTORY`: the account at an ACME server. The key is stored before the account is registered."""

    directory: str
    key: Sealed
    url: str = ""  # empty: not registered yet
    contact: str = ""
    made_at: float = 0.0


class EarlierAuthority(msgspec.Struct, frozen=True, kw_only=True):
    """A former CA of the cluster."""

    certificate_pem: str
    bridge_pem: str  # certificate of its successor, signed by this CA
    until: float  # how long the CA is trusted, in Unix seconds


class AuthorityRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`keys/authority/cluster`: the cluster's own CA."""

    certificate_pem: str
    key: Sealed
    made_at: float
    earlier: tuple[EarlierAuthority, ...] = ()  # former CAs that are still trusted, newest first


class TicketRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`keys/tickets/session`: the keys that encrypt TLS session tickets on every node."""

    keys: Sealed  # TicketKeys as JSON
    rotated_at: float


class SealCheck(msgspec.Struct, frozen=True, kw_only=True):
    """`keys/sealing/check`: an encrypted empty text. Decrypting it at the start detects a wrong or missing sealing
    key."""

    check: Sealed
    made_at: float
