"""Callers of the API and their roles. Pure."""

from collections.abc import Iterable
from typing import Literal, get_args

import msgspec

from zlayer.errors import InvalidError
from zlayer.model.security.access import Role, TokenBasis

ROLES: tuple[Role, ...] = get_args(Role)  # each role includes the following ones
EVERYBODY = "anybody"  # role of a route that needs no login
PRINCIPAL = "zlayer.security.access.PRINCIPAL"  # key in the ASGI scope; its value is None for an anonymous caller

MAX_NAME_CHARS = 128


class Principal(msgspec.Struct, frozen=True):
    """An authenticated caller. The name is for people and logs; permissions do not depend on it."""

    kind: Literal["socket", "token", "key"]
    name: str
    roles: tuple[str, ...] = ()
    deployments: tuple[str, ...] = ()  # in lower case; empty: all
    id: str = ""  # id of the token or API key
    is_person: bool = False  # has signed in with an identity provider
    previews: tuple[str, ...] = ()  # those that it may deploy and remove despite its role: APP for all, or APP/BRANCH
    basis: TokenBasis = TokenBasis()

    def may(self, role: str) -> bool:
        """Return whether one of the roles includes `role`."""
        return role in ROLES and any(own_role in ROLES[: ROLES.index(role) + 1] for own_role in self.roles)

    def sees(self, deployment: str) -> bool:
        """Return whether the caller may access this deployment."""
        return not self.deployments or deployment.lower() in self.deployments


def normalize_deployments(deployments: Iterable[str]) -> tuple[str, ...]:
    """Return names of deployments in the form in which they are compared: lower case, sorted, unique."""
    return tuple(sorted({name.lower() for name in deployments}))


def check_deployments(names: tuple[str, ...]) -> tuple[str, ...]:
    """Return the names to which a token is limited, normalized. Raises InvalidError."""
    if len(names) > 100 or not all(is_valid_name(name) and "." not in name for name in names):
        raise InvalidError("these are not names of deployments", fix="give up to 100 names, as `zlayer get` shows them")
    return normalize_deployments(names)


def is_valid_name(text: str) -> bool:
    """Return whether the text can be a caller's name: one printable line."""
    return 0 < len(text) <= MAX_NAME_CHARS and text.isprintable() and text == text.strip()
