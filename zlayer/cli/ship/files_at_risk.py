"""Prints the data outside of volumes that a plan would delete, and asks or stops if the server would refuse that."""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence

from msgspec.structs import replace

from zlayer.cli.deleted_files import advise_deletion, ask_to_delete
from zlayer.cli.ship.dialog import Dialog
from zlayer.errors import FilesNotKeptError
from zlayer.model.plan import PlanView
from zlayer.model.storage.data_files import FilesAtRisk, join_advice, list_paths, name_paths

_MAX_LISTED = 20  # paths of a service

# Gets the refused losses. Raises an exception if the user has changed the project, so that it keeps the files
OfferToKeep = Callable[[Sequence[FilesAtRisk]], None]


def settle_files(
    plan: PlanView, dockerfiles: Mapping[str, str], dialog: Dialog, offer_to_keep: OfferToKeep
) -> PlanView:
    """Return the plan without the files that the user gives up. Raises FilesNotKeptError if it would be refused.

    `dockerfiles`: their names by service, as far as they are known.
    """
    refused = [risk for risk in plan.files if risk.is_refused]
    if not refused:
        return plan
    _print_remedies(refused, dockerfiles, dialog)
    offer_to_keep(refused)
    named, paths = name_paths([remedy.files for risk in refused for remedy in risk.remedies]), list_paths(refused)
    if not ask_to_delete(paths, f"Delete {named} this once, and deploy?"):
        lasting = "keep the files, or declare them disposable, by the lines above; then repeat the command"
        what = f"nothing was deployed, because that would delete {named}"
        raise FilesNotKeptError(what, fix=join_advice([lasting, advise_deletion(paths)]))
    settled = {risk.what for risk in refused}
    losses = tuple(loss for loss in plan.losses if loss.what not in settled)
    return replace(plan, losses=losses, files=tuple(risk for risk in plan.files if not risk.is_refused))


def _print_remedies(refused: Sequence[FilesAtRisk], dockerfiles: Mapping[str, str], dialog: Dialog) -> None:
    """Print both lasting remedies as lines to paste."""
    for risk in refused:
        dialog.say(f"{risk.deployment}/{risk.service} has written files outside of volumes, which this deploy deletes:")
        for remedy in risk.remedies[:_MAX_LISTED]:
            dialog.say(f"    {remedy.files.text}")
        if len(risk.remedies) > _MAX_LISTED:
            dialog.say(f"    and {len(risk.remedies) - _MAX_LISTED} more")
        dialog.say("To keep them, with their present content:")
        _print_steps(list(risk.list_keeping_steps(dockerfiles.get(risk.service, ""))), dialog)
        dialog.say("If each deploy may delete them:")
        _print_steps([risk.describe_disposal()], dialog)
        dialog.say("Commit the change: a ship from a checkout without it does not keep the files.")
    owners = Counter(remedy.files.path for risk in refused for remedy in risk.remedies)
    for path in (path for path, count in owners.items() if count > 1):
        dialog.say(f"warning: several services each have their own {path}. To share it, give their volumes one name")


def _print_steps(steps: Sequence[tuple[str, str]], dialog: Dialog) -> None:
    last_place = ""
    for place, line in steps:
        if place != last_place:
            dialog.say(f"  {place}:" if line else f"  {place}")
        if line:
            dialog.say(f"    {line}")
        last_place = place
