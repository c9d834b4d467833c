"""The one list of what a deploy or an undo loses or exposes, and the refusal of what the request does not confirm.

Plans, deploys and undos all use `find_losses`. For another kind of loss, add a function to `_FINDERS`.
"""

from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence

import msgspec

from zlayer.api.deps import ServerDeps
from zlayer.base.redact import hide_passwords
from zlayer.data import describe_upgrade, find_undo_losses
from zlayer.errors import ConflictError, LossNotConfirmedError, UpgradeNotConfirmedError
from zlayer.model.deployment import Deployment
from zlayer.model.plan import Loss
from zlayer.model.records import DeploymentRecord


class Transition(msgspec.Struct, frozen=True, kw_only=True):
    """A request to replace the spec of a deployment."""

    before: DeploymentRecord | None  # None: it is not deployed
    after: Deployment
    unbuilt: Collection[str] = ()  # services whose images do not exist yet: `ship` asks for a plan before it builds
    is_undo: bool = False


class Conversion(Loss, frozen=True, kw_only=True):
    """An upgrade in which a database converts a copy of its files. Nothing is lost, so it needs no confirmation."""


async def find_losses(
    deps: ServerDeps, after: Deployment, *, unbuilt: Collection[str] = (), is_undo: bool = False
) -> tuple[Loss, ...]:
    """Return what making `after` the spec of its deployment loses or exposes. Changes nothing. Raises ConflictError
    for what no confirmation makes possible."""
    transition = Transition(before=deps.admission.find_record(after.key), after=after, unbuilt=unbuilt, is_undo=is_undo)
    return tuple([loss for find in _FINDERS for loss in await find(deps, transition)])


async def check_restart(deps: ServerDeps, spec: Deployment, names: Collection[str], digests: Mapping[str, str]) -> None:
    """Raise ConflictError if one of these services is a database that would restart without its rows."""
    replace, folders = msgspec.structs.replace, deps.data.folder_losses
    services = {
        name: replace(
            one, restarts=one.restarts + 1, image=replace(one.image, digest=digests.get(name) or one.image.digest)
        )
        for name, one in spec.services.items()
        if name in names
    }
    if folders is not None and (losses := await folders.find(spec, replace(spec, services=services))):
        raise ConflictError(losses[0].what, fix=f"{losses[0].fix}; then deploy the file")


def require_confirmation(losses: Sequence[Loss], *, accepts_losses: bool, upgrades_data: bool, is_undo: bool) -> None:
    """Raise LossNotConfirmedError or UpgradeNotConfirmedError unless the request confirms all `losses` that need it."""
    confirmed = ("", "upgrades_data") if upgrades_data else ("",)
    missing = [loss for loss in losses if loss.confirmed_by not in confirmed and not accepts_losses]
    if not missing:
        return
    are_upgrades = all(is_upgrade(loss) for loss in missing)
    field = "accepts_losses" if not are_upgrades else "restores_data" if is_undo else "upgrades_data"
    command, in_api = ("rollout undo", f"?{field}=true") if is_undo else ("deploy", f'"{field}": true')
    confirmation = f"to confirm it: zlayer {command} --yes, with a client of this release; in the API: {in_api}"
    error = UpgradeNotConfirmedError if are_upgrades else LossNotConfirmedError
    fixes = [loss.fix for loss in missing if loss.fix]
    refusal = error(". ".join(loss.what for loss in missing), fix="; ".join((*fixes, confirmation)))
    refusal.alternatives = tuple(map(hide_passwords, fixes))
    raise refusal


def needs_upgrade(losses: Sequence[Loss]) -> bool:
    """Return whether the data of a service has to change its version before the revision is stored."""
    return any(is_upgrade(loss) for loss in losses)


def is_upgrade(loss: Loss) -> bool:
    """Return whether the entry describes a change of the data's version."""
    return loss.confirmed_by == "upgrades_data" or isinstance(loss, Conversion)


def with_strict_upgrades(losses: Sequence[Loss]) -> tuple[Loss, ...]:
    """Return the losses for a caller that confirms each upgrade itself."""
    return tuple(
        msgspec.structs.replace(loss, confirmed_by="upgrades_data") if is_upgrade(loss) else loss for loss in losses
    )


def describe_as_warnings(losses: Sequence[Loss]) -> tuple[str, ...]:
    """Return the lines for the answer to an accepted request. The caller knows the losses that it has confirmed."""
    return tuple(loss.line for loss in losses if not loss.confirmed_by)


async def _find_in_specs(deps: ServerDeps, transition: Transition) -> Sequence[Loss]:
    losses, folders = deps.admission.find_losses(transition.after), deps.data.folder_losses
    before = transition.before.spec if transition.before is not None else None
    of_images = await folders.find(before, transition.after, transition.unbuilt) if folders is not None else ()
    return [*losses, *(one for one in of_images if all(one.what != known.what for known in losses))]


async def _find_sqlite_losses(deps: ServerDeps, transition: Transition) -> Sequence[Loss]:
    if deps.data.sqlite is None or transition.before is None or transition.after.branch:
        return ()
    return await deps.data.sqlite.find(transition.before.spec, transition.after, is_undo=transition.is_undo)


async def _check_logins(deps: ServerDeps, transition: Transition) -> Sequence[Loss]:
    """No confirmation gives data a login that it lacks. The data of an earlier revision has had that login."""
    if deps.data.logins is not None and not transition.is_undo:
        await deps.data.logins.check(transition.after)
    return ()


async def _find_upgrades(deps: ServerDeps, transition: Transition) -> Sequence[Loss]:
    if transition.is_undo:
        return ()
    return [
        Loss(kind="volume", name=change.data.volume[1], what=describe_upgrade(change), confirmed_by="upgrades_data")
        if change.needs_dump
        else Conversion(kind="volume", name=change.data.volume[1], what=describe_upgrade(change))
        for change in await deps.data.upgrades.plan(transition.after, transition.unbuilt)
    ]


async def _find_undo_risks(deps: ServerDeps, transition: Transition) -> Sequence[Loss]:
    if not transition.is_undo:
        return ()
    undone = {change.after.spec.name: change for change, _ in await deps.data.upgrades.plan_undo(transition.after)}
    is_rolled_back = transition.before is not None and transition.before.rolled_back_from is not None
    losses = [loss for change in undone.values() for loss in find_undo_losses(change, is_rolled_back=is_rolled_back)]
    return [*losses, *(risk for risk in deps.admission.find_undo_risks(transition.after) if risk.name not in undone)]


# Each runs for every plan, deploy and undo, so it must ask no node unless the transition concerns it
_FINDERS: Sequence[Callable[[ServerDeps, Transition], Awaitable[Sequence[Loss]]]] = (
    _check_logins,
    _find_in_specs,
    _find_sqlite_losses,
    _find_upgrades,
    _find_undo_risks,
)
