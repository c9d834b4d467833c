"""Commands of docker, Compose, kubectl, Nomad, Heroku and Railway that users type out of habit.

Those that clearly have an equivalent run it. For the others, the error message says what to type.
"""

from collections.abc import Mapping

import click

from zlayer import __version__

ALIASES: Mapping[str, str] = {  # the words after `zlayer` → the command that runs instead
    "ps": "status",
    "ls": "status",
    "info": "get node",
    "stats": "top",
    "inspect": "describe",
    "rollback": "rollout undo",
    "undo": "rollout undo",
    "explain": "spec explain",
    "pull": "images pull",
    "image": "images",
    "rmi": "images rm",
    "unpause": "thaw",
    "volumes": "volume ls",
    "secrets": "secret ls",
    "certificates": "certificate ls",
    "jobs": "job ls",
    "nodes": "node ls",
    "cordon": "node cordon",
    "drain": "node drain",
    "uncordon": "node undrain",
    "context": "ctx",
    "get all": "status",
    "get pods": "status",
    "get pod": "status",
    "get po": "status",
    "get deployment": "get deployments",
    "get deploy": "get deployments",
    "get service": "get services",
    "get svc": "get services",
    "get nodes": "node ls",
    "get events": "events",
    "get secrets": "secret ls",
    "get volumes": "volume ls",
    "get pvc": "volume ls",
    "get jobs": "job ls",
    "get cronjobs": "cron ls",
    "volume inspect": "volume describe",
    "cron run": "cron trigger",
    "node uncordon": "node undrain",
    "machine ls": "node ls",
    "machine rm": "node rm",
}
ALL_OPTIONS = ("-a", "--all", "-A", "--all-namespaces")  # `zlayer status` always shows everything
FILE_COMMANDS: Mapping[str, str] = {"apply": "deploy", "diff": "plan"}  # kubectl's `-f FILE` is FILE here
SUBCOMMAND_ALIASES: Mapping[str, str] = {"list": "ls", "remove": "rm", "delete": "rm", "inspect": "describe"}
_DEPLOY = "`zlayer deploy FILE`"
_CONVERT = f"`zlayer convert compose.yaml -o FILE`, then {_DEPLOY}"
_END = "`zlayer down DEPLOYMENT` deletes a deployment, `zlayer stop` only stops its replicas"
_CHANGE = f"change the file, then {_DEPLOY}"
_REPLICAS = "`zlayer status` lists replicas; `zlayer logs`, `exec` and `cp` take DEPLOYMENT/SERVICE/REPLICA"
_VARIABLES = "`zlayer env ls DEPLOYMENT` lists variables, `zlayer env set DEPLOYMENT NAME=VALUE` sets one"
_UNSET = "`zlayer env rm DEPLOYMENT NAME`"
_SHOW = "`zlayer env ls DEPLOYMENT`; `zlayer exec DEPLOYMENT/SERVICE -- printenv NAME` prints a stored value"
_DOMAIN = (
    "add it to the endpoint's `host` in zlayer.yaml, as in `host: [example.com, www.example.com]`, and type `zlayer "
    "ship`; point its DNS record to the server"
)
_DATABASE = "`zlayer db shell DEPLOYMENT/SERVICE` opens a database's prompt; `zlayer db url` prints its address"
HINTS: Mapping[str, str] = {  # the words after `zlayer` → what to type instead
    **dict.fromkeys(("config:set", "config set", "variables", "variable", "vars", "env add"), _VARIABLES),
    **dict.fromkeys(("config:unset", "config unset", "env unset"), _UNSET),
    **dict.fromkeys(("config:get", "env get"), _SHOW),
    **dict.fromkeys(("domain", "domains", "domains:add"), _DOMAIN),
    **dict.fromkeys(("connect", "pg:psql", "redis:cli"), _DATABASE),
    **dict.fromkeys(("open", "apps:open"), "`zlayer status` prints each app's URL, and `zlayer ui` the dashboard's"),
    "releases": "`zlayer rollout history DEPLOYMENT`",
    "addons:create": "write a database below `services` in zlayer.yaml, such as `redis: {redis: 7}`, and ship",
    "ps:scale": "`zlayer scale DEPLOYMENT/SERVICE COUNT`",
    "up": f"{_DEPLOY}; for a compose file or a Dockerfile: `zlayer ship`; to convert only: {_CONVERT}",
    "stack": f"convert the compose file: {_CONVERT}",
    "create": _DEPLOY,
    "rm": f"{_END}; for volumes and images: `zlayer volume rm`, `zlayer images rm`",
    "delete": _END,
    "destroy": _END,
    "kill": _END,
    "edit": _CHANGE,
    "patch": _CHANGE,
    "set": _CHANGE,
    "update": _CHANGE,
    "replace": _CHANGE,
    "expose": f"write `expose: public` into an endpoint of the service, then {_DEPLOY}",
    "autoscale": f"write `scale` with `targets` into the file, then {_DEPLOY}",
    "pause": "`zlayer freeze` pauses processes, `zlayer proxy pause` requests, `zlayer rollout pause` a rollout",
    "wait": "`zlayer rollout status DEPLOYMENT` waits until it is ready",
    "history": "`zlayer rollout history DEPLOYMENT`, or `zlayer images ls`",
    "port": "`zlayer status` shows the address of each service",
    "service": "`zlayer status` lists services; `zlayer logs`, `scale` and `restart` take DEPLOYMENT/SERVICE",
    "container": _REPLICAS,
    "alloc": _REPLICAS,
    "network": "each deployment automatically has its own network; see `zlayer describe`",
    "system": "`zlayer images prune` frees disk space, `zlayer doctor` checks the machine, `zlayer status` the node",
    "swarm": "`zlayer token create` on a server, then `zlayer join` on the other machine",
    "cluster-info": "`zlayer status`, `zlayer node ls`",
    "auth": "`zlayer access`",
    "label": "`zlayer node label`; for services write `labels` into the file",
    "taint": "`zlayer node cordon` keeps new replicas away; the file's `placement` says where a service runs",
    "build": "`zlayer ship` builds and deploys; to send a built image: `docker save IMAGE | zlayer push -`",
    "load": "`zlayer push FILE`",
    "tag": "give the name after the file: `zlayer push FILE NAME`",
    "init": "`zlayer serve` runs a node, `zlayer setup` installs what it needs",
    "agent": "`zlayer serve` runs a node",
    "server": "`zlayer serve` runs a node",
    "get ingress": "`zlayer status` shows the URLs, `zlayer certificate ls` the certificates",
    "volume create": "a volume is created when a service uses it; `zlayer volume restore` creates one from an archive",
    "save": "the node sends its images to a registry only: `zlayer push NAME REGISTRY/NAME`",
    "secret create": "`zlayer secret set NAME`",
    "secret get": "secrets are not shown; `zlayer db url DEPLOYMENT/SERVICE` prints a database's login, and "
    "`zlayer exec DEPLOYMENT/SERVICE -- env` the secrets with which a replica started",
    "volume prune": "`zlayer volume ls` shows which volumes are unused; `zlayer volume rm` deletes them",
}


def resolve_alias(ctx: click.Context, args: list[str]) -> tuple[str, click.Command, list[str]] | None:
    """Return name, command and arguments for an unknown command; None if it is not an alias.

    Raises click.UsageError with what to type instead.
    """
    parents: list[str] = []
    parent = ctx
    while parent.parent is not None:
        parents.insert(0, parent.info_name or "")
        parent = parent.parent
    word, arguments = args[0], args[1:]
    path = " ".join([*parents, word])
    if path == "version":
        return word, click.Command("version", callback=lambda: click.echo(f"zlayer, version {__version__}")), arguments
    if path == "checkpoint":  # kept for programs that call it; not listed, because the node always refuses it
        from zlayer.cli.app.freeze import checkpoint

        return word, checkpoint, arguments
    if word == "help":  # as in `docker help COMMAND`
        if arguments and isinstance(ctx.command, click.Group):
            name, command, _ = ctx.command.resolve_command(ctx, arguments)
            return name or word, command or ctx.command, [*arguments[1:], "--help"]
        return word, click.Command("help", callback=lambda: click.echo(ctx.get_help())), arguments
    if path in FILE_COMMANDS:
        return _find_command(ctx, FILE_COMMANDS[path], _without_file_option(arguments))
    if path in ALIASES:
        return _find_command(
            ctx, ALIASES[path], [word for word in arguments if word not in ALL_OPTIONS or ALIASES[path] != "status"]
        )
    if path == "compose":
        from zlayer.cli.compose_aliases import translate_compose

        raise click.UsageError(f"No such command 'compose' here: {translate_compose(arguments)}.", ctx)
    if path in HINTS:
        raise click.UsageError(f"No such command {path!r} here: {HINTS[path]}.", ctx)
    group = ctx.command
    if (
        parents
        and word in SUBCOMMAND_ALIASES
        and isinstance(group, click.Group)
        and group.get_command(ctx, SUBCOMMAND_ALIASES[word])
    ):
        return _find_command(ctx, " ".join([*parents, SUBCOMMAND_ALIASES[word]]), arguments)
    return None


def _find_command(ctx: click.Context, path: str, args: list[str]) -> tuple[str, click.Command, list[str]]:
    command, name = ctx.find_root().command, ""
    for name in path.split():
        assert isinstance(command, click.Group)  # noqa: S101 - a test checks all aliases
        subcommand = command.get_command(ctx, name)
        assert subcommand is not None  # noqa: S101
        command = subcommand
    return name, command, args


def _without_file_option(args: list[str]) -> list[str]:
    """Remove kubectl's option before a file's name."""
    return [word.removeprefix("--filename=").removeprefix("-f=") for word in args if word not in ("-f", "--filename")]
