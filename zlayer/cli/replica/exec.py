"""`zlayer exec DEPLOYMENT/SERVICE[/REPLICA] -- COMMAND…`: runs a command in a replica."""

import click

from zlayer.cli.connection import connect
from zlayer.cli.parameters import DURATION, REPLICA, parse_variable
from zlayer.cli.replica.session import run_session
from zlayer.client.target import Target


@click.command("exec", context_settings={"ignore_unknown_options": True, "allow_interspersed_args": False})
@click.argument("service", type=REPLICA)
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED)
@click.option("--timeout", type=DURATION, help="Kill the command after this time, and exit 124. [no limit]")
@click.option("-i", "--stdin", "has_input", is_flag=True, help="Pass standard input to COMMAND. Ignores --timeout.")
@click.option("-t", "--tty", "has_terminal", is_flag=True, help="Give COMMAND a terminal; implies -i.")
@click.option("-u", "--user", default="", metavar="NAME[:GROUP]", help="Run COMMAND as this user. [the service's]")
@click.option(
    "-e", "--env", multiple=True, metavar="NAME[=VALUE]", help="Set a variable; without a value, take it from here."
)
@click.option("-w", "--workdir", default="", metavar="DIR", help="Run COMMAND in this folder. [the service's]")
def exec_command(
    service: Target,
    command: tuple[str, ...],
    timeout: float | None,
    has_input: bool,
    has_terminal: bool,
    user: str,
    env: tuple[str, ...],
    workdir: str,
) -> int:
    """Run COMMAND inside a replica and exit with its code (128 + n for signal n).

    On Ctrl-C, COMMAND is killed.

    \b
    Examples:
      zlayer exec my-app/web -- ls /www
      zlayer exec -it my-app/web -- sh
      zlayer exec -u www-data -w /tmp my-app/web -- touch probe
      tar c . | zlayer exec -i my-app/web -- tar x -C /tmp
      zlayer exec --timeout 5s my-app/web/2 -- sh -c 'echo $HOSTNAME'
    """
    argv = list(command[1:] if command[0] == "--" else command)
    if not argv:
        raise click.UsageError("there is no command after --")
    if timeout == 0:
        raise click.UsageError("--timeout 0s leaves the command no time")
    return run_session(
        connect(),
        service,
        argv,
        has_input=has_input,
        has_terminal=has_terminal,
        timeout_s=None if has_input or has_terminal else timeout,
        env=dict(map(parse_variable, env)),
        user=user,
        workdir=workdir,
    )
