"""The records on which a change of variables is decided, and its result. Pure."""

from collections.abc import Collection, Mapping, Sequence
from functools import cached_property

import msgspec

from zlayer.control.secrets.insertions_core import Use, list_uses, recall_insertions
from zlayer.model.deployment import Deployment, Service
from zlayer.model.origins import Origins
from zlayer.model.records import RevisionRecord
from zlayer.model.security.insertions import Insertions, Place
from zlayer.model.security.secrets import SecretRecord, StoredVariable
from zlayer.model.security.variables import VariableOwner


class VariableState(msgspec.Struct, frozen=True, kw_only=True, dict=True):
    """The records that a change of variables depends on."""

    owner: VariableOwner
    specs: Sequence[Deployment]  # the owner's deployments: none, one, or its previews
    production: Deployment | None
    secrets: Mapping[str, SecretRecord]
    origins: Mapping[str, Origins] = {}  # of the current revisions, by the deployment's key
    revisions: Sequence[RevisionRecord] = ()  # all kept ones of `specs`
    can_insert: bool = True  # False: some nodes have release 0.6.0
    shipped: Collection[str] = ()  # the names to which the last sender has given the requested value already

    @property
    def services(self) -> list[Service]:
        """The services of all `specs`."""
        return [service for spec in self.specs for service in spec.services.values()]

    @property
    def is_compose(self) -> bool:
        """Whether a compose project was deployed last."""
        return any(origins.compose_file for origins in self.origins.values())

    @cached_property
    def uses(self) -> dict[str, list[Use]]:
        """The entries of `env` in all `specs`, by inserted name."""
        uses: dict[str, list[Use]] = {}
        for spec in self.specs:
            for name, found in list_uses(spec, self.find_insertions(spec)).items():
                uses.setdefault(name, []).extend(found)
        return uses

    @cached_property
    def former_uses(self) -> dict[str, list[Use]]:
        """Like `uses`, in all kept revisions."""
        uses: dict[str, list[Use]] = {}
        for revision in self.revisions:
            insertions = (revision.origins or Origins()).insertions or Insertions()
            for name, found in list_uses(revision.spec, insertions).items():
                uses.setdefault(name, []).extend(found)
        return uses

    def find_insertions(self, spec: Deployment) -> Insertions:
        """Return where one of `specs` inserts names."""
        recorded = self.origins.get(spec.key, Origins()).insertions
        return recorded or recall_insertions(spec, self.secrets)

    def list_places(self, name: str) -> list[Place]:
        """Return the places outside of `env` where a name is inserted."""
        recorded = (origins.insertions for origins in self.origins.values() if origins.insertions is not None)
        return list(dict.fromkeys(place for insertions in recorded for place in insertions.places.get(name, ())))

    def find_stored(self, name: str) -> StoredVariable | None:
        """Return the variable of `zlayer env set` with this name, if it is set."""
        secret = self.secrets.get(self.owner.name_secret(name))
        variable = secret.variable if secret is not None else None
        return variable if variable is not None and self.owner.owns(variable) and variable.is_set else None


class SecretChoice(msgspec.Struct, frozen=True, kw_only=True):
    """The secret that gets a variable's value."""

    secret: str
    variable: StoredVariable | None = None  # None: the file names the secret
    warning: str = ""
    further: tuple[str, ...] = ()  # secrets that get the same value
    reserve: StoredVariable | None = None  # a stored copy of the value of the name's own secret
    is_confirmed: bool = False  # the secrets have the value from a deploy; it becomes the operator's

    @property
    def is_fixed(self) -> bool:
        """See `Reach.is_fixed`."""
        return self.reserve is not None and self.reserve.reach is not None and self.reserve.reach.is_fixed
