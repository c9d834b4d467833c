"""`zlayer completion SHELL`: prints a completion script.

The script contains the names of commands and options, so that completing them starts no process. For names on the node,
such as deployments, it calls `zlayer --names`: see `live_names`.
"""

import os
import shlex
from pathlib import Path
from typing import NamedTuple

import click

from zlayer.cli.lazy import command_contexts
from zlayer.errors import HostError

SHELLS = ("bash", "zsh", "fish")
OPTION_KINDS = {"--context": "contexts", "--node": "nodes", "--deployment": "deployments", "--grant": "deployments"}
ARGUMENT_KINDS = {  # by the argument's name in the usage line, without brackets
    "DEPLOYMENT": "deployments",
    "DEPLOYMENTS": "deployments",
    "DEPLOYMENT/SERVICE": "services",
    "DEPLOYMENT/SERVICE[/REPLICA]": "services,replicas",
    "DEPLOYMENT[/SERVICE]": "deployments,services",
    "DEPLOYMENT[/SERVICE[/REPLICA]]": "deployments,services",
    "DEPLOYMENT[/SERVICE[/REPLICA]]|URL": "deployments,services",
    "DEPLOYMENT/SERVICE[/RUN]": "jobs",
    "DEPLOYMENT/NAME[/REPLICA]": "volumes",
    "NODE": "nodes",
}
NAME_KINDS = {  # of arguments that are just called NAME, by command
    "node": "nodes",
    "secret": "secrets",
    "volume": "volumes",
    "ctx use": "contexts",
    "ctx rm": "contexts",
}


@click.command()
@click.argument("shell", type=click.Choice(SHELLS), required=False)
@click.option("--install", is_flag=True, help="Write the script where the shell looks for it, and print the path.")
@click.pass_context
def completion(ctx: click.Context, shell: str | None, install: bool) -> None:
    """Print a script that completes commands, options, and names of deployments, services, replicas, volumes, nodes and
    contexts. SHELL is by default the one that you use.

    \b
    Examples:
      zlayer completion --install
      source <(zlayer completion bash)
      zlayer completion fish > ~/.config/fish/completions/zlayer.fish
    """
    name = shell or Path(os.environ.get("SHELL", "")).name
    if name not in SHELLS:
        raise click.UsageError(f"name a shell: {', '.join(SHELLS)}")
    commands = [_completable(command) for command in command_contexts(ctx.find_root().command, "zlayer")]
    text = {"bash": _bash, "zsh": _zsh, "fish": _fish}[name](commands)
    if not install:
        click.echo(text, nl=False)
        return
    path, hint = _install_path(name)
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    except OSError as exc:
        raise HostError(
            f"cannot write {path}", why=exc.strerror or str(exc), fix="print the script, and save it there"
        ) from exc
    click.echo(f"{path} is written; {hint}")


def _install_path(shell: str) -> tuple[Path, str]:
    """Return where the shell loads completion scripts from, and what the user must do for it."""
    hint = "open a new shell"
    if shell == "fish":
        return _xdg_folder("XDG_CONFIG_HOME", "~/.config") / "fish" / "completions" / "zlayer.fish", hint
    if shell == "bash":
        path = _xdg_folder("XDG_DATA_HOME", "~/.local/share") / "bash-completion" / "completions" / "zlayer"
        has_package = any(
            Path(folder, "bash-completion/bash_completion").exists() for folder in ("/usr/share", "/opt/homebrew")
        )
        return path, hint if has_package else f"without the package bash-completion, add to ~/.bashrc: . {path}"
    if os.access("/usr/local/share/zsh/site-functions", os.W_OK):
        return Path("/usr/local/share/zsh/site-functions/_zlayer"), hint
    path = Path("~/.zfunc/_zlayer").expanduser()
    return path, "add to ~/.zshrc, before compinit: fpath+=~/.zfunc"


def _xdg_folder(variable: str, default: str) -> Path:
    folder = os.environ.get(variable, "")
    return Path(folder) if Path(folder).is_absolute() else Path(default).expanduser()


class _Completable(NamedTuple):
    """What can follow one command. `kinds`: the kinds of names, by argument; an empty one stands for files."""

    command: str
    subcommands: list[str]
    options: list[str]
    valued_options: list[str]  # options that take the next word
    kinds: list[str]
    is_last_repeated: bool  # the last argument takes several words

    @property
    def kinds_pattern(self) -> str:
        """The kinds as the scripts read them, such as `services|volumes+`; `+`: the last argument may be repeated."""
        return "|".join(self.kinds) + "+" * self.is_last_repeated if any(self.kinds) else ""


def _completable(ctx: click.Context) -> _Completable:
    command, path = ctx.command, " ".join(ctx.command_path.split()[1:])
    options = [param for param in command.get_params(ctx) if isinstance(param, click.Option)]
    arguments = [  # without the words of another program's command
        param
        for param in command.get_params(ctx)
        if isinstance(param, click.Argument) and param.type is not click.UNPROCESSED
    ]
    return _Completable(
        command=path,
        subcommands=command.list_commands(ctx) if isinstance(command, click.Group) else [],
        options=[name for param in options for name in (*param.opts, *param.secondary_opts) if name.startswith("--")],
        valued_options=[name for param in options if not param.is_flag and not param.count for name in param.opts],
        kinds=[_kinds_of_argument(path, param.make_metavar(ctx)) for param in arguments],
        is_last_repeated=bool(arguments) and arguments[-1].nargs == -1,
    )


def _kinds_of_argument(command: str, metavar: str) -> str:
    label = metavar.removesuffix("...").removesuffix("…")
    label = label[1:-1] if label.startswith("[") else label
    kinds = ARGUMENT_KINDS.get(label, "")
    if label == "NAME":
        kinds = NAME_KINDS.get(command, NAME_KINDS.get(command.partition(" ")[0], ""))
    return kinds.replace("services", "jobs") if command.startswith(("job", "cron")) else kinds


def _bash(commands: list[_Completable]) -> str:
    return f"""\
_zlayer() {{
  local typed="${{COMP_WORDS[COMP_CWORD]}}" command="" word="" next="" names="" kinds="" at=0 value=""
  for word in "${{COMP_WORDS[@]:1:COMP_CWORD-1}}"; do
{_read_word(commands)}
  done
{_choose_names(commands)}
  if [ -n "$kinds" ]; then
    names="$("${{COMP_WORDS[0]}}" --names "$kinds" "${{COMP_WORDS[@]:1:COMP_CWORD-1}}" 2>/dev/null)"
    compopt +o default 2>/dev/null
  fi
  COMPREPLY=()  # macOS has bash 3.2, without mapfile
  while IFS= read -r word; do COMPREPLY+=("$word"); done < <(compgen -W "$names" -- "$typed")
}}
complete -o default -F _zlayer zlayer
"""


def _zsh(commands: list[_Completable]) -> str:
    return f"""\
#compdef zlayer
_zlayer() {{
  local typed="$PREFIX" command="" word="" next="" names="" kinds="" at=0 value=""
  for word in "${{(@)words[2,CURRENT-1]}}"; do
{_read_word(commands)}
  done
{_choose_names(commands)}
  if [ -n "$kinds" ]; then
    names="$("${{words[1]}}" --names "$kinds" "${{(@)words[2,CURRENT-1]}}" 2>/dev/null)"
    compadd -- ${{=names}}
    return
  fi
  compadd -- ${{=names}} || _files
}}
if [ "${{funcstack[1]}}" = _zlayer ]; then _zlayer "$@"; else compdef _zlayer zlayer; fi
"""


def _read_word(commands: list[_Completable]) -> str:
    """Return shell code (bash and zsh) that reads one typed word: a part of the command's name, an option, its value or
    an argument."""
    known = "," + ",".join(entry.command for entry in commands if entry.command) + ","
    valued = "," + ",".join(f"{entry.command}:{name}" for entry in commands for name in entry.valued_options) + ","
    return f"""\
    if [ -n "$value" ]; then value=""; continue; fi
    case "$word" in
      --*=*) continue ;;
      -*) case {shlex.quote(valued)} in *",$command:$word,"*) value="$word" ;; esac; continue ;;
    esac
    next="${{command:+$command }}$word"
    case {shlex.quote(known)} in *",$next,"*) command="$next"; at=0 ;; *) at=$((at + 1)) ;; esac"""


def _choose_names(commands: list[_Completable]) -> str:
    """Return shell code (bash and zsh) that sets `names`, or `kinds` for names from the node; neither means files."""
    options = [f"    {name}) kinds={kind} ;;" for name, kind in OPTION_KINDS.items()]
    cases = [
        f"    {shlex.quote(entry.command)}) names={shlex.quote(' '.join([*entry.subcommands, *entry.options]))}"
        + (f" kinds={shlex.quote(entry.kinds_pattern)}" if entry.kinds_pattern else "")
        + " ;;"
        for entry in commands
    ]
    return "\n".join(
        [
            '  if [ -n "$value" ]; then case "$value" in',
            *options,
            '    -d) case "$command" in logs) kinds=deployments ;; esac ;;',
            '  esac; else case "$command" in',
            *cases,
            "  esac; fi",
            '  while [ "$at" -gt 0 ] && [ "$kinds" != "${kinds#*|}" ]; do kinds="${kinds#*|}"; at=$((at - 1)); done',
            '  case "$kinds" in *+) ;; *) [ "$at" -gt 0 ] && [ -z "$value" ] && kinds="" ;; esac',
            '  kinds="${kinds%%|*}"; kinds="${kinds%+}"',
            '  case "$typed" in -*) kinds="" ;; *) case "$names" in -*) names="" ;; esac ;; esac',
        ]
    )


def _fish(commands: list[_Completable]) -> str:
    lines = []
    for entry in commands:
        typed = [f"__fish_seen_subcommand_from {name}" for name in entry.command.split()]
        # fish only checks which words were typed, so `zlayer volume backup` also matches `backup`: exclude `volume`.
        parents = [other.command for other in commands if entry.command in other.subcommands and other.command]
        excluded = " ".join((*parents, *entry.subcommands))
        not_typed = [f"not __fish_seen_subcommand_from {excluded}"] if excluded else []
        condition = shlex.quote("; and ".join([*typed, *not_typed]) or "true")
        lines += [f"complete -c zlayer -n {condition} -f -a {name}" for name in entry.subcommands]
        lines += [
            f"complete -c zlayer -n {condition} -l {name[2:]}{_fish_value(name, entry)}" for name in entry.options
        ]
        if kinds := ",".join(dict.fromkeys(kind for kind in entry.kinds if kind)):
            no_files = "-f " if all(entry.kinds) else ""
            lines.append(f"complete -c zlayer -n {condition} {no_files}-a {_fish_names(kinds)}")
    return "\n".join(lines) + "\n"


def _fish_value(option: str, command: _Completable) -> str:
    """Return fish's arguments for an option's value: names of a kind, files, or none."""
    if option not in command.valued_options:
        return ""
    return f" -x -a {_fish_names(OPTION_KINDS[option])}" if option in OPTION_KINDS else " -r"


def _fish_names(kinds: str) -> str:
    return shlex.quote(f"(zlayer --names {kinds} (commandline -opc)[2..-1] 2>/dev/null)")
