"""Secrets of services, which `$S:NAME` in `env` and `secret: NAME` in `files` refer to.

Credentials for registries are separate: see registry_secrets.py. Only fields of type `Sealed` and the value in a
request are secret.
"""

import msgspec

from zlayer.errors import ConflictError
from zlayer.model.security.insertions import Reach
from zlayer.model.security.sealed import Sealed

EVERYONE = "*"  # in `may_use`: all deployments
MAX_SECRET_BYTES = 100 << 10  # a variable may take 128 KiB with its name (execve(2)), a record of the store 256 KiB


def generated_prefix(deployment: str) -> str:
    """Return the start of the names of a deployment's generated secrets: `shop/`. No two deployments have the same."""
    prefix = f"{deployment.lower()}/"
    # Names of secrets start with a letter, and those of deployments have no underscore
    return f"app_{prefix}" if prefix[0].isdigit() else prefix


def describe_preview_readers(secret: str) -> str:
    """Return what a grant to previews exposes. Each advice that leads to such a grant has this text."""
    return f"everyone who may push a branch or has a key for previews can read {secret}"


def without_line_end(text: str) -> str:
    """Return a typed or pasted value of one line without the line breaks and blank lines at its end, which are no part
    of a key. A value with several lines, such as a key in PEM, stays as it is."""
    end = len(text.rstrip())
    line = text[:end] + text[end:].partition("\n")[0].rstrip("\r")
    return text if "\n" in line else line


class StoredVariable(msgspec.Struct, frozen=True, kw_only=True):
    """The variable of `zlayer env set` whose value a secret is."""

    base: str  # see `VariableOwner`
    environment: str
    name: str
    services: tuple[str, ...] = ()  # empty: those whose images `ship` has built
    is_set: bool = True  # False: it was removed, and the value stays for rollbacks
    reach: Reach | None = None  # None: no compose file inserted the name when it was set
    former: tuple[str, ...] = ()  # hashes of the senders' values that it has replaced, which no deploy brings back


class SecretRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`secrets/names/NAME`: the current version of a secret, and which deployments may use it."""

    name: str
    version: int  # which new deploys use: the newest one, unless its rollout was undone
    may_use: tuple[str, ...] = ()  # names of deployments in lower case, or EVERYONE
    is_text: bool = True  # False: the value is binary and cannot be an environment variable
    made_at: float  # Unix seconds
    changed_at: float  # when `version` was created
    # newest version that was rolled out to all services; those that were rolled back later use an older one
    rolled: int = 0
    deployed: tuple[int, ...] = ()  # the last versions that came with a deploy, and not by `zlayer secret set`
    variable: StoredVariable | None = None

    @property
    def is_rotated(self) -> bool:
        """Whether an operator has replaced the value that a deploy gave."""
        return bool(self.deployed) and self.version not in self.deployed

    def lets(self, deployment: str) -> bool:
        """Whether a deployment may use the secret. `deployment` is its name in lower case."""
        return EVERYONE in self.may_use or deployment in self.may_use

    def lets_use(self, deployment: str, grantee: str) -> bool:
        """Like `lets`, also for a preview, whose `Deployment.grantee` is not its key. A preview has only the secrets of
        all previews, and its generated ones."""
        if grantee == deployment:
            return self.lets(deployment)
        is_own = self.name.startswith(generated_prefix(deployment)) and deployment in self.may_use
        return is_own or grantee in self.may_use


class SecretValue(msgspec.Struct, frozen=True, kw_only=True):
    """`secrets/values/NAME/N`: one version of a secret. `value` is sealed for this record."""

    name: str
    version: int
    value: Sealed
    made_at: float


class SealedSecret(msgspec.Struct, frozen=True, kw_only=True):
    """One version of a secret as sent to a node. The node decrypts it only to start a container."""

    name: str
    version: int
    value: Sealed
    place: str  # store key and field that the value is bound to


class SecretRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Changes to a secret. Without `text` and `data`, its value stays unchanged."""

    text: str | None = None
    data: bytes | None = None  # Base64, for binary values
    grant: tuple[str, ...] = ()  # deployments that may use the secret from now on; `*`: all
    revoke: tuple[str, ...] = ()

    def __repr__(self) -> str:
        return "SecretRequest(…)"  # never in a log


class SecretView(msgspec.Struct, frozen=True, kw_only=True):
    """A secret without its value."""

    name: str
    version: int
    may_use: tuple[str, ...]
    used_by: tuple[str, ...]  # DEPLOYMENT/SERVICE
    made_at: float  # Unix seconds
    changed_at: float
    is_lost: bool = False  # the sealing key of this secret is lost, so it needs a new value
    is_changed: bool = False  # this request created a new version
    locked_out: tuple[str, ...] = ()  # DEPLOYMENT/SERVICE of previews' databases that keep the former value
    interrupted: tuple[str, ...] = ()  # the same of databases that may refuse connections while this change rolls out
    warnings: tuple[str, ...] = ()  # about data outside of volumes that this change deletes


def refuse_shared_secret(secret: SecretView, deployment: str) -> ConflictError:
    """Return the error for a secret that is not granted to `deployment` alone."""
    name, others = secret.name, [user for user in secret.may_use if user.lower() != deployment.lower()]
    what = f"there is a secret {name} already, which is not only for {deployment}"
    if len(others) == len(secret.may_use):
        return ConflictError(
            what,
            why="ship would store a password of the compose file under this name",
            fix=f"if nothing needs it: zlayer secret rm {name}; or, for a new project, write another `deployment` in "
            "zlayer.yaml, or without that file another `name:` in the compose file",
        )
    grantees = (" ".join(user for user in others if user != EVERYONE), "--all" * (EVERYONE in others))
    fix = "; ".join(f"zlayer secret grant {name} {one} --revoke" for one in grantees if one)
    if any(not user.lower().startswith(f"{deployment.lower()}/") for user in secret.used_by):
        fix += "  # after you have removed the secret from their services, or their previews by `zlayer down`"
    readers = ", ".join("all deployments" if user == EVERYONE else user for user in others)
    return ConflictError(what, why=f"{readers} could read the password that ship stores under this name", fix=fix)
