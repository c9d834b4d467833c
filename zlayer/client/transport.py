"""How requests reach an API: through its unix socket, or by TLS to a server with a certificate of the cluster's CA."""

import os
import socket
from collections.abc import Callable, Generator, Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Protocol, runtime_checkable
from urllib.parse import urlsplit

from zlayer.client.distribution import is_node_installed
from zlayer.client.happy_eyeballs import connect_to_any
from zlayer.errors import ConfigError, UnreachableError, UntrustedError, ZlayerError

if TYPE_CHECKING:
    import ssl  # imported here: slow, and only TLS connections need it

# Copies of values in zlayer.config and zlayer.model.cluster, whose import would slow down every command.
API_PORT = 3669
API_NAME = "api.zlayer.internal"
CONNECT_TIMEOUT_S = 10.0
_OPEN_PORT = (
    "on the node: `api_listen: ADDRESS` in /etc/zlayer/config.yaml, and a firewall that lets this machine through"
)
UNIT = Path("/etc/systemd/system/zlayer.service")
_CLOCK_ERRORS = (9, 10)  # X509_V_ERR_CERT_NOT_YET_VALID, X509_V_ERR_CERT_HAS_EXPIRED


class Transport(Protocol):
    """A way to one node's API."""

    where: str  # the API's address, for messages
    host: str  # the Host header
    is_remote: bool  # another machine: connections are slow to open, so they are kept for the next request

    def open(self, timeout_s: float | None) -> socket.socket:
        """Return a new connection. Raises OSError, ZlayerError."""

    def headers(self) -> dict[str, str]:
        """Return the headers that identify the caller."""

    def advice(self) -> str:
        """Return what a user can do when the API does not answer."""

    def close(self) -> None:
        """Release what all connections share. May be called twice."""


@runtime_checkable
class EarlySender(Protocol):
    """A transport that saves a round trip if it gets the first requests before it connects."""

    def open_with(self, requests: bytes, timeout_s: float | None) -> socket.socket:
        """Return a new connection on which the requests were sent. They may arrive twice. Raises like `open`."""


class UnixTransport:
    """The unix socket of a node on this machine."""

    host = "localhost"
    is_remote = False

    def __init__(self, path: str) -> None:
        self.where = path

    def open(self, timeout_s: float | None) -> socket.socket:
        """Connect to the socket."""
        sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            sock.settimeout(timeout_s)
            sock.connect(self.where)
        except BaseException:
            sock.close()
            raise
        return sock

    def headers(self) -> dict[str, str]:
        """Name the user behind sudo, for the access log."""
        return user_header(os.environ.get("SUDO_USER", ""))

    def advice(self) -> str:
        """Name the socket of another instance on this machine if there is one, such as that of `make run`."""
        if not is_node_installed():
            return "zlayer machine add root@HOST (for a new server), or zlayer ctx add NAME ssh://root@HOST"
        others = [str(path) for path in sorted(Path("/run").glob("*/zlayer.sock")) if str(path) != self.where]
        start = "systemctl start zlayer" if UNIT.exists() else "zlayer serve"
        if others:
            return f"export ZLAYER_SOCKET={others[0]} (another node's socket), or {start}"
        return f"{start}, or name its socket by --socket or ZLAYER_SOCKET; a node elsewhere: zlayer ctx add"

    def close(self) -> None:
        """Do nothing: there are no resources that several connections share."""


class TlsTransport:
    """The TCP port of a remote node. The server must have a certificate of the cluster's CA; its address is not
    checked."""

    host = API_NAME
    is_remote = True

    def __init__(self, hosts: Sequence[tuple[str, int]], authority_pem: str, token: str) -> None:
        self.where = ", ".join(api_url(*host) for host in hosts)
        self._hosts = hosts
        self._authority_pem = authority_pem
        self._token = token
        self._context: ssl.SSLContext | None = None
        self._last_host: tuple[str, int] | None = None
        self.on_new_authority: Callable[[str], None] | None = None  # gets the CA that has replaced `authority_pem`

    def open(self, timeout_s: float | None) -> socket.socket:
        """Connect to the first address where a server of the cluster answers. Later calls prefer the same server: only
        that one knows the sessions that this command started."""
        if self._context is None:
            self._context = _trust_only(self._authority_pem)
        if self._last_host is not None:
            with suppress(UnreachableError, UntrustedError):
                return open_tls([self._last_host], self._context, timeout_s)
        channel = open_tls(self._hosts, self._context, timeout_s)
        self._last_host = channel.getpeername()[:2]
        if self.on_new_authority is not None and (successor_pem := _find_successor(channel)):
            self.on_new_authority(successor_pem)
        return channel

    def headers(self) -> dict[str, str]:
        """Return the token."""
        return {"Authorization": f"Bearer {self._token}"} if self._token else {}

    def advice(self) -> str:
        """Explain how to open the API's port, which is closed by default."""
        return _OPEN_PORT

    def close(self) -> None:
        """Do nothing: there are no resources that several connections share."""


def open_tls(hosts: Sequence[tuple[str, int]], context: "ssl.SSLContext", timeout_s: float | None) -> socket.socket:
    """Connect to the first of `hosts` whose certificate `context` accepts. Raises UnreachableError, UntrustedError."""
    problems: list[ZlayerError] = []
    with closing(tls_connections(hosts, context, timeout_s, problems)) as connections:
        for connection in connections:
            return connection
    raise most_serious(problems, hosts)


def tls_connections(
    hosts: Sequence[tuple[str, int]],
    context: "ssl.SSLContext",
    timeout_s: float | None,
    problems: list[ZlayerError],
) -> Generator[socket.socket, None, None]:
    """Yield a connection to each of `hosts` whose certificate `context` accepts, the fastest first. The caller closes
    them. Adds an error to `problems` for each other host."""
    import ssl

    limit_s = CONNECT_TIMEOUT_S if timeout_s is None else min(timeout_s, CONNECT_TIMEOUT_S)
    failures: list[str] = []
    with closing(connect_to_any(hosts, limit_s, failures)) as tcp_connections:
        for tcp_connection in tcp_connections:
            peer = " port ".join(map(str, tcp_connection.getpeername()[:2]))
            tcp_connection.settimeout(limit_s)
            try:
                connection = context.wrap_socket(tcp_connection, server_hostname=API_NAME)
            except ssl.SSLCertVerificationError as exc:  # in this network the address may belong to another machine
                tcp_connection.close()
                problems.append(_certificate_error(peer, exc))
            except OSError as exc:
                tcp_connection.close()
                failures.append(f"{peer}: {getattr(exc, 'reason', None) or exc.strerror or exc}")
            else:
                connection.settimeout(timeout_s)
                yield connection
    problems += [UnreachableError("", why=failure) for failure in failures]


def most_serious(problems: Sequence[ZlayerError], hosts: Sequence[tuple[str, int]]) -> ZlayerError:
    """Return the error to raise when no host can be used: an untrusted certificate before missing answers."""
    for problem in problems:
        if isinstance(problem, UntrustedError):
            return problem
    return UnreachableError(
        "the node does not answer",
        where=", ".join(api_url(*host) for host in hosts),
        why="; ".join(problem.why for problem in problems),
        fix=_OPEN_PORT,
    )


def _certificate_error(peer: str, exc: "ssl.SSLCertVerificationError") -> ZlayerError:
    if exc.verify_code in _CLOCK_ERRORS:
        return UntrustedError(
            "the clock of this machine or of the node is wrong",
            where=peer,
            why=f"the node's certificate is not valid now: {exc.verify_message}",
            fix="set the clock that is wrong",
        )
    return UntrustedError(
        "another server answers where the node should",
        where=peer,
        why=f"the cluster's CA did not issue its certificate: {exc.verify_message}",
        fix="check the address; if the node was installed again: zlayer ctx invite there, and type here what it prints",
    )


def _find_successor(channel: socket.socket) -> str:
    """Return the cluster's CA in PEM if it has replaced the trusted one, else an empty string.

    The verified chain then has a bridge certificate between the server's and the trusted CA's, and the chain that the
    server sent ends with the new CA (zlayer/security/keys/ca.py).
    """
    tls = getattr(channel, "_sslobj")  # noqa: B009  # SSLSocket has these two methods only from Python 3.13 on
    return str(tls.get_unverified_chain()[-1].public_bytes()) if len(tls.get_verified_chain()) > 2 else ""


def _trust_only(authority_pem: str) -> "ssl.SSLContext":
    import ssl

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # trusts no CA yet, unlike ssl.create_default_context()
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    try:
        context.load_verify_locations(cadata=authority_pem)
    except (ssl.SSLError, ValueError) as exc:
        raise ConfigError(
            "the cluster's CA cannot be read",
            why=getattr(exc, "reason", None) or str(exc),
            fix="the certificate in PEM, as `zlayer certificate ca` prints it on the node",
        ) from exc
    return context


def user_header(user: str) -> dict[str, str]:
    """Return the header that names the person behind root; none for a name that a header cannot contain."""
    return {"Zlayer-User": user} if user and user.isascii() and user.isprintable() else {}


def api_url(host: str, port: int) -> str:
    """Return `https://HOST:PORT`."""
    return f"https://[{host}]:{port}" if ":" in host else f"https://{host}:{port}"


def parse_api_url(url: str) -> tuple[str, int]:
    """Return address and port of `[https://]ADDRESS[:PORT]`. Raises ConfigError."""
    text = url.strip()
    try:
        parts = urlsplit(text if "://" in text else f"https://{text}")
        host, port = parts.hostname or "", parts.port or API_PORT
    except ValueError as exc:
        raise _invalid_url(url, str(exc)) from exc
    if parts.scheme != "https":
        raise _invalid_url(url, f"the API does not support {parts.scheme}")
    if not host or parts.username or parts.path.strip("/") or parts.query or parts.fragment:
        raise _invalid_url(url, "it may have an address and a port only")
    return host, port


def _invalid_url(url: str, why: str) -> ConfigError:
    return ConfigError(f"{url!r} is not the address of an API", why=why, fix=f"https://ADDRESS:{API_PORT}")
