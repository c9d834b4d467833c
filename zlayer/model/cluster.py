"""Records that all nodes of a cluster share, the identity of each node, and what a machine receives when it joins."""

from typing import Literal

import msgspec

from zlayer.model.cluster_api import NodeRole as NodeRole
from zlayer.model.editions import Editions
from zlayer.model.ids import NodeId
from zlayer.model.security.sealed import Sealed

MESH_PORT = 51420  # UDP port of the mesh
LINK_PORT = 3670
JOIN_PORT = 3669
IMAGES_PORT = 3671  # reachable only within the mesh
# ports of a server's etcd: for the servers' control processes, and for other members
STORE_PORT, PEER_PORT = 3672, 3673
# All paths that the join listener serves
JOIN_PATH, RETURN_PATH, CA_PATH = "/api/v1/join", "/api/v1/join/return", "/api/v1/ca"
# name in the servers' certificates; service names have two labels before the zone, so none is equal to this one
LINK_NAME = "node-link.zlayer.internal"
API_NAME = "api.zlayer.internal"  # name that clients require in the API's certificate, whatever address they use


class ClusterIdentity(msgspec.Struct, frozen=True, kw_only=True):
    """`cluster/identity`: created with the store. A node never applies the orders of another cluster. It applies those
    of a newer epoch, which starts when a backup is restored, only after an operator confirms it."""

    id: str  # 32 random hex digits
    epoch: int = 1
    created_at: float = 0.0


class SharedSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Settings that any server may change for all nodes."""

    http_port: int = 80
    https_port: int = 443
    trusted_proxies: tuple[str, ...] = ()


SHARED = SharedSettings.__struct_fields__


class ClusterSettings(msgspec.Struct, frozen=True, kw_only=True):
    """`cluster/settings`: settings that are the same on every node. They come from the servers' configuration; workers
    receive them."""

    address_range: str
    service_range: str
    ula_prefix: str
    http_port: int = 80
    https_port: int = 443
    trusted_proxies: tuple[str, ...] = ()
    said: dict[NodeId, SharedSettings] = {}  # each server's own settings, as of its last start or reload


class MeshPeer(msgspec.Struct, frozen=True, kw_only=True):
    """Another node in the mesh. Its addresses are derived from its subnet's number."""

    node: NodeId
    name: str
    slice: int
    public_key: str  # WireGuard key in base64
    endpoints: tuple[str, ...] = ()  # address:port, tried in turn; empty: only that node can open the connection
    # address:port from which a server receives its packets, if it does not announce that address itself; tried last
    heard_at: str = ""


class MeshState(msgspec.Struct, frozen=True, kw_only=True):
    """`network/mesh.json` in the run folder: the mesh configuration that this node last received."""

    link: str
    port: int  # UDP port
    peers: tuple[MeshPeer, ...] = ()
    addresses: tuple[str, ...] = ()  # IPv4 addresses of the other nodes in the mesh
    version: int = 1


class MemberInvitation(msgspec.Struct, frozen=True, kw_only=True):
    """What a joining server needs to start its etcd member."""

    began_with: tuple[str, ...]  # NAME=URL of the existing members
    others: tuple[str, ...]  # address:port of the members' client ports
    authority_pem: str  # the CA that only signs certificates of members
    authority_key_pem: str

    def __repr__(self) -> str:
        return "MemberInvitation()"


class Enrolment(msgspec.Struct, frozen=True, kw_only=True):
    """`identity/enrolment.json`, readable only by root: what a machine received when it joined."""

    cluster: str
    epoch: int
    node: NodeId
    name: str
    slice: int
    servers: tuple[str, ...]  # address:port of the servers' node links, tried in turn
    authority_pem: str  # the cluster's CA
    certificate_pem: str  # certificate of this node, followed by the CA's
    key_pem: str
    settings: ClusterSettings
    version: int = 1
    role: NodeRole = "worker"
    member: MemberInvitation | None = None  # for a joining server; only in the response, never in the file

    def __repr__(self) -> str:
        return f"Enrolment({self.name!r})"


class PendingJoin(msgspec.Struct, frozen=True, kw_only=True):
    """`identity/joining.json`, readable only by root. A machine that repeats its request with the same keys gets the
    same response."""

    token: str  # ID of the join token
    certificate_request_pem: str
    key_pem: str
    sealing_key: bytes
    version: int = 1

    def __repr__(self) -> str:
        return f"PendingJoin({self.token!r})"


class TokenRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`tokens/ID`: an issued join token without its text. A token without this record is invalid."""

    id: str
    made_at: float
    expires_at: float
    by: str = ""  # the user who created the token
    service: str = ""  # deployment/service: the machine may only run replicas of this service
    used_at: float | None = None
    used_by: NodeId | None = None
    used_key: str = ""  # fingerprint of the machine's key, which gets the same response when it repeats the request
    is_server: bool = False  # the machine becomes a server, and gets all secrets of the cluster


class SigningKeyRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`keys/tokens/join`: the key that signs join tokens."""

    key: Sealed
    made_at: float


class NodeKeyRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`keys/node/N`: a worker's sealing key. Servers use it to encrypt secrets in the worker's orders."""

    key: Sealed
    made_at: float
    # fingerprints of the keys of the worker's last two certificates; empty: an earlier release issued them
    certified_keys: tuple[str, ...] = ()


class ReturnRequest(msgspec.Struct, frozen=True, kw_only=True):
    """Asks for a new certificate in place of an expired one, with which a worker cannot connect."""

    former_pem: str
    certificate_request_pem: str  # for the same key


class ServerKeyRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`keys/servers/N`: a copy of the store's sealing keys that only server N can decrypt. A single server has no such
    record."""

    public_key: bytes  # X25519; the private key never leaves the server
    copy: bytes = b""  # the encrypted keys; empty: no server has written the copy yet
    ring: str = ""  # ID of the keyring in `copy`
    taken: str = ""  # ID of the keyring that the server has


class JoinsRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`cluster/joins`: updated whenever a node joins or is removed, so that no two nodes get the same name or
    subnet."""

    last: NodeId


class MemberRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`member/member.json`: this server's etcd member. Without this file, the store is an SQLite file."""

    node: NodeId
    cluster: str
    host: str  # address at which the other servers reach this member
    began_with: tuple[str, ...]  # NAME=URL of all members when this one was created, including itself
    is_first: bool = False
    # whether the member had a vote when members were last listed; always true for the first member
    is_voter: bool = False
    id: str = ""  # etcd's ID of the member, in hexadecimal; never reused
    others: tuple[str, ...] = ()  # last known address:port of the other members' client ports
    store_port: int = STORE_PORT
    peer_port: int = PEER_PORT
    version: int = 1
    is_local: bool = False  # `host` was an address of this machine, not of a gateway


AuthorityPhase = Literal["trust", "sign", "forget"]
AUTHORITY_PHASES: tuple[AuthorityPhase, ...] = ("trust", "sign", "forget")


class AuthorityChange(msgspec.Struct, frozen=True, kw_only=True):
    """`members/authority/own`: the new authority of the etcd members, while it replaces the old one. Deleted
    afterwards."""

    id: str  # fingerprint of the certificate
    certificate_pem: str
    key: Sealed
    begun_at: float
    phase: AuthorityPhase = "trust"  # the phase that every server is to complete now


class AuthorityStep(msgspec.Struct, frozen=True, kw_only=True):
    """`members/steps/N`: the last phase of the change that server N has completed."""

    change: str  # ID of the AuthorityChange
    done: AuthorityPhase


class EtcdTls(msgspec.Struct, frozen=True, kw_only=True):
    """Certificates for connections to the etcd members, in PEM. Each member's certificate contains `name`."""

    authority: bytes
    chain: bytes
    key: bytes
    name: str

    def __repr__(self) -> str:
        return f"EtcdTls({self.name!r})"


class EtcdStoreHeader(msgspec.Struct, frozen=True, kw_only=True):
    """The first record of a store in etcd, which the other records cannot overwrite. An etcd without it contains no
    store."""

    offset: int  # added to etcd's revisions to get those that zlayer uses
    epoch: int = 1
    version: int = 1
    replaced_by: str = ""  # the server on which a backup replaced this state; empty: the state is valid


class JoinRoute(msgspec.Struct, frozen=True, array_like=True):
    """A route of a machine that joins."""

    prefix: str
    link: str
    is_in_main_table: bool


SERVER_PORTS = (JOIN_PORT, LINK_PORT, STORE_PORT, PEER_PORT)
OPEN_SERVER_PORTS = (
    f"open {', '.join(f'{port}/tcp' for port in SERVER_PORTS)} and {MESH_PORT}/udp between the servers, or give them a "
    "private network; then repeat the command"
)


class JoinRequest(msgspec.Struct, frozen=True, kw_only=True):
    """A request to join the cluster, with data about the machine."""

    token: str
    name: str
    certificate_request_pem: str  # certificate request, whose private key never leaves the machine
    sealing_key: bytes  # the machine's sealing key, with which servers encrypt secrets for this node
    mesh_key: str
    mesh_endpoints: tuple[str, ...] = ()
    version: str = ""
    platform: str = ""
    at: float = 0.0  # the machine's clock, in Unix seconds
    labels: dict[str, str] = {}
    service: str = ""  # deployment/service: run only replicas of this service
    is_server: bool = False
    host: str = ""  # address where the other servers reach the new server
    editions: Editions = Editions()  # editions that the machine's version of zlayer knows
    former_pem: str = ""  # certificate of the machine as a former node; the request then uses the same key
    etcd: str = ""  # for a server: version of the installed etcd
    routes: tuple[JoinRoute, ...] = ()  # of other programs, which may take the cluster's addresses
    # for a server: the token's hosts, best first, and whether the machine reaches all ports of a server there
    reached: dict[str, bool] = {}

    def __repr__(self) -> str:
        return f"JoinRequest({self.name!r})"
