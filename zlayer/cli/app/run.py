"""`zlayer run DEPLOYMENT/SERVICE -- COMMAND…`: runs one command in a new container of a service."""

import click

from zlayer.cli.app.job import print_run, start_run, wait_for_start
from zlayer.cli.app.progress import continues_after_interrupt
from zlayer.cli.connection import connect
from zlayer.cli.parameters import DURATION, TargetType, parse_variable
from zlayer.cli.replica.session import run_session
from zlayer.client.target import Target
from zlayer.model.allocation import RunCommand


class _ServiceType(TargetType):
    """A service. Users of Docker type an image here."""

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> Target:
        """Parse, or fail with what starts an image."""
        if isinstance(value, str) and "/" not in value and "." not in value:
            self.fail(f"{value!r} is not {self.name}. To start an image: `zlayer deploy FILE`", param, ctx)
        return super().convert(value, param, ctx)


@click.command("run", context_settings={"ignore_unknown_options": True, "allow_interspersed_args": False})
@click.argument("service", type=_ServiceType(takes_replica=False))
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED)
@click.option("-i", "--stdin", "has_input", is_flag=True, help="Pass standard input to COMMAND.")
@click.option("-t", "--tty", "has_terminal", is_flag=True, help="Give COMMAND a terminal; implies -i.")
@click.option("-d", "--detach", is_flag=True, help="Print the run's name and do not wait for its end.")
@click.option("--timeout", type=DURATION, help="Exit 124 when the run has not ended by then. The run continues.")
@click.option("-u", "--user", default="", metavar="NAME[:GROUP]", help="Run COMMAND as this user. [the service's]")
@click.option(
    "-e", "--env", multiple=True, metavar="NAME[=VALUE]", help="Set a variable; without a value, take it from here."
)
@click.option("-w", "--workdir", default="", metavar="DIR", help="Run COMMAND in this folder. [the service's]")
def run_command(
    service: Target,
    command: tuple[str, ...],
    has_input: bool,
    has_terminal: bool,
    detach: bool,
    timeout: float | None,
    user: str,
    env: tuple[str, ...],
    workdir: str,
) -> int:
    """Run COMMAND in a new container of a service, print its output and exit with its code.

    The container has the service's image, variables, secrets, volumes and networks, but gets no requests. COMMAND
    replaces `command.args`, so the image's entrypoint stays. On Ctrl-C, the run continues, unless it has a terminal or
    input.

    \b
    Examples:
      zlayer run my-app/web -- bin/rails db:migrate
      zlayer run -it my-app/web -- bin/rails console
      zlayer run my-app/web -- bin/rails routes > routes.txt
      zlayer run -d my-app/web -- ./import /data/list.csv
      zlayer job logs my-app/web/3 -f

    Standard output and standard error arrive apart, and a slow reader pauses the command. After a lost connection, this
    command waits for the run and does not exit 0. With -i or -t, the run has no log. For a job with `retries` or
    `parallelism`, and for the entrypoint /init of s6-overlay, the output is the log instead: text with both streams, of
    which the node keeps what `logs` allows. With `per_replica` volumes, the container gets those of replica 1.
    """
    args = command[1:] if command[0] == "--" else command
    if not args:
        raise click.UsageError("there is no command after --")
    is_interactive = has_input or has_terminal
    if is_interactive and (detach or timeout is not None):
        raise click.UsageError("-i and -t work without --detach and --timeout")
    client = connect()
    variables = dict(map(parse_variable, env))
    is_streamed = not (is_interactive or detach)
    wanted = RunCommand(
        args=args, env=variables, user=user, workdir=workdir, is_interactive=is_interactive, is_streamed=is_streamed
    )
    run = start_run(client, service, wanted)
    if is_interactive:
        wait_for_start(client, run)
        return run_session(
            client,
            service,
            list(args),
            has_input=has_input,
            has_terminal=has_terminal,
            timeout_s=None,
            env={},
            user="",
            workdir="",
            run=run.run,
        )
    if detach:
        click.echo(run.id)
        return 0
    with continues_after_interrupt(run.id, f"zlayer job cancel {run.id.replace('.', '/')}"):
        return print_run(client, run, timeout, wants_bytes=True)
