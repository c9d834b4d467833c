"""`zlayer ship`: from source to a URL. Builds the images of a project, sends what the node lacks, and deploys."""

import signal
import sys
import time
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

import click
import msgspec

from zlayer.base.files import write_atomically
from zlayer.cli.app.consent import YES, Consent
from zlayer.cli.app.deploy_request import print_mistakes
from zlayer.cli.app.plan import print_plan, request_plan
from zlayer.cli.confirm import confirm
from zlayer.cli.connection import connect
from zlayer.cli.output import printable
from zlayer.cli.parameters import check_environment, environment_option
from zlayer.cli.ship.address_site import with_address_site
from zlayer.cli.ship.compose_secrets import ComposeSecrets
from zlayer.cli.ship.context_secrets import list_secret_files
from zlayer.cli.ship.follow import follow
from zlayer.cli.ship.git_note import git_branch, git_note
from zlayer.cli.ship.image_builds import ImageBuilds
from zlayer.cli.ship.orders import image_name, shared_builds
from zlayer.cli.ship.sites import Sites
from zlayer.cli.ship.source import KEEP_FILES, Source, find_file, read_source
from zlayer.cli.spec.convert_steps import first_steps
from zlayer.client.api_client import ApiClient, ApiError
from zlayer.errors import InvalidError, ZlayerError
from zlayer.model.api import DeploymentDetails, DeployRequest
from zlayer.model.edge.address_hosts import url_host
from zlayer.model.previews import PREVIEW
from zlayer.spec.translate import WEB_PORTS

CURRENT_BRANCH = "HEAD"  # git allows no branch of this name
HOST_QUESTION = "Host name of the app (empty: the server's address)"
NO_SECRETS = (
    "you may not store secrets, so {file} has passwords: keep it out of git. To avoid that, remove {file} and ship "
    "once with a key that has the role operator and is not limited by --deployment; later, this key is enough"
)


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
@click.option("--host", help="Serve the app by HTTPS under this name or IP address.")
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
def ship(
    file: Path | None,
    environment: str,
    images_from: str,
    preview: str | None,
    host: str | None,
    port: int | None,
    builder: str,
    dry_run: bool,
    detach: bool,
    yes: bool,
) -> int:
    """Build the images of a project, send them to the node, deploy, and print the URL.

    FILE is a deployment file, a compose file, a Dockerfile or a folder. Without FILE, it is the first of zlayer.yaml,
    compose.yaml, Dockerfile and index.html here. From the last three, zlayer.yaml is written; --host and --port are
    for that. A folder with index.html becomes a static site, and needs no builder.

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
    source = _read(path, host, port, builds, (environment, branch), client)
    if source.made_from is not None and (environment or images_from):
        fix = f"ship it once without --env, --from and --preview; then add `environments` to {source.path.name}"
        raise InvalidError(f"{source.made_from} has no environments", fix=fix)
    deployment = source.parse()
    secrets = ComposeSecrets(client, deployment.name, source.secrets)
    if images_from:
        return _promote(client, source, images_from, dry_run=dry_run, detach=detach, yes=yes)
    sites = Sites(deployment, source.folder, source.path)
    if dry_run:
        _print_dry_run(client, source, secrets, sites)
        return 0
    steps = _first_steps(source)
    if not steps and source.made_from is not None and client.has_deployment(deployment.name):
        confirm(f"There is a deployment {deployment.name} already. Replace it?", yes=yes)
    with secrets.removed_on_failure():
        if not secrets.create_missing() and source.with_passwords is not None:
            source, secrets = source.with_passwords, ComposeSecrets(client, deployment.name, {})
            steps = _first_steps(source)
            click.echo(f"warning: {NO_SECRETS.format(file=source.path.name)}", err=True)
        with _written_file(source):
            if steps:
                secrets.update_existing(is_used_kept=True)
                click.echo(f"wrote {source.path}. Before the first deploy:\n{steps}  zlayer ship", err=True)
                return 1
            request = _make_request(client, source, sites.names)
            consent = Consent(client, yes=yes)
            consent.review(request, is_plan_needed=True)  # before the images are built
            with _reported_interrupt():
                private = list_secret_files(
                    source.path, source.parse(), source.made_from if source.has_secrets else None
                )
                built = builds.build_and_send(deployment, source.folder, private)
                sites.send(client)
                request = msgspec.structs.replace(request, built=built | sites.names)
            started_at = time.monotonic()
            has_new_secret = secrets.update_existing()
            if has_new_secret:
                consent.revision = None  # a changed secret makes a revision
            for seed in request_plan(client, request).waits_for if branch else ():
                click.echo(f"waiting   for {printable(seed)}", err=True)
            with print_mistakes(request):
                accepted = consent.deploy(request)
    accepted = msgspec.structs.replace(accepted, is_changed=accepted.is_changed or has_new_secret)
    try:
        _report(client, accepted, started_at, sites.without_page, detach=detach)
    finally:
        if source.made_from is not None:
            click.echo(f"wrote {source.path.name}: {source.advice}. Next time: zlayer ship", err=True)
    return 0


def _promote(client: ApiClient, source: Source, images_from: str, *, dry_run: bool, detach: bool, yes: bool) -> int:
    """Deploy the file with the images of another environment. The node checks that they fit."""
    request = msgspec.structs.replace(_make_request(client, source, {}), built={}, images_from=images_from)
    if dry_run:
        print_plan(client, request)
        return 0
    consent = Consent(client, yes=yes)
    consent.review(request)
    started_at = time.monotonic()
    with print_mistakes(request):
        accepted = consent.deploy(request)
    click.echo(f"taken     {printable(accepted.taken)}; nothing is built", err=True)
    _report(client, accepted, started_at, detach=detach)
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


def _make_request(client: ApiClient, source: Source, sites: Mapping[str, str]) -> DeployRequest:
    """Return the request that deploys the file. The names of its images lack their tags until they are built.

    `sites`: the names of the images of its folders, by service.
    """
    deployment = source.parse()
    return DeployRequest(
        spec=source.text,
        source=str(source.path),
        folder="" if client.is_remote else str(source.folder),
        error_pages=source.error_pages,
        built={name: image_name(deployment.name, name) for _, names in shared_builds(deployment) for name in names}
        | dict(sites),
        note=git_note(source.folder),
        environment=source.environment,
        branch=source.branch,
    )


def _read(
    file: Path, host: str | None, port: int | None, builds: ImageBuilds, target: tuple[str, str], client: ApiClient
) -> Source:
    """Return the deployment file. Asks for the host of a new one at a terminal. `target`: environment and branch.

    Raises InvalidError.
    """

    def find_host() -> str:
        if host is None and sys.stdin.isatty():
            return str(click.prompt(HOST_QUESTION, default="", show_default=False, err=True)).strip()
        return host or ""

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

    source = with_address_site(client, read_source(file, find_host, find_port, is_remote=client.is_remote))
    if source.made_from is None:
        source = msgspec.structs.replace(source, environment=target[0], branch=target[1])
        _check_options(source, host, port)
    elif KEEP_FILES in source.text and _refuses_kept_files(client, source):
        source = source.without_kept_files()
    for remark in source.remarks:
        click.echo(remark, err=True)
    return source


def _refuses_kept_files(client: ApiClient, source: Source) -> bool:
    """Return whether the cluster has a node of an earlier release, which lacks that field. Other mistakes are reported
    later."""
    try:
        client.raw("POST", "/api/v1/plan", body=_make_request(client, source, {}))
    except ApiError as exc:
        return KEEP_FILES in f"{exc} {exc.details}"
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
    """Write a new deployment file, and remove it if the block fails: then nothing was deployed.

    It is written before the build, because it may be in the build's context. The next build finds the same files.
    """
    if source.made_from is None:
        yield
        return
    mode = 0o600 if source.has_secrets else 0o644
    write_atomically(source.path, source.text.encode(), mode=mode)
    try:
        yield
    except BaseException:
        source.path.unlink(missing_ok=True)
        raise


def _first_steps(source: Source) -> str:
    """Return the steps before the first deploy of a compose project, each on a line."""
    settings = {name: values for name, values in source.needs.settings.items() if name != "acme_agree_terms"}
    needs = msgspec.structs.replace(source.needs, settings=settings, images=())
    return "".join(f"  {step}\n" for step in first_steps(needs, "SERVER"))


def _print_dry_run(client: ApiClient, source: Source, secrets: ComposeSecrets, sites: Sites) -> None:
    """Print the new deployment file, what would be stored and built, and the node's plan."""
    if source.made_from is not None:
        click.echo(f"would write {source.path}:\n{source.text}")
    if source.secrets:
        click.echo(f"would store the secrets {', '.join(source.secrets)}")
    for build, services in shared_builds(source.parse()):
        click.echo(f"would build {', '.join(services)} in {source.folder / build.context}")
    if steps := _first_steps(source):  # without them, the node would refuse the file
        click.echo(f"before the first deploy:\n{steps}", nl=False)
    elif secrets.are_stored():
        click.echo()
        print_plan(client, _make_request(client, source, sites.names))
    elif source.needs.secret_files:  # no form of the file works without these secrets
        click.echo("the node checks the file when the secrets are stored")
    else:  # the node refuses references to missing secrets, and a plan could show the passwords
        request_plan(client, _make_request(client, source.with_passwords or source, sites.names))
        click.echo("the node accepts the file")
