"""`zlayer`: the table of all commands, and the global options."""

import gc
import os
import sys
from typing import Any

import click

from zlayer import __version__
from zlayer.cli import TYPED_WORDS
from zlayer.cli.api_options import api_options
from zlayer.cli.lazy import SETTINGS, LazyGroup, Table
from zlayer.errors import ZlayerError

COMMANDS: Table = {
    "serve": ("zlayer.cli.node.serve:serve", "Run this node: API, controllers, agent, data plane."),
    "setup": ("zlayer.cli.node.setup:setup", "Install the system packages that this node's role needs."),
    "config": ("zlayer.cli.settings.config:config", "Show and check the node's settings."),
    "doctor": ("zlayer.cli.doctor.doctor:doctor", "Check this machine, and show how to fix problems."),
    "deploy": ("zlayer.cli.app.deploy:deploy", "Deploy a file and wait until it is ready."),
    "ship": ("zlayer.cli.ship.ship:ship", "Build from source, send the images, deploy, and print the URL."),
    "repo": ("zlayer.cli.repo.repo:repo", "Let the server deploy each push to a git repository."),
    "plan": ("zlayer.cli.app.plan:plan", "Show what deploying a file would do."),
    "status": ("zlayer.cli.status.status:status", "Show problems, services and their addresses."),
    "top": ("zlayer.cli.status.top:top", "Show a live overview: requests, latency, replicas."),
    "ui": ("zlayer.cli.remote.ui:ui", "Print a link to the dashboard."),
    "get": ("zlayer.cli.status.get:get", "List deployments, services, replicas or the node."),
    "describe": ("zlayer.cli.status.describe:describe", "Show everything about one object."),
    "logs": ("zlayer.cli.replica.logs:logs", "Print the output of services."),
    "exec": ("zlayer.cli.replica.exec:exec_command", "Run a command inside a replica."),
    "run": ("zlayer.cli.app.run:run_command", "Run a command in a new container of a service."),
    "cp": ("zlayer.cli.replica.cp:cp", "Copy files to a replica, or from it."),
    "attach": ("zlayer.cli.replica.attach:attach", "Follow a replica's output until it exits."),
    "job": ("zlayer.cli.app.job:job", "Run jobs, list their runs, cancel them."),
    "cron": ("zlayer.cli.app.cron:cron", "List, enable, disable and start scheduled jobs."),
    "port-forward": ("zlayer.cli.replica.port_forward:port_forward", "Forward a local port to a replica."),
    "scale": ("zlayer.cli.app.scale:scale", "Set how many replicas a service has."),
    "restart": ("zlayer.cli.app.restart:restart", "Replace the replicas of services, one after the other."),
    "rollout": ("zlayer.cli.app.rollout:rollout", "Roll back, list revisions, follow an update."),
    "stop": ("zlayer.cli.app.stop:stop", "Stop all replicas of services."),
    "start": ("zlayer.cli.app.stop:start", "Start stopped services again."),
    "freeze": ("zlayer.cli.app.freeze:freeze", "Pause replicas in memory."),
    "maintenance": ("zlayer.cli.app.maintenance:maintenance", "Answer requests with a maintenance page."),
    "cache": ("zlayer.cli.proxy.cache:cache", "Inspect and purge stored responses."),
    "thaw": ("zlayer.cli.app.freeze:thaw", "Continue frozen replicas."),
    "down": ("zlayer.cli.app.down:down", "Delete a deployment: drain, stop and remove it."),
    "certificate": ("zlayer.cli.secrets.certificate:certificate", "List, add, renew and revoke certificates."),
    "dns": ("zlayer.cli.secrets.dns:dns", "DNS zones for wildcard certificates: add, list, remove."),
    "env": ("zlayer.cli.secrets.env:env", "List, set and remove environment variables, without a build."),
    "secret": ("zlayer.cli.secrets.secret:secret", "Passwords and keys of services: set, grant, rotate."),
    "keys": ("zlayer.cli.secrets.keys:keys", "The keys that encrypt stored secrets."),
    "volume": ("zlayer.cli.storage.volume:volume", "Named volumes: list, back up, restore, delete."),
    "backup": ("zlayer.cli.storage.backup:backup", "Databases and the state: back up, list, verify."),
    "restore": ("zlayer.cli.storage.data_backup:restore", "Restore the data of a service from a backup."),
    "db": ("zlayer.cli.storage.db:db", "Databases: open a prompt, dump, load, get a URL."),
    "notify": ("zlayer.cli.monitoring.notify:notify", "Messages when something fails: add, test, list, remove."),
    "events": ("zlayer.cli.status.events:events", "List what zlayer decided, and why."),
    "why": ("zlayer.cli.status.why:why", "Show why a deploy or service failed, and how to fix it."),
    "proxy": ("zlayer.cli.proxy.proxy:proxy", "Inspect the data plane: status, top, slow, trace."),
    "images": ("zlayer.cli.images.images:images", "List, pull, prune and verify a node's images."),
    "push": ("zlayer.cli.images.push:push", "Send an image to the node, or from it to a registry."),
    "ctx": ("zlayer.cli.remote.ctx:ctx", "Add and select remote nodes."),
    "login": ("zlayer.cli.images.login:login", "Store credentials for a registry on this node."),
    "logout": ("zlayer.cli.images.login:logout", "Remove credentials for a registry."),
    "token": ("zlayer.cli.cluster.token:token", "Tokens with which other machines join the cluster."),
    "access": ("zlayer.cli.remote.access:access", "Tokens and API keys for the API over TCP."),
    "sign-in": ("zlayer.cli.remote.sign_in:sign_in", "Let people sign in with Google, GitHub or your own provider."),
    "join": ("zlayer.cli.node.join:join", "Make this machine a node of a cluster."),
    "cluster": ("zlayer.cli.cluster.cluster:cluster", "The servers that share the cluster's state."),
    "upgrade": ("zlayer.cli.cluster.upgrade:upgrade", "Show which node to upgrade next, and how."),
    "drill": ("zlayer.cli.drill.drill:drill", "Measure how crashes and upgrades affect clients."),
    "machine": ("zlayer.cli.remote.machine:machine", "Install zlayer on a server by ssh, as a node."),
    "node": ("zlayer.cli.cluster.node:node", "List, drain, label and remove nodes."),
    "spec": ("zlayer.cli.spec.spec:spec", "Check and explain deployment files."),
    "validate": ("zlayer.cli.spec.spec:validate", "The same as `spec validate`."),
    "convert": ("zlayer.cli.spec.convert:convert", "Convert compose files to a deployment file."),
    "import": ("zlayer.cli.docker.import_group:import_group", "Take over the projects of a Docker host."),
    "export": ("zlayer.cli.spec.export:export", "Write a deployment as a compose file."),
    "generate": ("zlayer.cli.monitoring.monitoring:monitoring", "Print alert rules and a dashboard for these nodes."),
    "completion": ("zlayer.cli.completion.completion:completion", "Print a completion script for a shell."),
    "mcp": ("zlayer.cli.remote.mcp:mcp", "Serve status, logs and ship to a coding agent."),
    "uninstall": ("zlayer.cli.node.uninstall:uninstall", "Remove this instance and its data from the machine."),
}


MOST_USED = (
    "ship",
    "deploy",
    "status",
    "logs",
    "why",
    "ui",
    "plan",
    "env",
    "scale",
    "restart",
    "rollout",
    "exec",
    "job",
    "down",
)
GROUPS = {  # of `zlayer --help`; commands without a group are listed at the end
    "Observe": ("top", "get", "describe", "events", "notify", "attach", "proxy", "cache"),
    "Change": ("repo", "start", "stop", "freeze", "thaw", "maintenance", "run", "cron", "cp", "port-forward"),
    "Files": ("validate", "spec", "convert", "import", "export"),
    "Images": ("images", "push", "login", "logout"),
    "Data": ("db", "volume", "secret", "backup", "restore", "keys"),
    "Access": ("access", "sign-in", "certificate", "dns", "ctx"),
    "Cluster": ("machine", "node", "cluster", "join", "token", "upgrade"),
    "This machine": ("serve", "setup", "config", "doctor", "drill", "uninstall"),
}


class ZlayerGroup(LazyGroup):
    """The commands of `zlayer`."""

    table = COMMANDS
    node_commands = frozenset({"serve", "setup", "doctor", "drill", "join", "uninstall"})

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Find a command, and then turn on garbage collection, which ignores objects created by imports."""
        ctx.meta[TYPED_WORDS] = args
        name, command, words = super().resolve_command(ctx, args)
        if not gc.isenabled():
            gc.freeze()
            gc.enable()
        is_typed = name == args[0] and not ctx.resilient_parsing and sys.stdin is not None and sys.stdin.isatty()
        if name is not None and command is not None and is_typed and os.path.exists("zlayer.yaml"):  # noqa: PTH110
            from zlayer.cli.project_folder import add_project_name

            words = add_project_name(ctx, name, command, words)
        return name, command, words

    def invoke(self, ctx: click.Context) -> Any:
        """Run a command. When the node knows no object of the given name, add a similar name to the error. What is
        missing on this machine, such as a file, gets none."""
        try:
            return super().invoke(ctx)
        except ZlayerError as exc:
            if getattr(exc, "is_unknown_name", False):
                from zlayer.cli.suggestions import suggest_name

                if similar := suggest_name(self._arguments(ctx)):
                    exc.what += f". Did you mean {similar}?"
            raise

    def _arguments(self, ctx: click.Context) -> list[str]:
        """Return the words after the names of the command and its subcommands."""
        words: list[str] = [*ctx.meta.get(TYPED_WORDS, ())]
        command: click.Command | None = self
        while words and isinstance(command, click.Group):
            command = command.get_command(ctx, words.pop(0))
        return words

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the most used commands with their descriptions, and the names of all others in groups."""
        used = [name for name in MOST_USED if name in self.table]
        grouped = {name for names in GROUPS.values() for name in names}
        rest = tuple(name for name in self.table if name not in grouped and name not in used)
        with formatter.section("Most used commands"):
            formatter.write_dl([(name, self.table[name][1]) for name in used])
        with formatter.section("Other commands (zlayer COMMAND --help explains one)"):
            groups = [*GROUPS.items(), ("Tools", rest)]
            formatter.write_dl(
                [(group, " ".join(name for name in names if name in self.table)) for group, names in groups]
            )


@click.group(cls=ZlayerGroup, context_settings=SETTINGS)
@click.version_option(__version__, "--version", "-V", prog_name="zlayer")
@api_options
@click.option("-v", "--verbose", is_flag=True, help="Print each request; `serve` logs in detail.")
@click.option("--debug", is_flag=True, envvar="ZLAYER_DEBUG", help="Show tracebacks.")
@click.pass_context
def cli(ctx: click.Context, /, verbose: bool, debug: bool, **api: str | None) -> None:
    """Deploy containers to your own Linux servers, without Kubernetes.

    \b
    Examples:
      zlayer machine add root@HOST   install zlayer on a server
      zlayer ship                    build and deploy this folder
      zlayer deploy shop.yaml        deploy, and wait until it is ready
      zlayer status                  show problems, services and addresses
      zlayer why shop                show why it failed
      zlayer restart shop/web        restart a service without downtime
      zlayer rollout undo shop       roll back to the last good revision
    """
    ctx.obj.update(api, verbose=verbose, debug=debug)
    if verbose:
        os.environ["ZLAYER_LOG_LEVEL"] = "debug"  # for `zlayer serve`; its option --log-level takes precedence


def main() -> None:
    """Run the command line and exit with its code."""
    from zlayer.cli.exit import run

    sys.exit(run(cli))
