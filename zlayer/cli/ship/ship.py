"""`zlayer ship`: from source to a URL. Builds the images of a project, sends what the node lacks, and deploys."""

import re
import signal
import sys
import time
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from functools import cache, partial
from pathlib import Path

import click
import msgspec

from zlayer.base.files import decode_text, write_atomically
from zlayer.cli.app.consent import ALLOW_MACHINE, YES, Consent
from zlayer.cli.app.deploy_request import print_mistakes
from zlayer.cli.app.plan import request_plan
from zlayer.cli.confirm import confirm
from zlayer.cli.connection import connect
from zlayer.cli.output import printable
from zlayer.cli.parameters import check_environment, environment_option
from zlayer.cli.ship.address_site import with_address_site
from zlayer.cli.ship.compose_secrets import ComposeSecrets, print_project_plan, with_stored_secrets
from zlayer.cli.ship.compose_source import read_compose_source, warn_if_stale
from zlayer.cli.ship.context_secrets import list_secret_files
from zlayer.cli.ship.dialog import Dialog
from zlayer.cli.ship.follow import follow
from zlayer.cli.ship.git_note import git_branch, git_note
from zlayer.cli.ship.image_builds import ImageBuilds
from zlayer.cli.ship.orders import image_name, shared_builds
from zlayer.cli.ship.sites import Sites
from zlayer.cli.ship.source import KEEP_FILES, Source, find_file, read_source
from zlayer.cli.ship.source_files import SourceFiles
from zlayer.cli.spec.convert_steps import describe_rights, first_steps
from zlayer.client.api_client import ApiClient, ApiError
from zlayer.errors import InvalidError, ZlayerError
from zlayer.model.api import DeploymentDetails, DeployRequest
from zlayer.model.edge.address_hosts import url_host
from zlayer.model.previews import PREVIEW
from zlayer.spec.translate import WEB_PORTS

CURRENT_BRANCH = "HEAD"  # git allows no branch of this name
HOST_QUESTION = "Host name of the app (empty: the server's address)"
_MACHINE = "# --allow-machine gives it these rights on the machine, which can amount to root:"
_OLDER_CLUSTER = re.compile(rf"{KEEP_FILES}|like_docker|`sent`|\]\.shared\b|cannot be used yet")  # in a refusal


@click.command()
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
@YES
@ALLOW_MACHINE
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
    yes: bool,
    allow_machine: bool,
) -> int:
    """Build the images of a project, send them to the node, deploy, and print the URL.

    FILE is a deployment file, a compose file, a Dockerfile or a folder. Without FILE, it is the first of zlayer.yaml,
    compose.yaml, Dockerfile and index.html here. From the last three, zlayer.yaml is written; --host and --port are
    for that. A compose file is read again each time. A folder with index.html becomes a static site, and needs no
    builder.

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

    Without such a program, a node with the label `builder` builds the images.

    Exits as `zlayer deploy` does. When a build fails, nothing is deployed.

    Each build warns if the Dockerfile copies files with passwords: .env, .env.*, *.env, *.secrets, each env_file and
    secret of the compose file, secrets of the build, and a deployment file with passwords in `env`. If the build or the
    deploy is refused, no file is written. --dry-run lists each image as changed, because it does not build.

    After a first deploy, the command waits up to 30 s for the certificate, requests the URL, and warns if it gets no
    answer or a status of 400 or more.
    """
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))  # a build stops, too
    if preview is not None and (environment or images_from or not preview):
        raise click.UsageError("--preview takes a name that is not empty, or none, and neither --env nor --from")
    environment = environment if preview is None else PREVIEW
    client = connect()
    builds = ImageBuilds(client, builder)
    path = find_file(file)
    branch = git_branch(path.parent) if preview == CURRENT_BRANCH else preview or ""
    source = _read(path, hosts, port, builds, (environment, branch), client, Dialog(yes))
    if source.made_from is not None and (environment or images_from):
        fix = f"ship it once without --env, --from and --preview; then add `environments` to {source.path.name}"
        raise InvalidError(f"{source.made_from} has no environments", fix=fix)
    deployment = source.parse()
    secrets = ComposeSecrets(client, source.secret_owner, source.secrets)
    sites = None if images_from else Sites(deployment, source.folder, source.path)
    steps = "" if source.made_from is None else _first_steps(source, allows_machine=allow_machine)
    if dry_run:
        _print_dry_run(client, source, secrets, sites, images_from)
        return 0
    if not steps and source.made_from is not None and client.has_deployment(deployment.name):
        confirm(f"There is a deployment {deployment.name} already. Replace it?", yes=yes)
    make_request = partial(_make_request, client, sites=sites.names if sites else {}, images_from=images_from)
    with secrets.removed_on_failure(), _written_file(source):
        source = with_stored_secrets(client, source, secrets, make_request)
        if steps and (steps := _first_steps(source, allows_machine=allow_machine)):
            secrets.update_existing(is_used_kept=True)
            command = "zlayer ship" + " --allow-machine" * (allow_machine or _MACHINE in steps)
            click.echo(f"wrote {source.path}. Before the first deploy:\n{steps}  {command}", err=True)
            return 1
        files = SourceFiles(deployment, source.folder, may_ask=not yes)  # they may contain the written file
        request = msgspec.structs.replace(make_request(source), sent=files.names)
        consent = Consent(client, yes=yes, allows_machine=allow_machine)
        consent.review(request, is_plan_needed=sites is not None)  # before the images are built
        with _reported_interrupt():
            if sites is not None:
                private = list_secret_files(source.path, source.parse(), source.compose_files)
                built = builds.build_and_send(deployment, source.folder, private)
                sites.send(client)
                request = msgspec.structs.replace(request, built=built | sites.names)
            files.send(client, request)
        started_at = time.monotonic()
        has_new_secret = secrets.update_existing()
        if has_new_secret:
            consent.revision = None  # a changed secret makes a revision
        for seed in request_plan(client, request).waits_for if branch else ():
            click.echo(f"waiting   for {printable(seed)}", err=True)
        with print_mistakes(request):
            accepted = consent.deploy(request)
    if images_from:
        click.echo(f"taken     {printable(accepted.taken)}; nothing is built", err=True)
    accepted = msgspec.structs.replace(accepted, is_changed=accepted.is_changed or has_new_secret)
    try:
        _report(client, accepted, started_at, sites.without_page if sites else (), detach=detach)
    finally:
        if source.made_from is not None:
            click.echo(f"wrote {source.path.name}: keep it in git. Next time: zlayer ship", err=True)
    return 0


def _report(
    client: ApiClient,
    accepted: DeploymentDetails,
    started_at: float,
    without_page: Collection[str] = (),
    *,
    detach: bool,
) -> None:
    for report in accepted.copied:
        click.echo(f"copied    {printable(report)}", err=True)
    for warning in accepted.warnings:
        click.echo(f"warning: {warning}", err=True)
    if detach:
        click.echo(f"{accepted.name} revision {accepted.revision}")
    else:
        follow(client, accepted, started_at, without_page)


def _make_request(client: ApiClient, source: Source, sites: Mapping[str, str], images_from: str = "") -> DeployRequest:
    """Return the request that deploys the file. The names of its images lack their tags until they are built.

    `sites`: the names of the images of its folders, by service. `images_from`: an environment whose images it takes.
    """
    deployment = source.parse()
    built = {name: image_name(deployment.name, name) for _, names in shared_builds(deployment) for name in names}
    request = source.request(is_remote=client.is_remote)
    return msgspec.structs.replace(
        request, built={} if images_from else built | dict(sites), images_from=images_from, note=git_note(source.folder)
    )


def _read(
    file: Path,
    hosts: tuple[str, ...],
    port: int | None,
    builds: ImageBuilds,
    target: tuple[str, str],
    client: ApiClient,
    dialog: Dialog,
) -> Source:
    """Return the deployment file. Asks for the host of a new one at a terminal. `target`: environment and branch.

    Raises InvalidError.
    """

    @cache
    def find_hosts(is_new: bool) -> tuple[str, ...]:
        if is_new and not hosts and sys.stdin.isatty():
            answer = str(click.prompt(HOST_QUESTION, default="", show_default=False, err=True)).strip()
            return (answer,) if answer else ()
        return tuple(filter(None, hosts))

    def find_host() -> str:
        if not hosts and sys.stdin.isatty():
            return str(click.prompt(HOST_QUESTION, default="", show_default=False, err=True)).strip()
        return hosts[-1] if hosts else ""

    def find_port(exposed: list[int]) -> int:
        ports = [port] if port else exposed or builds.exposed_ports(file)
        if not ports:
            raise InvalidError(
                "the port of the program is unknown",
                where=str(file),
                why="it has no EXPOSE",
                fix="zlayer ship --port PORT, on which the program listens in its container",
            )
        return next((one for one in ports if one in WEB_PORTS), ports[0])

    source = with_address_site(client, read_source(file, find_host, find_port))
    read = partial(read_compose_source, file, source.text, client, target, find_hosts, dialog=dialog)
    if source.made_from is None and (project := read()) is not None:
        source = (read(copies_files=True) or project) if _is_cluster_older(client, project) else project
    elif source.made_from is None:
        source = msgspec.structs.replace(source, environment=target[0], branch=target[1])
        _check_options(source, hosts[-1] if hosts else None, port)
        warn_if_stale(source.path)
    elif KEEP_FILES in source.text and _is_cluster_older(client, source):
        source = source.without_kept_files()
    for remark in source.remarks:
        click.echo(remark, err=True)
    return source


def _is_cluster_older(client: ApiClient, source: Source) -> bool:
    """Return whether the cluster has a node of an earlier release, which lacks fields of the file. Other mistakes are
    reported later."""
    try:
        client.raw("POST", "/api/v1/plan", body=_make_request(client, source.with_passwords or source, {}))
    except ApiError as exc:
        return _OLDER_CLUSTER.search(f"{exc} {exc.details}") is not None
    except ZlayerError:
        return False
    return False


def _check_options(source: Source, host: str | None, port: int | None) -> None:
    """Check that an existing file says the same as the options, which are for new files. Raises InvalidError."""
    endpoints = [endpoint for service in source.parse().services.values() for endpoint in service.endpoints]
    if host and not any(url_host(host) in endpoint.hosts for endpoint in endpoints):
        fix = f"write in the file, at the endpoint: protocol: https, host: {host}"
        raise InvalidError(f"{source.path} has no endpoint with the host {host}", fix=fix)
    if port and not any(port == endpoint.port for endpoint in endpoints):
        raise InvalidError(f"{source.path} has no endpoint with the port {port}", fix="write the port in the file")


@contextmanager
def _reported_interrupt() -> Iterator[None]:
    """In a block that only builds and sends: on Ctrl-C, print that nothing was deployed."""
    try:
        yield
    except KeyboardInterrupt:
        click.echo("\nstopped; nothing was deployed", err=True)
        raise


@contextmanager
def _written_file(source: Source) -> Iterator[None]:
    """Write a new deployment file, or one with a new host, and undo that if the block fails: then nothing was deployed.

    It is written before the build, because it may be in the build's context. The next build finds the same files.
    """
    before = source.path.read_bytes() if source.made_from is None else None
    if before is not None and source.own_text in ("", decode_text(before)):
        yield
        return
    mode = 0o644 if before is None else source.path.stat().st_mode & 0o777
    write_atomically(source.path, (source.own_text or source.text).encode(), mode=mode)
    try:
        yield
    except BaseException:
        if before is None:
            source.path.unlink(missing_ok=True)
        else:
            write_atomically(source.path, before, mode=mode)
        raise


def _first_steps(source: Source, *, allows_machine: bool = False) -> str:
    """Return the steps before the first deploy of a compose project, each on a line."""
    settings = {name: values for name, values in source.needs.settings.items() if name != "acme_agree_terms"}
    steps = first_steps(msgspec.structs.replace(source.needs, settings={}, images=()), "SERVER")
    if not allows_machine and (rights := describe_rights(settings)):
        steps.append(f"{_MACHINE} {rights}")
    return "".join(f"  {step}\n" for step in steps)


def _print_dry_run(
    client: ApiClient, source: Source, secrets: ComposeSecrets, sites: Sites | None, images_from: str
) -> None:
    """Print the new deployment file, what would be stored and built, and the node's plan."""
    if source.made_from is not None:
        click.echo(f"would write {source.path}:\n{source.own_text or source.text}")
    if source.secrets:
        click.echo(f"would store the secrets {', '.join(source.secrets)}")
    for build, services in shared_builds(source.parse()) if sites else ():
        click.echo(f"would build {', '.join(services)} in {source.folder / build.context}")
    if source.made_from is not None and (steps := _first_steps(source)):  # without them, the node would refuse the file
        click.echo(f"before the first deploy:\n{steps}", nl=False)
        return
    sent, names = SourceFiles(source.parse(), source.folder).names, sites.names if sites else {}

    def make_request(form: Source) -> DeployRequest:
        return msgspec.structs.replace(_make_request(client, form, names, images_from), sent=sent)

    if sites is not None and secrets.are_stored():
        click.echo()
    print_project_plan(client, source, secrets, make_request)
