"""Bodies of the API about what a deploy would change, and what each revision changed."""

from typing import Annotated, Literal, TypeAlias

import msgspec

from zlayer.model.storage.data_files import FilesAtRisk

ChangeKind: TypeAlias = Literal["add", "change", "remove"]
# `superseded`: `zlayer secret set` or `rotate` has replaced this value, so the deploy does not store it
SecretChange: TypeAlias = Literal["new", "changed", "superseded"]


class FieldChange(msgspec.Struct, frozen=True, kw_only=True):
    """A changed field of a deployment file, with its path in the file: `services.web.image.name`. Secrets are left
    out."""

    field: str
    kind: ChangeKind
    before: str = ""
    after: str = ""


class ReplicaChange(msgspec.Struct, frozen=True, kw_only=True):
    """A replica that is added, removed or replaced."""

    name: str  # deployment.service.replica
    kind: ChangeKind
    why: str = ""


class Loss(msgspec.Struct, frozen=True, kw_only=True):
    """Something that a deploy or an undo loses, risks or exposes, such as a removed service, an empty database in the
    place of one with data, or a public database. `what` is a description for users."""

    kind: Literal["service", "volume"]  # what `name` is; clients of earlier releases know no other values
    name: str
    what: str
    fix: str = ""  # how to avoid it
    # The field of the request without which the server refuses it; empty: none. `accepts_losses` confirms both kinds.
    confirmed_by: Literal["", "upgrades_data", "accepts_losses"] = ""

    @property
    def line(self) -> str:
        """The description with its fix."""
        return f"{self.what}; {self.fix}" if self.fix else self.what


class PlanView(msgspec.Struct, frozen=True, kw_only=True):
    """What deploying a file would change now."""

    deployment: str
    revision: int  # the current revision; 0: the deployment is new
    next_revision: int  # the revision after the deploy
    is_changed: bool  # False: the deploy would change nothing
    fields: tuple[FieldChange, ...] = ()
    replicas: tuple[ReplicaChange, ...] = ()
    losses: tuple[Loss, ...] = ()
    notes: tuple[str, ...] = ()  # descriptions of further changes
    warnings: tuple[str, ...] = ()
    restores: int | None = None  # of an undo: the revision whose spec would be deployed
    waits_for: tuple[str, ...] = ()  # of a new preview: the seeds that its deploy would have to make first
    unsent: tuple[str, ...] = ()  # images of `source` mounts that the caller has to send before the deploy
    secrets: dict[str, SecretChange] = {}  # those of the request whose value is not the stored one
    # Data outside of volumes that is deleted. Each entry is also in `losses` if it is refused, else in `warnings`
    files: tuple[FilesAtRisk, ...] = ()


class RevisionView(msgspec.Struct, frozen=True, kw_only=True):
    """A stored revision of a deployment."""

    revision: int
    created_at: float
    by: str = ""  # the user who requested the revision; empty: unknown
    why: str = ""
    note: str = ""  # the caller's note about the deploy, such as a git commit
    is_current: bool = False
    is_good: bool = False  # all services of the revision were running, so a roll-back may return to it
    failing_services: tuple[str, ...] = ()  # they ran, but answered with an error; an undo without `to` skips it
    fields: tuple[FieldChange, ...] = ()  # changes since the previous stored revision; for the first one, all fields
    restores: int | None = None  # the revision whose spec a roll-back or undo has brought back
    lost_images: tuple[str, ...] = ()  # services whose uploaded image no server has any more; an undo is refused
    backups: dict[str, str] = {}  # by service: the ID of the backup that was made before this revision


class ServiceVariables(msgspec.Struct, frozen=True, kw_only=True):
    """The environment variables and secrets of a service, without passwords."""

    env: dict[str, str] = {}  # as in the file; `…` replaces what looks like a password
    secrets: dict[str, int] = {}  # the version in use, by name


class UndoRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The revision to return to. 0: the last good one with another spec."""

    to: Annotated[int, msgspec.Meta(ge=0)] = 0


class RolloutRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The service whose rollout is meant. Empty: all services of the deployment to which the operation applies."""

    service: str = ""
