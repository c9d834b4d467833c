"""The one list of what a deploy or an undo loses or exposes, and the refusal of what the request does not confirm.

Plans, deploys and undos all use `find_losses`. For another kind of loss, add a function to `_FINDERS`.
"""

from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence

import msgspec

from zlayer.api.deleted_files import DeletedFiles, FileCheck
from zlayer.api.deps import ServerDeps
from zlayer.api.lost_links import find_lost_links
from zlayer.base.redact import hide_passwords
from zlayer.control.admission.senders import Submission
from zlayer.data import describe_upgrade, find_undo_losses
from zlayer.errors import ConflictError, LossNotConfirmedError, UpgradeNotConfirmedError
from zlayer.model.deployment import Deployment, Service
from zlayer.model.plan import Loss, PlanView
from zlayer.model.records import DeploymentRecord
from zlayer.model.storage.data_files import FilesAtRisk, refuse_deletion
from zlayer.model.workload import fingerprint


class Transition(msgspec.Struct, frozen=True, kw_only=True):
    """A request to replace the spec of a deployment."""

    before: DeploymentRecord | None  # None: it is not deployed
    after: Deployment
    unbuilt: Collection[str] = ()  # services whose images do not exist yet: `ship` asks for a plan before it builds
    is_undo: bool = False
    submission: Submission | None = None  # its secrets can replace replicas, too
    given_up: Sequence[str] = ()  # paths outside of volumes that the request may delete


class Conversion(Loss, frozen=True, kw_only=True):
    """An upgrade in which a database converts a copy of its files. Nothing is lost, so it needs no confirmation."""


async def find_losses(
    deps: ServerDeps,
    after: Deployment,
    *,
    unbuilt: Collection[str] = (),
    is_undo: bool = False,
    submission: Submission | None = None,
    given_up: Sequence[str] = (),
) -> tuple[Loss, ...]:
    """Return what making `after` the spec of its deployment loses or exposes. Changes nothing. Raises ConflictError
    for what no confirmation makes possible."""
    before = deps.admission.find_record(after.key)
    transition = Transition(
        before=before, after=after, unbuilt=unbuilt, is_undo=is_undo, submission=submission, given_up=given_up
    )
    return tuple([loss for find in _FINDERS for loss in await find(deps, transition)])


async def check_restart(
    deps: ServerDeps,
    spec: Deployment,
    names: Collection[str],
    digests: Mapping[str, str],
    given_up: Sequence[str] = (),
    *,
    is_stop: bool = False,
) -> tuple[str, ...]:
    """Return warnings about the data that new replicas of these services would lack.

    Raises ConflictError if one of them is a database that would restart without its rows, or has guarded data outside
    its volumes other than the paths in `given_up`.
    """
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
    return _refuse_or_warn(await _find_files_of_restart(deps, spec, names, given_up), is_stop=is_stop)


async def list_files_of_restart(deps: ServerDeps, spec: Deployment, names: Collection[str]) -> dict[str, list[str]]:
    """Return the paths for which `check_restart` would refuse, by service."""
    risks = _list_risks(await _find_files_of_restart(deps, spec, names, ()))
    return {risk.service: [remedy.files.path for remedy in risk.remedies] for risk in risks if risk.is_refused}


async def check_new_secret(deps: ServerDeps, secret: str, given_up: Sequence[str] = ()) -> tuple[str, ...]:
    """Return warnings about the data outside of volumes that the revision for a secret's new value deletes. Raises
    FilesNotKeptError if that data is guarded."""
    users = (user for view in await deps.secrets.list() if view.name == secret for user in view.used_by)
    losses: list[Loss] = []
    for key in sorted({user.partition("/")[0].lower() for user in users}):
        if (record := deps.admission.find_record(key)) is not None:
            names = [one.name for one in record.spec.services.values() if _restarts_for(one, secret)]
            losses += await _find_files_of_restart(deps, record.spec, names, given_up)
    return _refuse_or_warn(losses)


def _restarts_for(service: Service, secret: str) -> bool:
    next_version = {**service.secrets, secret: service.secrets.get(secret, 0) + 1}
    renewed = msgspec.structs.replace(service, secrets=next_version)
    return secret in service.secrets and fingerprint(renewed) != fingerprint(service)


async def _find_files_of_restart(
    deps: ServerDeps, spec: Deployment, names: Collection[str], given_up: Sequence[str]
) -> Sequence[Loss]:
    return await FileCheck(deps, spec, spec, (), only_warns=bool(spec.branch), given_up=given_up).find_in_restart(names)


def _refuse_or_warn(losses: Sequence[Loss], *, is_stop: bool = False) -> tuple[str, ...]:
    _refuse_deleted_files(losses, is_stop=is_stop)
    return tuple(f"{risk.describe('stopping') if is_stop else risk.what}; {risk.fix}" for risk in _list_risks(losses))


def require_confirmation(losses: Sequence[Loss], *, accepts_losses: bool, upgrades_data: bool, is_undo: bool) -> None:
    """Raise LossNotConfirmedError or UpgradeNotConfirmedError unless the request confirms all `losses` that need it.
    Raises FilesNotKeptError whatever it confirms."""
    _refuse_deleted_files(losses)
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


def may_be_refused(losses: Sequence[Loss]) -> bool:
    """Return whether `require_confirmation` can raise an error for these losses."""
    return any(loss.confirmed_by for loss in losses) or any(risk.is_refused for risk in _list_risks(losses))


def add_to_plan(plan: PlanView, losses: Sequence[Loss]) -> PlanView:
    """Return the plan with the losses. Clients ask a user about each of its `losses`, so deleted files that stop no
    deploy are among its `warnings`."""
    listed, warnings = [], list(plan.warnings)
    for loss in losses:
        if not isinstance(loss, DeletedFiles):
            listed.append(loss)
        elif loss.risk is not None and loss.risk.is_refused:
            listed.append(Loss(kind=loss.kind, name=loss.name, what=loss.what, fix=loss.fix))
        else:
            warnings.append(loss.line)
    return msgspec.structs.replace(plan, losses=tuple(listed), warnings=tuple(warnings), files=_list_risks(losses))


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


def _list_risks(losses: Sequence[Loss]) -> tuple[FilesAtRisk, ...]:
    return tuple(loss.risk for loss in losses if isinstance(loss, DeletedFiles) and loss.risk is not None)


def _refuse_deleted_files(losses: Sequence[Loss], *, is_stop: bool = False) -> None:
    if refused := [risk for risk in _list_risks(losses) if risk.is_refused]:
        raise refuse_deletion(refused, is_stop=is_stop)


async def _find_deleted_files(deps: ServerDeps, transition: Transition) -> Sequence[Loss]:
    """A rollback is the way out of an outage, and a preview's data is meant to be lost: both only get a warning."""
    if transition.before is None:
        return ()
    only_warns = transition.is_undo or bool(transition.after.branch)
    check = FileCheck(
        deps,
        transition.before.spec,
        transition.after,
        transition.unbuilt,
        only_warns=only_warns,
        given_up=transition.given_up,
    )
    return await check.find(transition.submission)


async def _find_in_specs(deps: ServerDeps, transition: Transition) -> Sequence[Loss]:
    losses, folders = deps.admission.find_losses(transition.after), deps.data.folder_losses
    before = transition.before.spec if transition.before is not None else None
    of_images = await folders.find(before, transition.after, transition.unbuilt) if folders is not None else ()
    return [*losses, *(one for one in of_images if all(one.what != known.what for known in losses))]


async def _find_sqlite_losses(deps: ServerDeps, transition: Transition) -> Sequence[Loss]:
    if deps.data.sqlite is None or transition.before is None or transition.after.branch:
        return ()
    return await deps.data.sqlite.find(transition.before.spec, transition.after, is_undo=transition.is_undo)


async def _find_lost_links(deps: ServerDeps, transition: Transition) -> Sequence[Loss]:
    if transition.before is None or transition.after.branch:
        return ()
    after, old = transition.after, transition.before.spec.services
    built = (one for one in after.services.values() if one.name in old and one.name not in transition.unbuilt)
    return [loss for new in built for loss in await find_lost_links(deps, after, old[new.name], new)]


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
    _find_lost_links,
    _find_deleted_files,
    _find_upgrades,
    _find_undo_risks,
)
