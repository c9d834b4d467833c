"""`zlayer rollout`: follows, lists, pauses and undoes the revisions of a deployment."""

import time
from collections.abc import Iterator, Mapping, Sequence

import click
import msgspec

from zlayer.cli.app.consent import YES, Consent
from zlayer.cli.app.deploy import follow_deploy
from zlayer.cli.app.plan import short_digests, sign_of
from zlayer.cli.app.progress import continues_after_interrupt, show_progress
from zlayer.cli.app.restart import SAME_IMAGE, print_changed_images, send_restart
from zlayer.cli.app.update_backup import NO_BACKUP
from zlayer.cli.app.way_back import print_way_back
from zlayer.cli.connection import connect, read_response
from zlayer.cli.deleted_files import DELETE_FILES
from zlayer.cli.families import see_also
from zlayer.cli.lazy import AliasGroup
from zlayer.cli.output import Rows, format_age, output_option, print_for_programs, print_response, printable
from zlayer.cli.parameters import DEPLOYMENT, DURATION, KUBECTL_KINDS, SERVICE
from zlayer.cli.ship.dialog import Dialog
from zlayer.client.api_client import deployment_path
from zlayer.client.deploy import describe_restored, wait_for_verdict
from zlayer.client.target import Target
from zlayer.client.watch import NO_TIMEOUT_S, watch_deployment
from zlayer.model.api import DeploymentDetails, DeploymentProgress
from zlayer.model.plan import FieldChange, RevisionView, RolloutRequest

MAX_CHANGES = 3  # changes of a revision that the table of `history` shows
SUCCEEDED = ("ready", "stopped")
IN_PROGRESS = ("pending", "deploying")


def _without_kind(_ctx: click.Context, _param: click.Parameter, target: str) -> str:
    """Accept `deployment/shop`, as kubectl users write, unless there is a deployment called `deployment`."""
    kind, _, name = target.partition("/")
    return name if kind in KUBECTL_KINDS and name and not connect().has_deployment(kind) else target


TARGET = click.argument("target", metavar="DEPLOYMENT[/SERVICE]", callback=_without_kind)
WAIT = click.option("--wait/--no-wait", default=True, show_default=True, help="Wait until it is ready or has failed.")
TIMEOUT = click.option(
    "--timeout", type=DURATION, help="Exit 124 when not ready by then. [until it is ready or failed]"
)


@click.group(cls=AliasGroup)
def rollout() -> None:
    """Roll a deployment back, list what each revision changed, and follow the newest one.

    \b
    Examples:
      zlayer rollout undo shop
      zlayer rollout history shop
      zlayer rollout status shop
    """


@rollout.command()
@click.argument("deployment", type=DEPLOYMENT)
@WAIT
@TIMEOUT
@output_option
def status(deployment: str, wait: bool, timeout: float | None, output: str) -> int:
    """Follow the newest revision until it is ready or has failed.

    Exits 0 when it is ready, 1 when it failed, was rolled back, or waits for your decision, 124 on --timeout. With
    --no-wait: shows the current state, and exits 0 also while the rollout is in progress.

    \b
    Examples:
      zlayer rollout status shop
      zlayer rollout status shop --no-wait -o json
    """
    client, started_at = connect(), time.monotonic()
    if wait:
        timeout_s = NO_TIMEOUT_S if timeout is None else timeout
        message = f"{deployment} is not ready"
        with continues_after_interrupt(deployment, f"zlayer status {deployment}"), show_progress() as progress:
            for state in watch_deployment(client, deployment, timeout_s=timeout_s, timeout_message=message):
                progress.show(state)
                if state.deployment.is_settled:
                    break
    left_s = None if timeout is None else started_at + timeout - time.monotonic()
    with client.restarts.tolerate(left_s if wait else 0):
        raw = bytes(client.get(deployment_path(deployment, "/status"), msgspec.Raw))
    final = read_response(raw, DeploymentProgress)
    if not print_for_programs(raw, output, lambda: [final.deployment.name]):
        click.echo("\n".join(map(printable, _status_lines(final))))
    status_word = final.deployment.status
    if status_word in SUCCEEDED:
        left_s = None if timeout is None else started_at + timeout - time.monotonic()
        with client.restarts.tolerate(left_s):
            wait_for_verdict(client, final, timeout_s=left_s if wait else 0)
    return 0 if status_word in SUCCEEDED or (status_word in IN_PROGRESS and not wait) else 1


def _status_lines(state: DeploymentProgress) -> Iterator[str]:
    deployment = state.deployment
    yield f"{deployment.name} revision {deployment.revision}: {deployment.status}"
    if deployment.rolled_back_from is not None:
        restored = "an earlier one" if deployment.restores is None else f"revision {deployment.restores}"
        yield f"  revision {deployment.rolled_back_from} was rolled back; {restored} {describe_restored(state)}"
        if deployment.rolled_back_because:  # servers of release 0.1 do not send this field
            yield f"  why: {deployment.rolled_back_because}"
    for service in state.services:
        new = sum(replica.revision == deployment.revision and replica.is_ready for replica in service.instances)
        ready = f"{service.replicas} of {service.desired_replicas} ready"
        text = f"{service.name}: {service.status}, {ready}" + (f", {new} of them new" if new else "")
        yield text + (f" ({service.message})" if service.message else "")


@rollout.command()
@click.argument("deployment", type=DEPLOYMENT)
@output_option
def history(deployment: str, output: str) -> None:
    """List the stored revisions, the newest first: when, by whom, why, and what each changed.

    `*` marks the current revision. The table shows the first changes of each; `-o json` has all. `image gone`:
    no server has a pushed image of that revision any more, so `undo` refuses it.

    \b
    Examples:
      zlayer rollout history shop
      zlayer rollout history shop -o yaml
    """
    raw = connect().raw("GET", deployment_path(deployment, "/revisions"))
    print_response(
        raw, output, list[RevisionView], _history_table, lambda entries: [str(entry.revision) for entry in entries]
    )


def _history_table(entries: Sequence[RevisionView]) -> Rows:
    headings = ("REVISION", "AGE", "BY", "WHY", "RAN", "CHANGED")
    by_number = {entry.revision: entry for entry in entries}
    rows = [
        (
            f"{entry.revision}{'*' if entry.is_current else ''}",
            format_age(entry.created_at),
            entry.by or "-",
            ", ".join(filter(None, (entry.why, _find_note(entry, by_number)))) or "-",
            ("with errors" if entry.failing_services else "yes" if entry.is_good else "no")
            + (", image gone" if entry.lost_images else ""),
            _change_summary(entry.fields),
        )
        for entry in entries
    ]
    return headings, rows


def _find_note(entry: RevisionView | None, by_number: Mapping[int, RevisionView]) -> str:
    """Return the note, such as the git commit, of the deploy whose code a revision runs. Roll-backs, restarts and new
    secrets have none of their own. The dashboard does the same (zlayer/api/web/ui/changes.js)."""
    while entry is not None and not entry.note and entry.why != "deployed":
        entry = by_number.get(entry.restores or entry.revision - 1)
    return entry.note if entry is not None else ""


def _change_summary(fields: Sequence[FieldChange]) -> str:
    """Return the first changes in a few words, images first. Of a new service, only its name is shown."""
    new_services = [change.field for change in fields if change.kind == "add" and change.field.count(".") == 1]
    changes = [change for change in fields if not any(change.field.startswith(f"{name}.") for name in new_services)]
    changes.sort(key=lambda change: not _is_image(change))
    images = {change.field.removesuffix(".image"): change.after for change in fields if _is_image(change)}
    texts = [_change_text(change, images.get(change.field, "")) for change in changes[:MAX_CHANGES]]
    if len(changes) > MAX_CHANGES:
        texts.append(f"{len(changes) - MAX_CHANGES} more")
    return ", ".join(texts) or "-"


def _is_image(change: FieldChange) -> bool:
    """Return whether the change is about a service's image."""
    return change.field.count(".") == 2 and change.field.endswith(".image")


def _change_text(change: FieldChange, image: str) -> str:
    """Return one change in a few words. `image`: the image of a new service."""
    name = change.field.removeprefix("services.")
    if change.kind != "change":
        return f"{sign_of(change.kind)}{name}" + (f" ({short_digests(image)})" if image else "")
    return f"{name}: {short_digests(change.before)} → {short_digests(change.after)}"


@rollout.command()
@click.argument("deployment", type=DEPLOYMENT)
@click.option("--to", type=click.IntRange(1), default=None, help="The revision. [the last different one that worked]")
@click.option("--if-revision", type=click.IntRange(0), default=None, help="Only when the deployment is at this one.")
@WAIT
@TIMEOUT
@YES
def undo(
    deployment: str, to: int | None, if_revision: int | None, wait: bool, timeout: float | None, yes: bool
) -> None:
    """Roll back: deploy an earlier revision again, as the next revision. Replica counts set by `zlayer scale` stay.

    \b
    Examples:
      zlayer rollout undo shop
      zlayer rollout undo shop --to 3

    Without --to, it takes the last revision that was fully live and differs. It skips one whose answers failed its
    deploy and did not recover. Within 10 minutes of a complete automatic rollback, it changes nothing.
    """
    client = connect()
    accepted = Consent(client, Dialog(yes)).undo(deployment, to or 0, if_revision)
    for warning in accepted.warnings:
        click.echo(f"warning: {printable(warning)}", err=True)
    if not accepted.is_changed and to is None and accepted.rolled_back_from is not None:
        print_way_back(client, accepted.name)
        return
    if not accepted.is_changed:
        click.echo(f"{accepted.name} is the same as revision {to} already, at revision {accepted.revision}", err=True)
    elif not wait:
        click.echo(f"{accepted.name} goes back to revision {accepted.restores}, as revision {accepted.revision}")
        print_way_back(client, accepted.name)
        return
    else:
        click.echo(f"{accepted.name} goes back to revision {accepted.restores}", err=True)
    follow_deploy(client, accepted, timeout_s=timeout)
    print_way_back(client, accepted.name)


@rollout.command()
@TARGET
@SAME_IMAGE
@WAIT
@TIMEOUT
@DELETE_FILES
@NO_BACKUP
def restart(target: str, same_image: bool, wait: bool, timeout: float | None) -> None:
    """Replace the replicas of a service, or of each service, as an update would: by default no request is lost.

    They start from the image that its tag names now: the one pushed last, or the registry's.

    \b
    Examples:
      zlayer rollout restart shop
      zlayer rollout restart shop/web
    """
    client = connect()
    restarted = SERVICE.convert(target, None, click.get_current_context()) if "/" in target else Target(target)
    deployment, _ = send_restart(client, restarted, same_image=same_image)
    accepted = client.get(deployment_path(deployment), DeploymentDetails)
    print_changed_images(client, accepted.name, accepted.revision)
    if wait:
        follow_deploy(client, accepted, timeout_s=timeout)
    else:
        click.echo(f"{target} restarts, as revision {accepted.revision}")


@rollout.command(epilog=see_also("rollout pause"))
@TARGET
def pause(target: str) -> None:
    """Pause a rollout: no further replica is replaced. A new deploy starts a new rollout.

    \b
    Example:
      zlayer rollout pause shop
    """
    click.echo(f"{_control_rollout(target, '/pause')} is paused: zlayer rollout resume {target}")


@rollout.command()
@TARGET
@WAIT
@TIMEOUT
def resume(target: str, wait: bool, timeout: float | None) -> None:
    """Continue a paused rollout.

    \b
    Example:
      zlayer rollout resume shop
    """
    _continue_rollout(target, "/resume", wait=wait, timeout=timeout)


@rollout.command()
@TARGET
@WAIT
@TIMEOUT
def promote(target: str, wait: bool, timeout: float | None) -> None:
    """Replace the other replicas now, without waiting for the canary's measurements.

    \b
    Example:
      zlayer rollout promote shop
    """
    _continue_rollout(target, "/promote", wait=wait, timeout=timeout)


def _continue_rollout(target: str, action: str, *, wait: bool, timeout: float | None) -> None:
    revision = _control_rollout(target, action)
    if not wait:
        click.echo(f"{revision} continues")
        return
    client = connect()
    accepted = client.get(deployment_path(revision.partition(" ")[0]), DeploymentDetails)
    follow_deploy(client, accepted, timeout_s=timeout)


def _control_rollout(target: str, action: str) -> str:
    """Send a pause, resume or promote request. Return the revision's name, such as `shop revision 3`."""
    deployment, _, service = target.partition("/")
    request = RolloutRequest(service=service)
    accepted = connect().send("POST", deployment_path(deployment, action), request, DeploymentDetails)
    return f"{accepted.name} revision {accepted.revision}"
