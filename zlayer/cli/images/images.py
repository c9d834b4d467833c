"""`zlayer images`: lists, pulls, prunes and verifies a node's images, and queries registries."""

import click

from zlayer.base.units import format_mib
from zlayer.cli.confirm import confirm
from zlayer.cli.connection import connect, node_option, read_response
from zlayer.cli.images.pull_display import PullDisplay, PullFailedError
from zlayer.cli.lazy import AliasGroup
from zlayer.cli.output import format_age, format_table, names_of, output_option, print_for_programs, print_response
from zlayer.cli.parameters import DURATION
from zlayer.errors import UnreachableError
from zlayer.model.image_api import (
    ImageDetails,
    ImageFault,
    ImageView,
    PruneRequest,
    PruneResponse,
    PullLine,
    PullRequest,
    PullSecretView,
    ReferrerView,
    RemovedView,
    VerifyRequest,
)

TRANSFER_TIMEOUT_S = 3600.0  # timeout for a pull, or for verifying all images on a slow disk


@click.group(cls=AliasGroup)
def images() -> None:
    """The images stored on this node, or with --node on another node of the cluster.

    \b
    Examples:
      zlayer images ls
      zlayer images ls --node web-2
      zlayer images prune --older-than 7d --dry-run
      zlayer images verify
    """


@images.command("ls")
@output_option
@node_option
def list_images(output: str) -> None:
    """List images: size, last use, and whether a replica runs on them.

    \b
    Example:
      zlayer images ls -o json
    """
    print_response(connect().raw("GET", "/api/v1/images"), output, list[ImageView], _table, names_of)


@images.command()
@click.argument("reference")
@click.option("-o", "--output", type=click.Choice(["json", "yaml"]), default="yaml", show_default=True)
@node_option
def inspect(reference: str, output: str) -> None:
    """Show an image's digests, layers and process configuration.

    \b
    Example:
      zlayer images inspect docker.io/library/nginx:1.27
    """
    raw = connect().raw("GET", "/api/v1/images/inspect", query={"reference": reference})
    print_for_programs(raw, output, lambda: [read_response(raw, ImageDetails).name])


@images.command()
@click.argument("reference")
@node_option
def pull(reference: str) -> None:
    """Pull an image from its registry, even if it is stored.

    \b
    Example:
      zlayer images pull registry.example/team/app:v2
    """
    lines = connect().lines("/api/v1/images/pull/follow", method="POST", body=PullRequest(reference=reference))
    with PullDisplay() as display:
        for raw in lines:
            line = read_response(raw, PullLine)
            if line.error is not None:
                raise PullFailedError(line.error)
            if line.progress is not None:
                display.show(line.progress)
            if line.image is not None:
                click.echo(f"{line.image.name}  {line.image.digest}")
                return
    raise UnreachableError(
        "the connection to the API was lost", why="the connection ended during the pull", fix="zlayer images ls"
    )


@images.command()
@output_option
def secrets(output: str) -> None:
    """List the pull secrets, which `zlayer login --secret` creates.

    \b
    Example:
      zlayer images secrets
    """
    print_response(
        connect().raw("GET", "/api/v1/registries/secrets"), output, list[PullSecretView], _secrets_table, names_of
    )


@images.command()
@click.argument("repository")
def tags(repository: str) -> None:
    """List the tags of REPOSITORY at its registry.

    \b
    Example:
      zlayer images tags registry.example/team/app
    """
    for tag in connect().get("/api/v1/registries/tags", list[str], repository=repository):
        click.echo(tag)


@images.command()
@click.argument("registry")
def repositories(registry: str) -> None:
    """List the repositories of REGISTRY, if the registry supports it.

    \b
    Example:
      zlayer images repositories registry.example
    """
    for name in connect().get("/api/v1/registries/repositories", list[str], registry=registry):
        click.echo(f"{registry}/{name}")


@images.command()
@click.argument("reference")
@output_option
def referrers(reference: str, output: str) -> None:
    """List what refers to an image at its registry: signatures, attestations, bills of material.

    \b
    Example:
      zlayer images referrers registry.example/team/app:v2
    """
    raw = connect().raw("GET", "/api/v1/registries/referrers", query={"reference": reference})
    print_response(
        raw, output, list[ReferrerView], _referrers_table, lambda referrers: [referrer.digest for referrer in referrers]
    )


@images.command()
@click.argument("reference")
@click.option("-y", "--yes", is_flag=True, envvar="ZLAYER_AUTO_CONFIRM", help="Do not ask.")
def delete(reference: str, yes: bool) -> None:
    """Delete an image from its registry, with all of its tags. To remove it from this node, use `rm`.

    \b
    Example:
      zlayer images delete registry.example/team/app:v1
    """
    confirm(f"Delete {reference} from its registry?", yes=yes)
    removed = read_response(
        connect().raw("DELETE", "/api/v1/registries/images", query={"reference": reference}), RemovedView
    )
    click.echo(f"{reference} is deleted: {removed.digest}")


@images.command("rm")
@click.argument("reference")
@click.option(
    "--force", is_flag=True, help="Even if replicas use the image: they keep running, and pull it when they restart."
)
@node_option
def remove(reference: str, force: bool) -> None:
    """Remove an image from this node, with its layers that no other image uses. Refused while a replica uses it.

    \b
    Example:
      zlayer images rm docker.io/library/nginx:1.27
    """
    query: dict[str, object] = {"reference": reference, "force": force}
    raw = connect().raw("DELETE", "/api/v1/images", query=query, timeout_s=TRANSFER_TIMEOUT_S)
    click.echo(_freed(read_response(raw, PruneResponse)))


@images.command()
@click.option(
    "--older-than", type=DURATION, default=None, help="Only images that were unused for this time, such as 7d."
)
@click.option("--dry-run", is_flag=True, help="Only print what would be removed.")
@click.option("-y", "--yes", is_flag=True, envvar="ZLAYER_AUTO_CONFIRM", help="Do not ask.")
@node_option
def prune(older_than: float | None, dry_run: bool, yes: bool) -> None:
    """Remove images that no replica of this node uses and no service needs.

    Pushed images stay until their deploy, and those of older revisions unless the disk is nearly full.

    \b
    Examples:
      zlayer images prune --dry-run
      zlayer images prune --older-than 7d --yes
    """
    client = connect()
    age_s = older_than or 0.0

    def request_prune(*, dry: bool) -> PruneResponse:
        request = PruneRequest(unused_for_s=age_s, dry_run=dry)
        return client.send("POST", "/api/v1/images/prune", request, PruneResponse, timeout_s=TRANSFER_TIMEOUT_S)

    planned = request_prune(dry=True)
    for reference in planned.references:
        click.echo(reference)
    if dry_run:
        click.echo(f"would free {format_mib(planned.freed_bytes)}")
        return
    if not planned.references and not planned.blobs and not planned.layers:
        click.echo("nothing to remove", err=True)
        return
    confirm(f"Remove {len(planned.references)} images and free {format_mib(planned.freed_bytes)}?", yes=yes)
    click.echo(f"freed {format_mib(request_prune(dry=False).freed_bytes)}")


@images.command()
@click.option("--no-repair", is_flag=True, help="Only report; change nothing.")
@node_option
def verify(no_repair: bool) -> None:
    """Check all stored images for damage on the disk, and download damaged parts again.

    Exits 1 when something could not be repaired.

    \b
    Example:
      zlayer images verify
    """
    faults = connect().send(
        "POST",
        "/api/v1/images/verify",
        VerifyRequest(repair=not no_repair),
        list[ImageFault],
        timeout_s=TRANSFER_TIMEOUT_S,
    )
    for fault in faults:
        state = "repaired" if fault.repaired else "broken"
        click.echo(f"{state}  {fault.kind}  {fault.name}: {fault.why}")
    if not faults:
        click.echo("no stored image is damaged", err=True)
    if not all(fault.repaired for fault in faults):
        raise click.exceptions.Exit(1)


def _table(images: list[ImageView]) -> tuple[list[str], list[list[str]]]:
    rows = [
        [
            image.name,
            image.digest.removeprefix("sha256:")[:12],
            format_mib(image.size_bytes),
            f"{format_age(image.used_at)} ago",
            "yes" if image.in_use else "",
        ]
        for image in images
    ]
    return ["NAME", "DIGEST", "SIZE", "LAST USE", "IN USE"], rows


def _referrers_table(referrers: list[ReferrerView]) -> tuple[list[str], list[list[str]]]:
    rows = [[referrer.digest, referrer.artifact_type, format_mib(referrer.size_bytes)] for referrer in referrers]
    return ["DIGEST", "KIND", "SIZE"], rows


def _secrets_table(secrets: list[PullSecretView]) -> tuple[list[str], list[list[str]]]:
    rows = [
        [secret.name, secret.registry, secret.username or "(identity token)", format_age(secret.made_at)]
        for secret in secrets
    ]
    return ["NAME", "REGISTRY", "USER", "AGE"], rows


def _freed(response: PruneResponse) -> str:
    return format_table(
        ["REMOVED", "BLOBS", "LAYERS", "FREED"],
        [[response.references[0], str(response.blobs), str(response.layers), format_mib(response.freed_bytes)]],
    ).rstrip()
