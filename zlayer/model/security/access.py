"""Users of the API: the records in the store, and the bodies of API requests and responses."""

from typing import Literal

import msgspec

from zlayer.model.security.sealed import Sealed

Role = Literal["admin", "operator", "deployer", "reader"]
CiProvider = Literal["github", "gitlab"]
DEFAULT_TOKEN_LIFE_S = 86400.0
MAX_TOKEN_LIFE_S = 365 * 86400.0


class ApiKeyRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`access/keys/ID`: an API key without its secret, which only the user of the key has."""

    id: str
    name: str
    sha256: str  # hash of the secret in hexadecimal; no salt is needed, because the secret has 256 random bits
    roles: tuple[str, ...]
    deployments: tuple[str, ...] = ()  # deployments that the key is valid for; empty: all
    made_at: float = 0.0
    expires_at: float = 0.0  # 0: the key never expires
    by: str = ""
    previews: bool = False  # it may also deploy and remove the previews of its deployments
    made_with: tuple[str, ...] | None = None  # see `AccessTokenView`; None: created before 0.5.0


class TokenBasis(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The source of a caller's rights. The tokens that the caller creates end with it, too."""

    key: str = ""  # ID of an API key
    trust: str = ""  # ID of a rule for CI jobs
    grants: tuple[str, ...] = ()  # IDs of the grants of `person`
    person: str = ""  # address of the user who has signed in


class AccessTokenView(msgspec.Struct, frozen=True, kw_only=True):
    """A token that a user has created, without its text."""

    id: str
    name: str
    roles: tuple[str, ...]
    deployments: tuple[str, ...]
    made_at: float
    expires_at: float
    by: str
    ends_with: TokenBasis
    made_with: tuple[str, ...]  # IDs of the keys and tokens that created it, also indirectly


class AccessTokenRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`access/tokens/EXPIRY-ID`: a token that a user has created. It may have been revoked since."""

    view: AccessTokenView
    signed_by: str  # ID of the signing key


class RevokedRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`access/revoked/ID`: a token that is refused although it has not expired. The record is deleted when the token
    expires."""

    expires_at: float
    at: float = 0.0
    by: str = ""


class AccessSigningRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`keys/access/ID`: a key that signs tokens. The newest one signs new tokens; older ones verify those that they
    signed."""

    id: str  # key ID, as in the `kid` field of the tokens
    algorithm: str  # HS256 or EdDSA; read from here, never from a token, which an attacker could change
    key: Sealed
    public: bytes = b""  # public key of EdDSA
    made_at: float = 0.0


class TrustRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`access/trust/ID`: a rule that lets CI jobs of a repository's branch deploy one deployment."""

    id: str
    provider: CiProvider
    issuer: str  # URL, as in the claim `iss` of the jobs' tokens
    repository: str  # path, such as acme/shop
    branch: str
    deployment: str  # in lower case
    issuer_ca: str = ""  # PEM of the CA of the issuer's server; empty: the CAs of the servers' machines
    workflow: str = ""  # GitHub: name of the only file in .github/workflows whose jobs may deploy; empty: all
    repository_id: str = ""  # number of the repository, stored at its first login; empty: none yet
    previews: bool = False  # jobs of other branches may deploy the preview of their branch
    events: tuple[str, ...] = ()  # further events whose jobs may deploy, although outsiders may cause them
    made_at: float = 0.0
    by: str = ""


class IssuerKey(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A public key that signs tokens of an issuer: the fields of its JWK (RFC 7517, RFC 7518 §6) that are used."""

    kid: str = ""
    kty: str
    n: str = ""
    e: str = ""
    crv: str = ""
    x: str = ""
    y: str = ""


class IssuerKeysRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`access/issuers/URL`: the keys of an issuer. Any server sets `is_requested`; the leader fetches the keys."""

    keys: tuple[IssuerKey, ...] = ()
    is_requested: bool = False
    fetched_at: float = 0.0  # Unix time of the last successful fetch
    tried_at: float = 0.0  # Unix time of the last fetch
    problem: str = ""  # why the last fetch failed


# -- requests and responses of the API ---------------------------------------------------------------------------------


class AccessTokenRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Request an access token. It is valid only for `deployments`; without any, for all."""

    role: Role = "admin"
    deployments: tuple[str, ...] = ()
    ttl_s: float = DEFAULT_TOKEN_LIFE_S  # seconds until the token expires
    name: str = ""  # user of the token; empty: the caller


class AccessToken(msgspec.Struct, frozen=True, kw_only=True):
    """An access token. This response is the only one that contains its text."""

    token: str
    id: str
    name: str
    roles: tuple[str, ...]
    deployments: tuple[str, ...]
    expires_at: float
    is_shortened: bool = False  # the token expires earlier than requested, with the key of its creator

    def __repr__(self) -> str:
        return f"AccessToken(id={self.id!r})"


class ApiKeyRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Request an API key."""

    name: str
    role: Role = "reader"
    deployments: tuple[str, ...] = ()
    ttl_s: float = 0.0  # 0: the key never expires
    previews: bool | msgspec.UnsetType = msgspec.UNSET  # true: it may deploy and remove the previews of `deployments`


class ApiKeyView(msgspec.Struct, frozen=True, kw_only=True):
    """An API key without its secret."""

    id: str
    name: str
    roles: tuple[str, ...]
    deployments: tuple[str, ...]
    made_at: float
    expires_at: float  # 0: the key never expires
    by: str = ""
    previews: bool = False
    made_with: tuple[str, ...] | None = None  # see `AccessTokenView`; None: created before 0.5.0


class NewApiKey(msgspec.Struct, frozen=True, kw_only=True):
    """A new API key. This response is the only one that contains its secret."""

    key: str
    view: ApiKeyView

    def __repr__(self) -> str:
        return f"NewApiKey(id={self.view.id!r})"


class NewInvitation(msgspec.Struct, frozen=True, kw_only=True):
    """An API key, and what a command line on another machine needs to use it. The secret is shown only here."""

    key: NewApiKey
    places: tuple[str, ...]  # address:port of the API, best first
    ca_fingerprint: str  # SHA-256 of the CA's certificate in DER, in hexadecimal


class ApiPlace(msgspec.Struct, frozen=True, kw_only=True):
    """What a command line on another machine needs to reach the API. Nothing of this is secret."""

    places: tuple[str, ...]  # address:port of the API, best first
    ca_fingerprint: str  # SHA-256 of the CA's certificate in DER, in hexadecimal


class RevokeTokenRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A token or API key to revoke: its ID or its complete text."""

    token: str

    def __repr__(self) -> str:
        return "RevokeTokenRequest()"


class RevokedToken(msgspec.Struct, frozen=True, kw_only=True):
    """The token or API key that was revoked."""

    id: str
    is_known: bool = False  # False: the ID is refused from now on, but the cluster has no record of such a token


class RotateRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Request a new signing key. With `is_forced`, tokens signed by older keys become invalid at once."""

    algorithm: Literal["EdDSA", "HS256"] = "EdDSA"
    is_forced: bool = False


class SigningKeyView(msgspec.Struct, frozen=True, kw_only=True):
    """The new signing key."""

    id: str
    algorithm: str
    older: int  # number of older keys whose tokens are still valid


class KeyLogin(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The ID and secret of an API key, in exchange for a token that is valid for an hour.

    A CI job sends its ID token instead, and leaves the others empty. `deployment` is only needed if the job may deploy
    several.
    """

    api_key: str
    api_secret: str
    id_token: str = ""
    deployment: str = ""

    def __repr__(self) -> str:
        return f"KeyLogin({self.api_key!r})"


class BearerToken(msgspec.Struct, frozen=True, kw_only=True):
    """An access token in the format of OAuth 2 (RFC 6749 §5.1)."""

    access_token: str
    expires_in: int
    token_type: str = "Bearer"  # noqa: S105

    def __repr__(self) -> str:
        return "BearerToken()"


class TrustRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """Let CI jobs of a repository's branch deploy one deployment, without a stored secret."""

    provider: CiProvider
    repository: str  # path, such as acme/shop
    deployment: str
    branch: str = "main"
    issuer: str = ""  # URL; empty: github.com or gitlab.com
    issuer_ca: str = ""  # PEM of the CA of the issuer's server; empty: the CAs of the servers' machines
    workflow: str = ""  # GitHub: name of the only file in .github/workflows whose jobs may deploy; empty: all
    previews: bool = False  # jobs of other branches may deploy the preview of their branch
    events: tuple[str, ...] = ()  # further events whose jobs may deploy, although outsiders may cause them


class TrustView(msgspec.Struct, frozen=True, kw_only=True):
    """A rule that lets CI jobs deploy."""

    id: str
    provider: CiProvider
    issuer: str
    repository: str
    branch: str
    deployment: str
    repository_id: str  # number of the repository that logged in first; empty: none has
    made_at: float
    by: str = ""
    workflow: str = ""  # empty: all
    previews: bool = False
    events: tuple[str, ...] = ()  # besides those that need write access to the repository


def ci_audience(cluster: str) -> str:
    """Return the claim `aud` of ID tokens for the cluster with this ID."""
    return f"zlayer:{cluster}"


class NewTrust(msgspec.Struct, frozen=True, kw_only=True):
    """A rule, and what its CI jobs need. Nothing of this is secret."""

    rule: TrustView
    cluster: str  # the cluster's ID; the claim `aud` of the jobs' tokens is zlayer:ID
    places: tuple[str, ...]  # address:port of the API, best first; empty: it is not served to other machines
    ca_fingerprint: str  # SHA-256 of the cluster's CA in DER, in hexadecimal


class WriteEntry(msgspec.Struct, frozen=True, kw_only=True):
    """A change that was made through the API, or refused."""

    at: float
    action: str
    deployment: str
    caller: str  # empty: the caller is unknown
    origin: str  # IP address; `pid N` on the unix socket
    status: int  # HTTP status of the response; 0: there was none
    request_id: str
    details: dict[str, str] = {}


class PrincipalView(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The authenticated caller of the API."""

    kind: str  # socket, token or key
    name: str
    roles: tuple[str, ...]
    deployments: tuple[str, ...]  # deployments that the caller may access; empty: all
    previews: tuple[str, ...] = ()  # those that it may deploy and remove despite its role: APP for all, or APP/BRANCH
