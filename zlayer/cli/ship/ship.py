"""`zlayer ship`: from source to a URL. Builds the images of a project, sends what the node lacks, and deploys."""

import shlex
import signal
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING

import click
import msgspec

from zlayer.base.files import write_atomically
from zlayer.cli.app.consent import ALLOW_MACHINE, LEAVE_VOLUME, YES
from zlayer.cli.app.deploy import follow_deploy
from zlayer.cli.app.plan import show_plan
from zlayer.cli.app.update_backup import NO_BACKUP
from zlayer.cli.connection import connect
from zlayer.cli.deleted_files import DELETE_FILES
from zlayer.cli.output import printable
from zlayer.cli.parameters import check_environment, environment_option
from zlayer.cli.repo.ship_hooks import current_hooks
from zlayer.cli.ship.delivery import Delivery
from zlayer.cli.ship.deployed import has_image
from zlayer.cli.ship.deployment_file import CorrectedError, Source
from zlayer.cli.ship.dialog import Dialog
from zlayer.cli.ship.git_note import git_branch
from zlayer.cli.ship.image_builds import ImageBuilds
from zlayer.cli.ship.kinds.kind import Reading
from zlayer.cli.ship.orders import shared_builds
from zlayer.cli.ship.reading import find_file, read_project
from zlayer.cli.ship.report import ShipReport
from zlayer.cli.spec.convert_steps import describe_rights, first_steps
from zlayer.client.api_client import ApiClient
from zlayer.convert import service_name
from zlayer.errors import BuildFailedError, DeployFailedError, InvalidError, TimedOutError
from zlayer.model.api import DeploymentDetails
from zlayer.model.edge.address_hosts import url_host
from zlayer.model.previews import PREVIEW
from zlayer.model.storage.data_files import FilesAtRisk
from zlayer.spec.reference import BUILT_REGISTRY
from zlayer.spec.translate import WEB_PORTS

if TYPE_CHECKING:
    from zlayer.cli.ship.looks.first_look import FirstLook

CURRENT_BRANCH = "HEAD"  # git allows no branch of this name
HOST_QUESTION = "Host name of the app (empty: the server's address)"
_MACHINE = "# --allow-machine gives it these rights on the machine, which can amount to root:"


class _ShipCommand(click.Command):
    """Explains `-f`, which users of `docker compose` type."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        try:
            return super().parse_args(ctx, args)
        except click.NoSuchOption as exc:
            if exc.option_name not in ("-f", "--file"):
                raise
            several = "COMPOSE_FILE=compose.yaml:compose.prod.yaml zlayer ship"
            raise click.UsageError(
                f"{exc.message.rstrip('.')}. Name one file as FILE, and several by {several}", ctx
            ) from exc


@click.command(cls=_ShipCommand)
@click.argument("file", required=False, type=click.Path(path_type=Path))
@environment_option
@click.option(
    "--from",
    "images_from",
    metavar="NAME",
    callback=check_environment,
    help="Build nothing: take the images that this environment runs.",
)
@click.option(
    "--preview",
    metavar="[NAME]",
    is_flag=False,
    flag_value=CURRENT_BRANCH,
    help="Deploy a preview of the current git branch, or one with this name.",
)
@click.option(
    "--host",
    "hosts",
    multiple=True,
    help="Serve the app by HTTPS under this name or IP address. For a compose project also SERVICE[:PORT]=HOST.",
)
@click.option("--port", type=click.IntRange(1, 65535), help="The port on which the program listens in its container.")
@click.option(
    "--builder", default="", metavar="NAME", help="docker, podman, buildah, nerdctl, or a node. [the first one here]"
)
@click.option(
    "--dry-run",
    is_flag=True,
    help="Only show what would be built and changed.",
)
@click.option("--detach", is_flag=True, help="Do not wait until it is ready; print name and revision.")
@LEAVE_VOLUME
@YES
@ALLOW_MACHINE
@DELETE_FILES
@NO_BACKUP
def ship(
    file: Path | None,
    environment: str,
    images_from: str,
    preview: str | None,
    hosts: tuple[str, ...],
    port: int | None,
    builder: str,
    dry_run: bool,
    detach: bool,
    left_volumes: tuple[str, ...],
    yes: bool,
    allow_machine: bool,
) -> int:
    """Build the images of a project, send them to the node, deploy, and print the URL.

    FILE is a deployment file, a compose file, a Dockerfile or a folder; by default, this folder. An app for Node.js,
    Python or Go needs no Dockerfile. Exits as `zlayer deploy` does. The guide is docs/ship.md.

    \b
    Examples:
      zlayer ship --host shop.example.com
      zlayer ship
      zlayer ship --env staging
      zlayer ship --from staging
      zlayer ship --preview
      zlayer ship ./dist --host docs.example.com
      zlayer ship shop.yaml --builder podman
      zlayer ship --builder build-1
    """
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))  # a build stops, too
    if preview is not None and (environment or images_from or not preview):
        raise click.UsageError("--preview takes a name that is not empty, or none, and neither --env nor --from")
    environment = environment if preview is None else PREVIEW
    client, dialog = connect(), Dialog(yes, is_plan=dry_run)
    builds = ImageBuilds(client, builder)
    path = find_file(file)
    branch = git_branch(path.parent) if preview == CURRENT_BRANCH else preview or ""
    reading = partial(
        Reading,
        client=client,
        environment=environment,
        branch=branch,
        dialog=dialog,
        find_hosts=cache(partial(_find_hosts, hosts)),  # asks only once
        find_port=partial(_find_port, port, builds, path),
        left_volumes=left_volumes,
    )
    source = read_project(reading(file=path))
    if source.made_from is None and source.merged is None:
        _check_options(source, hosts[-1] if hosts else None, port)
    if source.made_from is not None and (environment or images_from):
        fix = f"ship it once without --env, --from and --preview; then add `environments` to {source.path.name}"
        raise InvalidError(f"{source.made_from} has no environments", fix=fix)
    if source.made_from is not None and not source.compose_files:  # a compose project has kept its volumes
        from zlayer.cli.ship.volumes.kept_volumes import keep_volumes, read_mounted  # slow to import

        source = keep_volumes(source, read_mounted(client, source.parse().name), left_volumes, dialog)
    name = source.parse().name
    deliver = partial(Delivery, client, dialog=dialog, build=builds.build_and_send, images_from=images_from)
    if dry_run:
        if _print_dry_run(source, builds_images=not images_from):
            plan = deliver(source).plan()
            show_plan(plan, "text")
            if "new" in plan.secrets.values():
                click.echo("the node accepts the file")
            return int(any(risk.is_refused for risk in plan.files))
        return 0
    steps = _first_steps(source, allows_machine=allow_machine)
    if not steps and source.made_from is not None and client.has_deployment(name):
        dialog.confirm(f"There is a deployment {name} already. Replace it?")
    deliver = partial(deliver, allows_machine=allow_machine)
    first, look, is_deployed = source, None, False
    try:
        while True:  # each further turn follows a correction that the user has agreed to, or that is made only once
            with suppress(CorrectedError):
                with _written_files(source):
                    delivery = deliver(source)  # mounted paths may contain the written file
                    if steps := steps and _first_steps(delivery.source, allows_machine=allow_machine):
                        command = "zlayer ship" + " --allow-machine" * (allow_machine or _MACHINE in steps)
                        click.echo(f"wrote {source.path}. Before the first deploy:\n{steps}  {command}", err=True)
                        return 1
                    if not images_from:
                        _confirm_unbuilt(client, source, dialog)
                    accepted, is_deployed = _deploy(delivery, dialog), True
                if images_from:
                    dialog.say(f"taken     {accepted.taken}; nothing is built")
                look = look or _choose_look(client, first, accepted, dialog, is_port_given=port is not None)
                _report(client, accepted, delivery, look, detach=detach)
                return 0
            source = read_project(reading(file=source.path))
            if look is not None:
                look.source = source
    finally:
        if is_deployed and first.made_from is not None and not current_hooks().is_on_server:
            dialog.say(_describe_written(first, first.made_from))


def _deploy(delivery: Delivery, dialog: Dialog) -> DeploymentDetails:
    """Raises CorrectedError if the user has agreed to keep the files that the deploy would delete."""

    def offer(risks: Sequence[FilesAtRisk]) -> None:
        from zlayer.cli.ship.looks.corrections import offer_to_keep  # slow to import

        offer_to_keep(delivery.source, risks, dialog)

    return delivery.deploy(offer_to_keep=offer)


def _choose_look(
    client: ApiClient, source: Source, accepted: DeploymentDetails, dialog: Dialog, *, is_port_given: bool
) -> "FirstLook | None":
    """Return the checks of a first ship. A compose file states its ports and volumes itself."""
    is_first = accepted.is_changed and accepted.revision == 1 and not source.environment
    if not is_first or source.compose_files or source.needs is not None or not shared_builds(source.parse()):
        return None
    from zlayer.cli.ship.looks.first_look import FirstLook  # slow to import

    return FirstLook(client, source, dialog, is_port_given=is_port_given)


def _report(
    client: ApiClient, accepted: DeploymentDetails, delivery: Delivery, look: "FirstLook | None", *, detach: bool
) -> None:
    for copied in accepted.copied:
        click.echo(f"copied    {printable(copied)}", err=True)
    for warning in accepted.warnings:
        click.echo(f"warning: {warning}", err=True)
    if detach:
        click.echo(f"{accepted.name} revision {accepted.revision}")
    else:
        without_page = delivery.sites.without_page if delivery.sites is not None else set()
        report = ShipReport(client, accepted, delivery.submitted_at, without_page, look)
        try:
            follow_deploy(client, accepted, report=report)
        except (DeployFailedError, TimedOutError) as failure:
            if look is not None and look.advice:
                failure.fix = f"{look.advice}. Otherwise: {failure.fix}"
            raise


def _confirm_unbuilt(client: ApiClient, source: Source, dialog: Dialog) -> None:
    """Ask a user, or warn a script, before the node pulls an image that Compose would build: it may be old."""
    services, running = source.parse().services, source.deployed.services if source.deployed is not None else {}
    for name, image in source.needs.images if source.needs is not None else ():
        service = services.get(service_name(name))
        if service is None or service.image.build is not None or service.image.name != image:
            continue
        text, before = f"`zlayer ship` cannot build {name}", running.get(service.name, {}).get("image", {})
        is_known = bool(before) and not before["name"].startswith(BUILT_REGISTRY)
        if is_known or not dialog.can_ask or has_image(client, image):
            dialog.say(f"warning: {text}, so {image} has your changes only if you have built and pushed it")
        else:
            dialog.confirm(f"{text}. Pull {image} from its registry instead?")


def _find_hosts(hosts: tuple[str, ...], is_new: bool) -> tuple[str, ...]:
    """Return the hosts of the options. A terminal is asked for that of a new project."""
    if is_new and not hosts and sys.stdin.isatty():
        hosts = (str(click.prompt(HOST_QUESTION, default="", show_default=False, err=True)).strip(),)
    return tuple(filter(None, hosts))


def _find_port(port: int | None, builds: ImageBuilds, dockerfile: Path, exposed: list[int]) -> int:
    """Return the port of a new service. Raises InvalidError."""
    ports = [port] if port else exposed or builds.exposed_ports(dockerfile)
    if not ports:
        raise InvalidError(
            "the port of the program is unknown",
            where=str(dockerfile),
            why="it has no EXPOSE",
            fix="zlayer ship --port PORT, on which the program listens in its container",
        )
    return next((one for one in ports if one in WEB_PORTS), ports[0])


def _check_options(source: Source, host: str | None, port: int | None) -> None:
    """Check that an existing file says the same as the options, which are for new files. Raises InvalidError."""
    endpoints = [endpoint for service in source.parse().services.values() for endpoint in service.endpoints]
    if host and not any(url_host(host) in endpoint.hosts for endpoint in endpoints):
        fix = f"write in the file, at the endpoint: protocol: https, host: {host}"
        raise InvalidError(f"{source.path} has no endpoint with the host {host}", fix=fix)
    if port and not any(port == endpoint.port for endpoint in endpoints):
        raise InvalidError(f"{source.path} has no endpoint with the port {port}", fix="write the port in the file")


@contextmanager
def _written_files(source: Source) -> Iterator[None]:
    """Write the new and changed files, and undo that if the block fails: then nothing was deployed.

    They are written before the build, because they may be in its context. The next build finds the same files.
    """
    with ExitStack() as undo:
        for path, text in source.files.items():
            before, mode = (path.read_bytes(), path.stat().st_mode & 0o777) if path.exists() else (None, 0o644)
            write_atomically(path, text.encode(), mode=mode)
            if before is None:
                undo.callback(path.unlink, missing_ok=True)
            else:
                undo.callback(write_atomically, path, before, mode=mode)
        try:
            yield
        except BuildFailedError:
            if source.is_guessed and source.files:
                undo.pop_all()
                click.echo(
                    f"wrote {', '.join(_show_written(source, path) for path in source.files)}, which you can edit",
                    err=True,
                )
            raise
        undo.pop_all()


def _show_written(source: Source, path: Path) -> str:
    return str(path.relative_to(source.folder)) if path.is_relative_to(source.folder) else path.name


def _describe_written(source: Source, made_from: Path) -> str:
    """The next command needs the folder if the files are beside a `made_from` in another one."""
    folder = source.folder.resolve()
    is_beside = folder == made_from.resolve().parent
    names = ", ".join(
        _show_written(source, path) if is_beside or path.is_absolute() else str(path) for path in source.files
    )
    place = f" {shlex.quote(str(made_from.parent))}" * (is_beside and folder != Path.cwd())
    return f"wrote {names}: keep {'it' if len(source.files) == 1 else 'them'} in git. Next time: zlayer ship{place}"


def _first_steps(source: Source, *, allows_machine: bool = False) -> str:
    """Return the steps before the first deploy of a compose project, each on a line."""
    if source.made_from is None or source.needs is None:
        return ""
    settings = {name: values for name, values in source.needs.settings.items() if name != "acme_agree_terms"}
    steps = first_steps(msgspec.structs.replace(source.needs, settings={}, images=()), "SERVER")
    if not allows_machine and (rights := describe_rights(settings)):
        steps.append(f"{_MACHINE} {rights}")
    return "".join(f"  {step}\n" for step in steps)


def _print_dry_run(source: Source, *, builds_images: bool) -> bool:
    """Print the new deployment file, and what would be stored and built. Return whether the node can plan it."""
    for path, text in source.files.items() if source.made_from is not None or source.is_guessed else ():
        click.echo(f"would write {path}:\n{text}")
    if source.secrets:
        click.echo(f"would store the secrets {', '.join(source.secrets)}")
    for build, services in shared_builds(source.parse()) if builds_images else ():
        click.echo(f"would build {', '.join(services)} in {source.folder / build.context}")
    steps = _first_steps(source)
    click.echo(f"before the first deploy:\n{steps}" if steps else "\n" * builds_images, nl=False)
    return not steps
