"""Identity of a request's caller, for logs and for the ownership of sessions."""

import re
from typing import Any

import msgspec
from litestar import Request

from zlayer.model.origins import short_hash
from zlayer.security.access import PRINCIPAL, Principal

PEER = "zlayer.peer"  # keys in the ASGI scope
UNTIL_REFUSED = "zlayer.until_refused"  # waits until the caller's token is no longer valid: `TokenVerifier.watch`
WRITTEN = "zlayer.written"  # a route's description of its write, which the middleware logs with the result

_USER = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.@-]{0,63}")


class Peer(msgspec.Struct, frozen=True):
    """Process at the other end of the unix socket, from SO_PEERCRED (unix(7))."""

    pid: int
    uid: int
    gid: int


def log_write(request: Request[Any, Any, Any], action: str, deployment: str, **fields: object) -> None:
    """Describe what the request writes. It is logged with caller and status when the response starts."""
    scope: dict[str, Any] = request.scope  # type: ignore[assignment]  # our own keys
    scope.setdefault(WRITTEN, {}).update(action=action, deployment=deployment, **fields)


def principal_of(request: Request[Any, Any, Any]) -> Principal | None:
    """Return the caller; None if it is anonymous."""
    principal = request.scope.get(PRINCIPAL)
    return principal if isinstance(principal, Principal) else None


def caller_key(request: Request[Any, Any, Any]) -> str:
    """Return a string that identifies the caller: the user on the unix socket, else the token or API key."""
    principal = request.scope.get(PRINCIPAL)
    return f"{principal.kind}/{principal.id or principal.name}" if isinstance(principal, Principal) else ""


def caller_hash(request: Request[Any, Any, Any]) -> str:
    """Return `OriginsView.caller`, which is the same for all logins of a key, a CI rule or a person."""
    principal = request.scope.get(PRINCIPAL)
    if not isinstance(principal, Principal) or principal.kind == "socket":
        return ""
    basis = principal.basis  # the name distinguishes the tokens that one key has created for others
    return short_hash(basis.key or basis.trust or basis.person or principal.id, principal.name)


def caller_name(request: Request[Any, Any, Any]) -> str:
    """Return the caller's name, or an empty string.

    For a caller who used sudo, this is `USER as root`; the command line sends USER.
    """
    principal = request.scope.get(PRINCIPAL)
    if not isinstance(principal, Principal):
        return ""
    sudo_user = request.headers.get("zlayer-user", "")
    is_sudo = principal.kind == "socket" and _USER.fullmatch(sudo_user) and sudo_user != principal.name
    return f"{sudo_user} as {principal.name}" if is_sudo else principal.name
