"""Finds passwords in commands, and replaces them by variables of a shell."""

import re
import shlex
from collections.abc import Callable, Collection, Iterator, Sequence

from zlayer.convert.variables import is_secret_value

_OPTION = (
    r"--?(?!no-|skip-|ask-)[\w.-]*(?:password|passwd|passphrase|secret|token|api-?key|requirepass|masterauth|-pass)"
)
_BEFORE_VALUE = re.compile(rf"(?i:{_OPTION})=|[A-Z_]*(?:PASSWORD|PWD|SECRET|TOKEN|REDISCLI_AUTH)=")
_WHOLE_OPTION = re.compile(_OPTION, re.IGNORECASE)
_IN_URL = re.compile(r"://[^/?#\s:@]*:([^/?#\s@]+)@|[?&;](?i:password)=([^\s;&#]+)")
# Programs whose short option takes a password; `-p` is a port for most others
_REDIS_CLIENT = re.compile(r"(?:.*/)?(?:redis|valkey|keydb)-cli")
_MYSQL_CLIENT = re.compile(r"(?:.*/)?(?:mysql|mariadb)(?:-?admin|-?dump)?")
_MONGO_CLIENT = re.compile(r"(?:.*/)?mongo(?:sh|dump|restore)?")
_TOKEN = re.compile(r"""(?P<word>(?:'[^']*'|"(?:\\.|[^"\\])*"|\\.|[^\s'"\\;&|<>()])+)|[;&|\n]""", re.DOTALL)
_SINGLE_QUOTED = re.compile(r"""'[^']*'|("(?:\\.|[^"\\])*")|\\.""", re.DOTALL)
_NESTED = re.compile(r"<<|`|\$\(|(?:^|\s)#")  # here-documents, substitutions and comments have other rules for quotes
_MIN_CHARS = 6
_MIN_LOWER_CASE_CHARS = 16

Span = tuple[int, int]


def is_distinctive(value: str) -> bool:
    """Return whether another occurrence of a value is the same password. `postgres` may be a user, `3600` a time."""
    if len(value) < _MIN_CHARS or value.isdigit() or value.startswith(("/", "http://", "https://")):
        return False
    return len(value) >= _MIN_LOWER_CASE_CHARS or re.search(r"[^a-z_.-]", value) is not None


def may_be_key(value: str) -> bool:
    """Return whether a value may be a key or password, also a URL with one, and is no setting such as `oidc`."""
    return is_distinctive(value) or re.match(r"https?://[^/]*(@|/.*\d)", value) is not None


def find_known(text: str, known: Collection[str]) -> list[Span]:
    """Return where a text contains one of the values. Of overlapping ones, the first and longest counts."""
    present = sorted((value for value in known if value in text), key=len, reverse=True)
    return [match.span() for match in re.finditer("|".join(map(re.escape, present)), text)] if present else []


def find_passwords(script: str) -> list[str]:
    """Return the values that a script passes as passwords. Also reads scripts that `with_variables` refuses."""
    return [word[start:end] for _, word, spans in _read_words(_without_nesting(script), ()) for start, end in spans]


def with_variables(script: str, known: Collection[str], variable_for: Callable[[str], str]) -> str:
    """Return the script with `"$NAME"` in place of each password; unchanged if its quoting is not understood.

    `known`: values that are passwords wherever they occur. `variable_for`: returns the variable that has a value.
    """
    if _NESTED.search(_without_literals(script)) or re.search(r"""['"]""", _TOKEN.sub("", script)):
        return script
    parts, copied_to = [], 0
    for (word_start, word_end), word, spans in _read_words(script, known):
        if not spans:
            continue
        parts.append(script[copied_to:word_start])
        at = 0
        for start, end in spans:
            parts += [_quote(word[at:start]), f'"${variable_for(word[start:end])}"']
            at = end
        parts.append(_quote(word[at:]))
        copied_to = word_end
    return "".join(parts) + script[copied_to:]


def _read_words(script: str, known: Collection[str]) -> Iterator[tuple[Span, str, list[Span]]]:
    """Yield each word that the shell does not expand: its place in the script, its value, and its passwords."""
    earlier: list[str] = []  # the words of the current command
    for token in _TOKEN.finditer(script):
        if token["word"] is None:
            earlier = []
        elif _is_expanded(token[0]):
            earlier.append("")
        else:
            word = "".join(shlex.split(token[0]))
            yield token.span(), word, _find_by_position(word, earlier) or find_known(word, known)
            earlier.append(word)


def _is_expanded(word: str) -> bool:
    """Return whether a word has `$`, a backquote or a line break outside of single quotes."""
    outside = _SINGLE_QUOTED.sub(lambda match: "" if match[0].startswith("'") else match[0], word)
    return re.search(r"[$`\n]", outside) is not None


def _find_by_position(word: str, earlier: Sequence[str]) -> list[Span]:
    """Return the parts of a word that are passwords because of the option or URL that they belong to."""
    previous = earlier[-1] if earlier else ""
    start = None
    if prefix := _BEFORE_VALUE.match(word):
        start = prefix.end()
    elif word.startswith("-"):
        start = 2 if word.startswith("-p") and any(map(_MYSQL_CLIENT.fullmatch, earlier)) else None
    elif (
        _WHOLE_OPTION.fullmatch(previous)
        or (previous == "-a" and any(map(_REDIS_CLIENT.fullmatch, earlier)))
        or (previous == "-p" and any(map(_MONGO_CLIENT.fullmatch, earlier)))
    ):
        start = 0
    if start is not None and is_secret_value(word[start:]) and not word.startswith("/", start):
        return [(start, len(word))]
    return [match.span(match.lastindex or 0) for match in _IN_URL.finditer(word) if "$" not in match[0]]


def _without_literals(script: str) -> str:
    """Return the script without single-quoted texts and escaped characters."""
    return _SINGLE_QUOTED.sub(lambda match: match[1] or "_", script)


def _without_nesting(script: str) -> str:
    return re.sub(r'"?\$\(|\)"?|`', " ; ", script) if _NESTED.search(_without_literals(script)) else script


def _quote(text: str) -> str:
    return shlex.quote(text) if text else ""
