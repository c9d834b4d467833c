"""Prints the data outside of volumes that a plan would delete, and stops if the server would refuse that."""

from collections import Counter
from collections.abc import Mapping, Sequence

from zlayer.cli.ship.dialog import Dialog
from zlayer.errors import FilesNotKeptError
from zlayer.model.plan import PlanView
from zlayer.model.storage.data_files import FilesAtRisk, name_paths

_MAX_LISTED = 20  # paths of a service


class RefusedFilesError(FilesNotKeptError):
    """The refusal, for a command that can offer the remedy."""

    def __init__(self, risks: Sequence[FilesAtRisk]) -> None:
        paths = name_paths([remedy.files for risk in risks for remedy in risk.remedies])
        super().__init__(
            f"nothing was deployed, because that would delete {paths}",
            fix="keep the files, or declare them disposable, by the lines above; then repeat the command",
        )
        self.risks = risks


def stop_for_files(plan: PlanView, dockerfiles: Mapping[str, str], dialog: Dialog) -> None:
    """Raise RefusedFilesError if the plan would be refused, after printing both remedies as lines to paste.
    `dockerfiles`: their names by service, as far as they are known."""
    refused = [risk for risk in plan.files if risk.is_refused]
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
    if refused:
        raise RefusedFilesError(refused)


def _print_steps(steps: Sequence[tuple[str, str]], dialog: Dialog) -> None:
    last_place = ""
    for place, line in steps:
        if place != last_place:
            dialog.say(f"  {place}:" if line else f"  {place}")
        if line:
            dialog.say(f"    {line}")
        last_place = place
