"""`zlayer export compose`: writes a deployment as a compose file."""

import os
from pathlib import Path
from urllib.parse import quote

import click
import msgspec

from zlayer.cli.connection import connect
from zlayer.cli.ship.reading import read_file
from zlayer.cli.spec.files import folder_of, read_utf8
from zlayer.client.error_pages import read_error_pages
from zlayer.config import SpecLimits
from zlayer.errors import InvalidError, ZlayerError
from zlayer.model.deployment import Deployment
from zlayer.spec import parse, parse_reference


@click.command()
@click.argument("form", type=click.Choice(["compose"]), metavar="compose")
@click.argument("source", metavar="DEPLOYMENT|FILE")
@click.option(
    "-o", "--output", type=click.Path(dir_okay=False, path_type=Path), help="Write it there, unless it exists."
)
def export(form: str, source: str, output: Path | None) -> None:
    """Write a running deployment, or a deployment file, as a compose file.

    What compose cannot do is listed on standard error, and the variables that its `.env` must have. For a running
    deployment, `build` comes from zlayer.yaml in this folder.

    \b
    Examples:
      zlayer export compose shop -o compose.yaml
      zlayer export compose shop.yaml
    """
    del form  # the only one
    from zlayer.convert import to_compose

    if output is not None and output.exists():
        raise InvalidError(f"{output} exists already", fix="name another file, or remove it")
    file = Path(source)
    if file.is_file():
        deployment = _read_file(file)
    else:
        text = connect().raw("GET", f"/api/v1/deployments/{quote(source, safe='')}/spec")
        file = Path("zlayer.yaml")
        deployment = _with_builds(parse(text, source=source, limits=SpecLimits()).require(), file)
        deployment = _with_stored_variables(deployment, source)
    exported = to_compose(deployment, Path(os.path.relpath(file.parent, (output or file).parent)).as_posix())
    if output is None:
        click.echo(exported.text, nl=False)
    else:
        output.write_text(exported.text, encoding="utf-8")
    for remark in exported.remarks:
        click.echo(remark, err=True)
    if exported.variables:
        click.echo(f"write these variables into .env: {' '.join(exported.variables)}", err=True)


def _read_file(file: Path) -> Deployment:
    """Raises SpecError, InvalidError."""
    content, folder = read_utf8(file), folder_of(file)
    if (merged := read_file(file, None, content=content).merged) is not None:
        return merged.require()
    pages = read_error_pages(content.decode(errors="replace"), folder)
    return parse(content, source=str(file), limits=SpecLimits(), folder=folder, error_pages=pages).require()


def _with_stored_variables(deployment: Deployment, name: str) -> Deployment:
    """Return the deployment with the variables of `zlayer env set`, which the compose file reads from its `.env`."""
    from zlayer.cli.secrets.stored_variables import list_variables

    stored = [view for view in list_variables(connect(), name) or () if view.source == "stored" or view.inserted]
    services = {}
    for key, service in deployment.services.items():
        variables = {view.name: f"$E:{view.name}" for view in stored if key in view.services}
        services[key] = msgspec.structs.replace(service, env=service.env | variables)
    return msgspec.structs.replace(deployment, services=services)


def _with_builds(deployment: Deployment, file: Path) -> Deployment:
    """Return a running deployment with `build` and `static` of the project's file: the node has only their results."""
    try:
        local = _read_file(file)
    except (ZlayerError, OSError):
        return deployment
    if not f"{deployment.key}-".startswith(f"{local.key}-"):  # or one of its environments
        return deployment
    services = dict(deployment.services)
    for name, own in local.services.items():
        if name in services and parse_reference(services[name].image.name).deployment:
            services[name] = msgspec.structs.replace(services[name], image=own.image, static=own.static)
    return msgspec.structs.replace(deployment, services=services)
