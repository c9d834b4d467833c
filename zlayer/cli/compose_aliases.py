"""Translates a `docker compose` command line into zlayer commands, with the user's own services, numbers and files."""

import shlex
from collections.abc import Callable, Mapping, Sequence

import msgspec

# Options with a value: those before the subcommand, those of all subcommands, and short ones that are flags elsewhere.
_GLOBAL_OPTIONS = ("-f", "--file", "-p", "--project-name", "--profile", "--env-file", "--project-directory", "--ansi")
_VALUE_OPTIONS = (
    *("-n", "--tail", "--since", "--until", "--index", "-u", "--user", "-w", "--workdir", "-e", "--env", "--timeout"),
    *("--scale", "--pull", "--rmi", "--wait-timeout", "--entrypoint", "--name", "--label", "--volume", "--publish"),
)
_SHORT_VALUE_OPTIONS: Mapping[str, tuple[str, ...]] = {
    "run": ("-v", "-p", "-l"),
    **dict.fromkeys(("up", "down", "stop", "restart"), ("-t",)),
}
_PROCESS_OPTIONS = {"-u": "-u", "--user": "-u", "-w": "-w", "--workdir": "-w", "-e": "-e", "--env": "-e"}
_COMMON_OPTIONS: Mapping[str, Mapping[str, str]] = {  # options that zlayer's command has as well, under its own name
    "logs": {
        "-f": "-f",
        "--follow": "-f",
        "-n": "-n",
        "--tail": "-n",
        "--since": "--since",
        "-t": "-t",
        "--timestamps": "-t",
    },
    "exec": _PROCESS_OPTIONS,
    "run": _PROCESS_OPTIONS,
}
_UNNAMED = "DEPLOYMENT"  # a placeholder; `zlayer status` lists the names


class _ComposeCommand(msgspec.Struct, frozen=True):
    subcommand: str
    options: tuple[tuple[str, str], ...]  # in order; a flag has an empty value
    operands: tuple[str, ...]
    project: str = _UNNAMED
    files: tuple[str, ...] = ()

    def has(self, *names: str) -> bool:
        return any(name in names for name, _ in self.options)

    def value(self, name: str) -> str:
        return next((value for option, value in self.options if option == name), "")

    def common_options(self) -> list[str]:
        """Return the options that zlayer's command has as well."""
        names = _COMMON_OPTIONS.get(self.subcommand, {})
        return [word for name, value in self.options if name in names for word in (names[name], value) if word]

    def target(self, service: str) -> str:
        return f"{self.project}/{service}"

    def replica(self, service: str) -> str:
        """Return the service's target, with the replica of `--index` if that is given."""
        index = self.value("--index")
        return self.target(service) + (f"/{index}" if index else "")


def translate_compose(words: Sequence[str]) -> str:
    """Return what to type instead of `docker compose WORDS`."""
    global_options, rest = _split_options(words, "")
    subcommand = rest[0] if rest else ""
    options, operands = _split_options(rest[1:], subcommand)
    projects = [value for name, value in global_options if name in ("-p", "--project-name")]
    command = _ComposeCommand(
        subcommand,
        tuple(options),
        tuple(operands),
        projects[-1] if projects else _UNNAMED,
        tuple(value for name, value in global_options if name in ("-f", "--file")),
    )
    translate = TRANSLATIONS.get(subcommand)
    if translate is not None:
        return translate(command)
    return f"{_up(command)}; then `zlayer status`, `zlayer logs`, `zlayer down`"


def _split_options(words: Sequence[str], subcommand: str) -> tuple[list[tuple[str, str]], list[str]]:
    """Separate options from other words. Options may follow the names of services, but not the command of exec or
    run."""
    options: list[tuple[str, str]] = []
    operands: list[str] = []
    with_value = (*_VALUE_OPTIONS, *_SHORT_VALUE_OPTIONS.get(subcommand, ())) if subcommand else _GLOBAL_OPTIONS
    rest = list(words)
    while rest:
        word = rest.pop(0)
        if not word.startswith("-") or word == "-":
            operands.append(word)
            if subcommand in ("", "exec", "run"):
                return options, operands + rest
            continue
        name, equals_sign, value = word.partition("=")
        if not name.startswith("--") and len(name) > 2:  # `-it`, `-n5`
            first = name[:2]
            if first in with_value:
                options.append((first, word[2:]))
            else:
                options += [(f"-{letter}", "") for letter in name[1:]]
        elif equals_sign or name not in with_value:
            options.append((name, value))
        else:
            options.append((name, rest.pop(0) if rest else ""))
    return options, operands


def _zlayer(*words: str) -> str:
    """Return a command that the user can paste. Placeholders such as DEPLOYMENT stay."""
    return f"`zlayer {shlex.join(words)}`"


def _up(compose: _ComposeCommand) -> str:
    files = compose.files or ("compose.yaml",)
    if len(files) == 1:
        return f"{_zlayer('ship', *files)}; to convert it once: {_zlayer('convert', *files, '-o', 'FILE')}"
    return f"convert the compose file: {_zlayer('convert', *files, '-o', 'FILE')}, then `zlayer deploy FILE`"


def _down(compose: _ComposeCommand) -> str:
    if compose.operands:  # `zlayer down` deletes the whole deployment
        return _for_each_target("stop")(compose)
    down = _zlayer("down", compose.project)
    if not compose.has("-v", "--volumes"):
        return f"{down}; volumes stay"
    remove = _zlayer("volume", "rm", compose.target("NAME"))
    return f"{down}, then `zlayer volume ls` and {remove} for each volume to delete"


def _logs(compose: _ComposeCommand) -> str:
    target = compose.project
    if len(compose.operands) == 1:
        target = compose.replica(compose.operands[0])
    return _zlayer("logs", target, *compose.common_options())


def _exec(compose: _ComposeCommand) -> str:
    service, *command = compose.operands or ("SERVICE",)
    terminal = () if compose.has("-T", "--no-tty", "-d", "--detach") else ("-it",)
    options = compose.common_options()
    return _zlayer("exec", *terminal, *options, compose.replica(service), "--", *(command or ("sh",)))


def _run(compose: _ComposeCommand) -> str:
    service, *command = compose.operands or ("SERVICE",)
    return _zlayer("run", *compose.common_options(), compose.target(service), "--", *(command or ("COMMAND",)))


def _scale(compose: _ComposeCommand) -> str:
    counts = [operand.partition("=") for operand in compose.operands] or [("SERVICE", "=", "N")]
    return ", ".join(_zlayer("scale", compose.target(service), count or "N") for service, _, count in counts)


def _cp(compose: _ComposeCommand) -> str:
    paths = compose.operands or ("SERVICE:PATH", ".")
    return _zlayer("cp", *(compose.target(path) if ":" in path else path for path in paths))


def _for_each_target(name: str) -> Callable[[_ComposeCommand], str]:
    """Return a translation to a command that takes a deployment or a service."""

    def translate(compose: _ComposeCommand) -> str:
        targets = [compose.target(service) for service in compose.operands] or [compose.project]
        return ", ".join(_zlayer(name, target) for target in targets)

    return translate


def _for_each_service(name: str) -> Callable[[_ComposeCommand], str]:
    """Return a translation to a command that takes a service."""

    def translate(compose: _ComposeCommand) -> str:
        services = compose.operands or ("SERVICE",)
        return ", ".join(_zlayer(name, compose.target(service)) for service in services)

    return translate


def _status(compose: _ComposeCommand) -> str:
    return _zlayer("status", *(() if compose.project == _UNNAMED else (compose.project,)))


TRANSLATIONS: Mapping[str, Callable[[_ComposeCommand], str]] = {
    "up": _up,
    "create": _up,
    "down": _down,
    "rm": _for_each_target("stop"),  # `stop` also removes the containers
    "ps": _status,
    "ls": _status,
    "port": _status,
    "logs": _logs,
    "exec": _exec,
    "run": _run,
    "scale": _scale,
    "cp": _cp,
    "start": _for_each_target("start"),
    "stop": _for_each_target("stop"),
    "kill": _for_each_target("stop"),
    "restart": _for_each_target("restart"),
    "events": _for_each_target("events"),
    "pause": _for_each_service("freeze"),
    "unpause": _for_each_service("thaw"),
    "attach": _for_each_service("attach"),
    "top": lambda _: "`zlayer top`",
    "stats": lambda _: "`zlayer top`",
    "images": lambda _: "`zlayer images ls`",
    "volumes": lambda _: "`zlayer volume ls`",
    "wait": lambda compose: _zlayer("rollout", "status", compose.project),
    "pull": lambda _: "`zlayer deploy FILE`, which pulls the images before it replaces a container",
    "build": lambda _: "build with `docker compose build`, then `docker save IMAGE | zlayer push -`",
    "push": lambda _: "`docker save IMAGE | zlayer push -`",
    "config": lambda compose: f"{_zlayer('convert', *(compose.files or ('compose.yaml',)))} prints the deployment file",
    "version": lambda _: "`zlayer --version`",
}
