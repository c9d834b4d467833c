"""The HTTPS calls by which a machine joins a cluster, or returns to it. When it joins, the only proof of the server's
identity is the CA fingerprint in the join token."""

import contextlib
import http.client
import socket
import ssl
import time
from collections.abc import Sequence

import msgspec

from zlayer.base.ca_bundles import split_certificates
from zlayer.errors import JoinRefusedError, UnreachableError, ZlayerError
from zlayer.model.api import Problem
from zlayer.model.cluster import CA_PATH, JOIN_PATH, LINK_NAME, RETURN_PATH, Enrolment, JoinRequest, ReturnRequest
from zlayer.security.keys import JoinToken, fingerprint_of

CONNECT_S = 5.0
ANSWER_S = 30.0
MAX_ANSWER_BYTES = 1 << 20
_WRONG_TIME = (9, 10)  # X509_V_ERR_CERT_NOT_YET_VALID, X509_V_ERR_CERT_HAS_EXPIRED


def ask_to_join(token: JoinToken, request: JoinRequest) -> Enrolment:
    """Try the token's servers in turn. Blocks. Raises JoinRefusedError, or UnreachableError when none answers."""
    reasons = []
    for server in token.servers:
        try:
            return _ask(server, token, request)
        except ssl.SSLCertVerificationError as exc:
            if exc.verify_code in _WRONG_TIME:
                raise JoinRefusedError(
                    "the clock of this machine is wrong",
                    why=f"by this clock, the certificate of {server} is not valid now",
                    fix="set the clock, and keep it synchronized: timedatectl set-ntp true",
                ) from exc
            reasons.append(f"{server}: {exc.verify_message}")
        except (OSError, http.client.HTTPException, ValueError, UnreachableError) as exc:  # timeouts are OSErrors, too
            reasons.append(f"{server}: {getattr(exc, 'strerror', None) or str(exc) or type(exc).__name__}")
    raise UnreachableError(
        "no server of the cluster answers",
        why="; ".join(reasons) or "the token names none",
        fix="open its port 3669/tcp for this machine, or start its `zlayer serve` with --advertise ADDRESS and make "
        "another token",
    )


def ask_to_return(servers: Sequence[str], authority_pem: str, request: ReturnRequest) -> str:
    """Return a new certificate from one of the servers. Blocks. Raises JoinRefusedError, UnreachableError."""
    reasons, trusted = [], ssl.create_default_context(cadata=authority_pem)
    for server in servers:
        try:
            return _call(server, trusted, "POST", RETURN_PATH, msgspec.json.encode(request)).decode()
        except (OSError, http.client.HTTPException, ValueError, UnreachableError) as exc:
            reasons.append(f"{server}: {getattr(exc, 'strerror', None) or str(exc) or type(exc).__name__}")
    raise UnreachableError(
        "no server renews the node's expired certificate",
        why="; ".join(reasons),
        fix="open port 3669/tcp of a server for this machine, or join again",
    )


def _ask(server: str, token: JoinToken, request: JoinRequest) -> Enrolment:
    unverified_tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    unverified_tls.check_hostname = False
    unverified_tls.verify_mode = ssl.CERT_NONE  # nothing is sent before the CA's fingerprint matches the token
    certificates = split_certificates(_call(server, unverified_tls, "GET", CA_PATH, None).decode())
    authority_pem = next(
        (certificate for certificate in certificates if fingerprint_of(certificate) == token.ca_fingerprint), None
    )
    if authority_pem is None:
        raise JoinRefusedError(
            "another cluster answers where the join token points",
            where=server,
            why="its CA has another fingerprint than the token",
            fix="create a new token on a server of the intended cluster: `zlayer token create`",
        )
    trusted = ssl.create_default_context(cadata=authority_pem)
    request = msgspec.structs.replace(request, at=time.time())  # a wait for other servers is no error of the clock
    answer = _call(server, trusted, "POST", JOIN_PATH, msgspec.json.encode(request))
    return msgspec.json.decode(answer, type=Enrolment)


def _call(server: str, context: ssl.SSLContext, method: str, path: str, body: bytes | None) -> bytes:
    host, _, port = server.rpartition(":")
    with contextlib.ExitStack() as opened:
        plain = opened.enter_context(socket.create_connection((host.strip("[]"), int(port)), CONNECT_S))
        channel = opened.enter_context(context.wrap_socket(plain, server_hostname=LINK_NAME))
        channel.settimeout(ANSWER_S)
        connection = http.client.HTTPConnection(LINK_NAME, timeout=ANSWER_S)
        connection.sock = channel
        connection.request(method, path, body, {"Content-Type": "application/json"} if body else {})
        response = connection.getresponse()
        answer = response.read(MAX_ANSWER_BYTES)
    if response.status >= http.HTTPStatus.BAD_REQUEST:
        raise _refusal(server, response.status, answer)
    return answer


def _refusal(server: str, status: int, answer: bytes) -> ZlayerError:
    try:
        problem = msgspec.json.decode(answer, type=Problem)
    except msgspec.MsgspecError:
        return UnreachableError(f"{server} answers {status}", why="it is not a join listener of zlayer")
    kind = JoinRefusedError if status < http.HTTPStatus.INTERNAL_SERVER_ERROR else UnreachableError
    return kind(problem.message, where=problem.where or server, fix=problem.fix)
