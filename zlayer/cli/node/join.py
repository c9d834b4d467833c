"""`zlayer join`: makes this machine a node of a cluster."""

import asyncio
import os
import sys
from pathlib import Path

import click
import msgspec

from zlayer.cli.families import see_also
from zlayer.cli.node.unit import Unit, stopped_unit
from zlayer.cli.parameters import SERVICE
from zlayer.cli.settings.installed import installed_config
from zlayer.client.target import Target
from zlayer.errors import TokenInvalidError

_MAX_TOKEN_BYTES = 1 << 16


@click.command(epilog=see_also("join"))
@click.argument("token", nargs=-1, required=True)
@click.option("--name", help="The node's name in the cluster. [the host's]")
@click.option("--label", "labels", multiple=True, metavar="NAME=VALUE", help="For `placement.node_selector`.")
@click.option("--service", type=SERVICE, help="Run replicas of this service only.")
@click.option("--server", is_flag=True, help="Join as a server, which also stores the cluster's state.")
@click.option("--advertise", metavar="ADDRESS", help="Where the other servers reach this one. [as in its settings]")
@click.option("--serve", is_flag=True, help="Then run `zlayer serve` in the foreground.")
@click.option("--data-dir", type=click.Path(path_type=Path), envvar="ZLAYER_DATA_DIR", help="[as the unit has it]")
@click.option("--run-dir", type=click.Path(path_type=Path), envvar="ZLAYER_RUN_DIR", help="[as the unit has it]")
@click.option("--instance", envvar="ZLAYER_INSTANCE", help="[as the unit has it]")
def join(
    token: tuple[str, ...],
    name: str | None,
    labels: tuple[str, ...],
    service: Target | None,
    server: bool,
    advertise: str | None,
    serve: bool,
    data_dir: Path | None,
    run_dir: Path | None,
    instance: str | None,
) -> None:
    """Make this machine a node of the cluster whose TOKEN `zlayer token create` printed on a server.

    Starts the systemd unit if it is installed; otherwise start `zlayer serve` afterwards. A TOKEN of - is read from
    standard input. After a failure, type the same command again: it continues where it stopped.

    \b
    Examples:
      zlayer join zlj14UadnKQYk8dauo5L…
      zlayer join zlj14UadnKQYk8dauo5L… --name web-2 --label disk=ssd
      zlayer join --server zlj14UadnKQYk8dauo5L…
      zlayer join - --serve < token

    The machine must have no deployments of its own, and a name that the cluster does not have yet. Its clock may differ
    from the cluster's by at most 30 s.
    """
    from zlayer.cli.node.serve import join_node

    text = " ".join(token)
    if token == ("-",):  # ignore what editors add: byte order marks, and the NULs of UTF-16
        text = sys.stdin.buffer.read(_MAX_TOKEN_BYTES).decode("ascii", errors="ignore")
    if not text.strip():
        raise TokenInvalidError(
            "there is no join token", why="the input is empty", fix="zlayer token create, on a server"
        )
    config = installed_config(data_dir, run_dir, instance)
    if name:
        config = msgspec.structs.replace(config, node=name)
    if advertise:
        config = msgspec.structs.replace(config, advertise=(advertise,))
    unit = Unit.of(config)
    with stopped_unit(unit):
        joined = asyncio.run(
            join_node(
                config,
                text,
                dict(map(_parse_label, labels)),
                service.service_key if service is not None else "",
                is_server=server,
            )
        )
    click.echo(f"{joined.name} is a {'server' if server else 'node'} of the cluster")
    if serve:
        settings = {
            "ZLAYER_DATA_DIR": config.data_dir,
            "ZLAYER_RUN_DIR": config.run_dir,
            "ZLAYER_INSTANCE": config.instance,
        }
        os.execve(sys.executable, [sys.executable, "-m", "zlayer", "serve"], {**os.environ, **settings})  # noqa: S606
    if unit is None:
        click.echo("next: zlayer serve")


def _parse_label(text: str) -> tuple[str, str]:
    name, equals_sign, value = text.partition("=")
    if not equals_sign or not name.strip():
        raise click.UsageError(f"{text!r} is not NAME=VALUE")
    return name.strip(), value.strip()
