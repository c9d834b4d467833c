"""Variables that the server keeps for a deployment, beside its file: `zlayer env`.

The value of each is a secret, whose record says which variable it is. Admission adds the variables to each revision.
"""

import re
from typing import Literal, TypeAlias

import msgspec

from zlayer.model.deployment import PRODUCTION, Deployment, environment_deployment
from zlayer.model.previews import PREVIEW
from zlayer.model.security.secrets import StoredVariable, generated_prefix

VARIABLE_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]{0,99}", re.ASCII)

# stored: by `zlayer env set`. The others are in the file: as a text, as `$S:`, or as `$E:`.
VariableSource: TypeAlias = Literal["stored", "file", "secret", "node"]


class VariableOwner(msgspec.Struct, frozen=True):
    """An app's production, one of its environments, or all its previews."""

    base: str  # the name of production's deployment, in lower case
    environment: str = ""  # empty: production

    @classmethod
    def of(cls, spec: Deployment) -> "VariableOwner":
        """Return the owner of the variables that a deployment gets."""
        return cls.named(spec.base or spec.name, PREVIEW if spec.branch else spec.environment)

    @classmethod
    def named(cls, base: str, environment: str) -> "VariableOwner":
        """Return the owner that a user has named."""
        return cls(base.lower(), "" if environment == PRODUCTION else environment.lower())

    @property
    def grantee(self) -> str:
        """`Deployment.grantee` of its deployments."""
        return environment_deployment(self.base, self.environment)

    @property
    def words(self) -> str:
        """How `zlayer env` is told about it."""
        return f"{self.base} --env {self.environment}" if self.environment else self.base

    def owns(self, variable: StoredVariable | None) -> bool:
        """Return whether the variable is one of its own. Its `grantee` may also be the name of an unrelated app."""
        return variable is not None and (variable.base, variable.environment) == (self.base, self.environment)

    def name_secret(self, variable: str) -> str:
        """Return the name of the secret with a variable's value."""
        return f"{generated_prefix(self.grantee)}env/{variable}"


class VariablesRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """Changes of stored variables, which make one revision."""

    environment: str = ""  # `preview`: all previews
    is_declared: bool = False  # the sender's file has that environment, so it need not be deployed yet
    values: dict[str, str] = {}
    is_typed: bool = False  # `values` come from a form: a value of one line loses the line break at its end
    dotenv: str = ""  # the text of a `.env` file. Its values for a laptop are skipped, such as DEBUG
    remove: tuple[str, ...] = ()
    services: tuple[str, ...] = ()  # only these get the values. Empty: as before, else those with built images

    def __repr__(self) -> str:
        return "VariablesRequest(…)"  # never in a log


class VariablesRevision(msgspec.Struct, frozen=True, kw_only=True):
    """A revision that changed variables have made."""

    deployment: str
    revision: int
    services: tuple[str, ...]  # whose variables differ, with jobs and crons
    paused: tuple[str, ...] = ()  # the services whose rollout is paused, and stays so


class VariablesResult(msgspec.Struct, frozen=True, kw_only=True):
    """What a `VariablesRequest` has changed."""

    changed: tuple[str, ...]  # names; the others had these values, or were skipped
    revisions: tuple[VariablesRevision, ...] = ()  # none if no running service gets the variables
    warnings: tuple[str, ...] = ()
    versions: dict[str, int] = {}  # of the secrets with the new values, by name
    unchanged: tuple[str, ...] = ()  # skipped keys and passwords of `dotenv` that differ from the running ones


class VariableView(msgspec.Struct, frozen=True, kw_only=True):
    """A variable with the services that get it from one source."""

    name: str
    source: VariableSource
    services: tuple[str, ...]  # empty: no running service gets this stored variable
    value: str = ""  # as the file has it, without passwords; never a stored one
    secret: str = ""  # the secret with its value
    inserted: tuple[str, ...] = ()  # the stored variables whose values are inside this one
