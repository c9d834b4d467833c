"""`--delete-files`: the user's answer when a command would delete data outside of volumes.

The answer holds for one command. `--yes` is none, because scripts have it for other reasons.
"""

import os
import shlex
import sys
from collections.abc import Callable, Sequence
from typing import TypeVar

import click
from click.core import ParameterSource

from zlayer.cli import API_OPTIONS, TYPED_WORDS
from zlayer.cli.output import printable
from zlayer.client.api_client import ApiError, with_deleted_files

T = TypeVar("T")

_OPTION = "--delete-files"
_GIVEN_UP = "zlayer.given-up"  # key in `Context.meta`; missing: the command lacks the option


def _store_paths(ctx: click.Context, _: click.Parameter, paths: tuple[str, ...]) -> None:
    if relative := [path for path in paths if not path.startswith("/")]:
        raise click.BadParameter(f"{relative[0]!r} is no absolute path in the container, such as /app/sessions")
    ctx.meta[_GIVEN_UP] = [*paths]


DELETE_FILES = click.option(
    _OPTION,
    metavar="PATH",
    multiple=True,
    expose_value=False,
    callback=_store_paths,
    help="Let this command delete what replicas have written at this path, outside of volumes; may be repeated.",
)


def list_given_up() -> Sequence[str]:
    """Return the paths that the user of this command has given up so far; none in a Python program."""
    ctx = click.get_current_context(silent=True)
    return () if ctx is None else tuple(ctx.meta.get(_GIVEN_UP, ()))


def send_guarded(path: str, send: Callable[[str], T], *, can_repeat: bool = True) -> T:
    """Call `send` with the request's path and the paths that the user has given up. See `ask_on_refusal`."""
    return ask_on_refusal(lambda: send(with_deleted_files(path, list_given_up())), can_repeat=can_repeat)


def ask_on_refusal(send: Callable[[], T], *, can_repeat: bool = True) -> T:
    """Call `send`, and again if the server refuses to delete files that a user at a terminal then gives up.

    Raises ApiError; in a refusal, `fix` starts with the command that deletes the files.
    """
    while True:
        try:
            return send()
        except ApiError as refusal:
            if not (refusal.files and _has_option()):
                raise
            if can_repeat and ask_to_delete(refusal.files, f"{refusal.what}. Delete these files, and continue?"):
                continue
            from zlayer.model.storage.data_files import join_advice  # slow to import

            refusal.fix = join_advice([advise_deletion(refusal.files), *(refusal.alternatives or ())])
            raise


def ask_to_delete(paths: Sequence[str], question: str) -> bool:
    """Return whether a user at a terminal gives up these paths for the rest of the command."""
    ctx = click.get_current_context(silent=True)
    if ctx is None or not _has_option() or set(paths) <= set(list_given_up()):
        return False
    is_unattended = ctx.params.get("yes", os.environ.get("ZLAYER_AUTO_CONFIRM")) or not sys.stdin.isatty()
    if is_unattended or not click.confirm(printable(question), err=True):
        return False
    ctx.meta[_GIVEN_UP] += paths
    return True


def advise_deletion(paths: Sequence[str]) -> str:
    """Return the advice with the typed command, extended by the option for each path."""
    ctx = click.get_current_context(silent=True)
    typed: list[str] = [] if ctx is None else [*ctx.meta.get(TYPED_WORDS, ())]
    options = [word for path in paths for word in (_OPTION, path)]
    # The value of a variable may be a key, which no message repeats. Without its value, `env set` asks for it
    assignments = [] if ctx is None else [word for word in ctx.params.get("variables", ()) if "=" in word]
    if ctx is None or not typed or (assignments and (ctx.params.get("from_file") or ctx.params["variables"][1:])):
        return f"to delete the files this once, repeat the command with {shlex.join(options)}"
    words = [word.partition("=")[0] if word in assignments else word for word in typed]
    end = words.index("--") if "--" in words else len(words)
    command = ["zlayer", *_list_api_options(ctx.find_root()), *words[:end], *options, *words[end:]]
    return f"to delete the files this once: `{shlex.join(command)}`"


def _has_option() -> bool:
    ctx = click.get_current_context(silent=True)
    return ctx is not None and _GIVEN_UP in ctx.meta


def _list_api_options(root: click.Context) -> list[str]:
    typed = (name for name in API_OPTIONS if root.get_parameter_source(name) is ParameterSource.COMMANDLINE)
    return [word for name in typed for word in (f"--{name}", str(root.params[name]))]
