"""Moves passwords out of the commands and health checks of a service, where its image is known to have a shell."""

import posixpath
import re
import shlex
from collections.abc import Callable, Collection, Iterator, Sequence
from typing import Any

from zlayer.convert.script_passwords import find_known, find_passwords, with_variables
from zlayer.convert.service_draft import ServiceDraft

# These images have `sh`, and an entrypoint that prepares the data and leaves root only if it gets the server's command
_OFFICIAL = re.compile(
    r"(?:docker\.io/)?(?:(?:library/)?(?:redis|postgres|mysql|mariadb|mongo)|valkey/valkey)(?:[:@].*)?"
)
_NAMED_ALIKE = re.compile(r".*/(?:redis|postgres|mysql|mariadb|mongo|valkey)(?:[:@][^/]*)?")
ENTRYPOINT = "docker-entrypoint.sh"
_SHELLS = ("sh", "bash", "ash", "dash")
_SCRIPT_OPTION = re.compile(r"-[elux]*c[elux]*")


def move_from_commands(draft: ServiceDraft, known: Collection[str], variable_for: Callable[[str], str]) -> None:
    """Replace passwords by variables, which a shell inserts. The arguments are those of `with_variables`."""

    def rewrite(words: list[str], *, has_shell: bool, program: Sequence[str] = ()) -> list[str]:
        if (at := _find_script(words)) is not None:
            return [*words[:at], with_variables(words[at], known, variable_for), *words[at + 1 :]]
        script = shlex.join(["exec", *program, *words])
        rewritten = with_variables(script, known, variable_for) if has_shell else script
        return words if rewritten == script else ["sh", "-c", rewritten]

    image = draft.get("x-public-image") or draft.get("image")  # `import docker` gives images other names
    is_official = not draft.context and image is not None and _OFFICIAL.fullmatch(image.text) is not None
    is_copy = not is_official and _is_copy_with_password(draft, known)
    has_script = any(_find_script(words) is not None for _, words in _list_commands(draft))
    has_shell = is_official or is_copy or has_script
    command, check = draft.fields.get("command", {}), _check(draft)
    entrypoint, args = command.get("entrypoint"), command.get("args", [])
    if entrypoint:
        words = rewrite([*entrypoint, *args], has_shell=has_shell)
        if words != [*entrypoint, *args]:
            count = 2 if _find_script([*entrypoint, *args]) is None else len(entrypoint)
            command.update(entrypoint=words[:count], args=words[count:])
    elif args and is_copy and entrypoint is None and _find_script(args) is None:
        words = rewrite(args, has_shell=True, program=[ENTRYPOINT])
        if words != args:  # the shell comes first, because a changed script may not run other programs
            command.update(entrypoint=words[:2], args=words[2:])
    elif args:  # an unknown entrypoint may not run `sh`, or may skip its preparations for it
        command["args"] = rewrite(args, has_shell=is_official and entrypoint is None, program=[ENTRYPOINT])
    if isinstance(check.get("command"), str):
        check["command"] = with_variables(check["command"], known, variable_for)
    elif "command" in check:
        check["command"] = rewrite(check["command"], has_shell=has_shell)


def find_in_commands(draft: ServiceDraft) -> Iterator[tuple[str, str]]:
    """Yield the field and the value of each password that the commands of a service pass by an option or a URL."""
    for field, words in _list_commands(draft):
        at = _find_script(words)
        yield from ((field, value) for value in find_passwords(shlex.join(words) if at is None else words[at]))


def _is_copy_with_password(draft: ServiceDraft, known: Collection[str]) -> bool:
    """Return whether a command has a password, and the image has the name and the entrypoint of an official one, as
    in a mirror. The name alone shows no shell: other makers use it, too."""
    image, direct = draft.get("image"), draft.project.direct
    if direct is None or draft.context or image is None or not _NAMED_ALIKE.fullmatch(image.text):
        return False
    has_known = any(find_known(word, known) for _, words in _list_commands(draft) for word in words)
    return (has_known or any(find_in_commands(draft))) and list(direct.entrypoint_of(image.text)) == [ENTRYPOINT]


def _list_commands(draft: ServiceDraft) -> Iterator[tuple[str, list[str]]]:
    command, test = draft.fields.get("command", {}), _check(draft).get("command", [])
    yield "command", [*command.get("entrypoint", ()), *command.get("args", ())]
    yield "health.check.command", ["sh", "-c", test] if isinstance(test, str) else test


def _check(draft: ServiceDraft) -> dict[str, Any]:
    check: dict[str, Any] = draft.fields.get("health", {}).get("check", {})
    return check


def _find_script(words: Sequence[str]) -> int | None:
    """Return the index of the script in `sh -c SCRIPT`, or None for any other command."""
    is_shell = len(words) > 2 and posixpath.basename(words[0]) in _SHELLS and _SCRIPT_OPTION.fullmatch(words[1])
    return 2 if is_shell else None
