"""After a repository was added, plans the same commit as a push would, and says if that differs."""

import contextlib
import io
from collections.abc import Mapping
from pathlib import Path

import click

from zlayer.cli.app.plan import field_line
from zlayer.cli.repo.job.review import list_waiting_reasons
from zlayer.cli.repo.ship_hooks import current_hooks
from zlayer.cli.ship.delivery import Delivery
from zlayer.cli.ship.deployment_file import Source
from zlayer.cli.ship.dialog import Dialog
from zlayer.cli.ship.kinds.kind import Reading
from zlayer.cli.ship.orders import make_order, shared_builds
from zlayer.cli.ship.reading import find_file, read_project
from zlayer.client.api_client import ApiClient
from zlayer.errors import ZlayerError

_MAX_FIELDS = 10


def check_push(client: ApiClient, file: Path | None, environment: str, scratch: Path) -> None:
    """Print the result. The client has a push's rights, and the current folder is a checkout without given values."""
    try:
        with contextlib.redirect_stderr(io.StringIO()), contextlib.redirect_stdout(io.StringIO()):
            findings = _list_differences(client, file, environment, scratch)
    except ZlayerError as exc:
        findings = [f"be refused: {exc.summary}" + (f". Try: {exc.fix}" if exc.fix else "")]
    except click.ClickException as exc:
        findings = [f"wait: {exc.message}"]
    for finding in findings:
        click.echo(f"warning: a push of this commit would {finding}", err=True)
    if not findings:
        click.echo("checked   a push of this commit would change nothing", err=True)


def _list_differences(client: ApiClient, file: Path | None, environment: str, scratch: Path) -> list[str]:
    dialog = Dialog(is_plan=True)
    reading = Reading(
        file=find_file(file), client=client, environment=environment, dialog=dialog, find_hosts=lambda _: ()
    )
    source = read_project(reading)
    deployment, variables = source.parse(), source.values.variables if source.values is not None else None
    for build, services in shared_builds(deployment):  # an argument of the build may need a given value
        with current_hooks().with_values():
            make_order(services[0], build, source.folder, (), scratch, variables)
    plan = Delivery(client, source, dialog, build=_build_nothing).plan()
    findings = [f"wait: {reason}" for reason in list_waiting_reasons(deployment, plan)]
    built = tuple(f"services.{name}.image" for name, one in deployment.services.items() if one.image.build)
    changes = [field_line(change) for change in plan.fields if not change.field.startswith(built)]
    return [*findings, *(f"change {line}" for line in changes[:_MAX_FIELDS])]


def _build_nothing(_source: Source) -> Mapping[str, str]:
    return {}
