"""Applies `.gitignore` files by gitignore(5), for a checkout that git cannot read.

CI jobs in containers often have no git, no `.git`, or a checkout of another user, which git refuses.
"""

import codecs
import contextlib
import os
import re
from collections.abc import Iterable
from functools import cache
from pathlib import Path
from typing import NamedTuple

_PART = re.compile(r"(?<![^/])(?:\*\*+(?:/|$))+|\*+|\\.|\[[^]]+\]|.")


class _Rule(NamedTuple):
    path: re.Pattern[str]  # from the folder of its file
    is_negated: bool
    is_for_folders: bool


def select_ignored(root: Path, paths: Iterable[Path]) -> set[Path]:
    """Return the paths that the files in `root` and below it ignore. The paths need not exist."""
    read_rules = cache(lambda parts: _read_rules(root.joinpath(*parts, ".gitignore")))

    @cache
    def is_ignored(parts: tuple[str, ...], is_parent: bool) -> bool:
        if len(parts) > 1 and is_ignored(parts[:-1], True):
            return True
        for depth in reversed(range(len(parts))):
            name = "/".join(parts[depth:])
            for rule in (rule for rule in reversed(read_rules(parts[:depth])) if rule.path.fullmatch(name)):
                if is_parent or not rule.is_for_folders or root.joinpath(*parts).is_dir():
                    return not rule.is_negated
        return False

    return {path for path in paths if path.is_relative_to(root) and is_ignored(path.parts[len(root.parts) :], False)}


def _read_rules(file: Path) -> list[_Rule]:
    rules = []
    for raw in file.read_bytes().removeprefix(codecs.BOM_UTF8).split(b"\n") if file.is_file() else ():
        line = re.sub(r"(?<!\\) +$", "", os.fsdecode(raw).removesuffix("\r"))
        if (pattern := line.removeprefix("!").removesuffix("/")) and not line.startswith("#"):
            anchored = pattern.removeprefix("/") if "/" in pattern else f"**/{pattern}"
            with contextlib.suppress(re.error):  # an invalid pattern matches nothing
                rules.append(_Rule(re.compile(_PART.sub(_translate, anchored)), line[0] == "!", line[-1] == "/"))
    return rules


def _translate(match: re.Match[str]) -> str:
    part, is_first = match[0], match.string[: match.start()][-1:] in ("", "/")
    if part.startswith("**") and part.endswith("/"):
        return "(?:.*/)?"
    if part.startswith("*"):
        return ".*" if part != "*" and is_first and match.end() == len(match.string) else "[^/]*"
    if part.startswith("[") and len(part) > 1:
        return "(?!/)[" + re.sub("^!", "^", part[1:]).replace("[", r"\[")
    return "[^/]" if part == "?" else re.escape(part[-1])
