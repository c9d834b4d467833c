"""Parses files with environment variables as compose does: `.env` and the files in `env_file`."""

import re
from collections.abc import Callable, Collection

import msgspec

from zlayer.convert.variables import Filled, Variables, check_expansion
from zlayer.errors import SpecError

_STATEMENT = re.compile(r"(?:export[ \t]+)?(?P<name>[A-Za-z_][\w.\-\[\]]*)[ \t]*(?:[=:][ \t]*|(?=\n|#|$))", re.ASCII)
_QUOTED = re.compile(r"""(?P<quote>["'])(?P<text>(?:\\.|(?!(?P=quote)).)*)(?P=quote)[ \t]*(?=\n|#|$)""", re.DOTALL)
_SPACE = re.compile(r"\s*(?:#[^\n]*\s*)*")
_ESCAPE = re.compile(r"\\([abfnrtv$\"\\]|0[0-7]{0,3})")
_ESCAPED = {"a": "\a", "b": "\b", "f": "\f", "n": "\n", "r": "\r", "t": "\t", "v": "\v", "$": "$$"}


class Substitution(msgspec.Struct, frozen=True):
    """A value in which a dollar sign was replaced. The text after that sign may be part of a password, so it is not
    here."""

    line: int
    name: str
    has_unset_variable: bool  # a part of the value was replaced by nothing

    @property
    def advice(self) -> str:
        """What happened to the value, and how to prevent it."""
        what = "a variable without a value" if self.has_unset_variable else "a variable or an escape"
        return f"a $ in the value of {self.name} is read as {what}; single quotes keep it: {self.name}='…'"


def read_env_file(
    text: str,
    variables: Variables | None = None,
    source: str = "the file",
    on_substitution: Callable[[Substitution], None] = lambda _: None,
    *,
    on_repeat: Callable[[str], None] = lambda _: None,
    has_bare_comments: bool = False,
    if_empty: Callable[[str], str] = lambda _: "",
    on_written: Callable[[str, str], None] = lambda _name, _text: None,
) -> dict[str, str | None]:
    """Return the variables of a file. The value None means that the file has only the name.

    Values may refer to earlier variables of the file and to `variables`. Raises SpecError, without values in its text.
    `on_repeat` gets each name that occurs again. `has_bare_comments`: `NAME= # text` has no value, as in a shell.
    `if_empty` returns the value for a name whose own is empty. `on_written` gets each name with its text before
    variables are replaced; that is empty if there was none to replace.
    """
    text = with_line_feeds(text)
    found: dict[str, str | None] = {}
    values: dict[str, str] = {}
    scope = (variables or Variables({})).overridden_by(values)
    at, chars = _start(text, 0), 0
    while at < len(text):
        statement = _read_statement(text, at, source)
        name, at = statement["name"], statement.end()
        if name in found:
            on_repeat(name)
        is_comment = has_bare_comments and statement[0][-1] in " \t" and text.startswith("#", at)
        if is_comment or statement[0].rstrip(" \t")[-1:] not in ("=", ":"):
            found[name] = None
        else:
            start, (filled, written, at) = at, _value(text, at, scope, source)
            on_written(name, written)
            found[name] = values[name] = filled.text or if_empty(name)
            if written:
                chars += len(filled.text)
                check_expansion(chars)
                on_substitution(Substitution(_line(text, start), name, bool(filled.unset)))
        at = _start(text, at)
    return found


def without_names(text: str, names: Collection[str], source: str) -> str:
    """Return the other statements of a file, as they are written. Raises SpecError, as `read_env_file` does."""
    text, kept = with_line_feeds(text), []
    at = _start(text, 0)
    while at < len(text):
        statement = _read_statement(text, at, source)
        quoted, line_end = _QUOTED.match(text, statement.end()), text.find("\n", statement.end())
        end = quoted.end() if quoted else len(text) if line_end < 0 else line_end
        if statement["name"] not in names:
            kept.append(f"{text[at:end]}\n")
        at = _start(text, end)
    return "".join(kept)


def with_line_feeds(text: str) -> str:
    """Return the text of a file without a byte order mark, and with the line ends of Unix."""
    text = text.removeprefix("\ufeff").replace("\r\n", "\n")
    # Lines that end with CR alone would become one comment, or one password
    return text if "\n" in text else text.replace("\r", "\n")


def write_env_line(name: str, value: str) -> str:
    """Return a line that `read_env_file` reads as this value."""
    text = re.sub(r'[\\"$]', r"\\\g<0>", value).replace("\r", "\\r").replace("\n", "\\n")
    return f'{name}="{text}"\n'


def read_raw_env_file(text: str) -> dict[str, str | None]:
    """Return the variables of a file with `format: raw`: each value is the unchanged text after the equals sign."""
    found: dict[str, str | None] = {}
    for line in text.removeprefix("\ufeff").splitlines():
        name, equals, value = line.lstrip().partition("=")
        if name and not name.startswith("#"):
            found[name] = value if equals else None
    return found


def _read_statement(text: str, at: int, source: str) -> re.Match[str]:
    """Return the name at `at`, with its equals sign."""
    statement = _STATEMENT.match(text, at)
    if statement is None:
        why = "it is neither NAME=VALUE nor a comment"
        raise SpecError("invalid line", where=_place(source, text, at), why=why, fix="correct the line")
    return statement


def _value(text: str, at: int, scope: Variables, source: str) -> tuple[Filled, str, int]:
    """Return the value that starts at `at`, its text if a dollar sign in it was replaced, and the index after it."""
    if text[at : at + 1] in ("'", '"'):
        quoted = _QUOTED.match(text, at)
        if quoted is None:
            where = _place(source, text, at)
            raise SpecError("a quote is not closed", where=where, fix="close it at the end of the value")
        if quoted["quote"] == "'":
            return Filled(quoted["text"].replace("\\'", "'")), "", quoted.end()
        plain = _ESCAPE.sub(lambda match: _ESCAPED.get(match[1]) or _character(match[1]), quoted["text"])
        literal = _ESCAPE.sub(lambda match: (_ESCAPED.get(match[1]) or _character(match[1]))[0], quoted["text"])
        end = quoted.end()
    else:
        end = text.find("\n", at)
        end = len(text) if end < 0 else end
        plain = literal = re.split(r"\s#", text[at:end], maxsplit=1)[0].rstrip()
    filled = scope.fill(plain)
    if filled.lacking:
        where = _place(source, text, at)
        raise SpecError(
            "a variable is required", where=where, why=filled.lacking, fix="set the variable, and try again"
        )
    return filled, plain if filled.text != literal else "", end


def _character(escape: str) -> str:
    return chr(int(escape, 8)) if escape[0] == "0" else escape


def _start(text: str, at: int) -> int:
    """Return the start of the next statement, after spaces and comments."""
    found = _SPACE.match(text, at)
    return found.end() if found else at


def _place(source: str, text: str, at: int) -> str:
    return f"{source}:{_line(text, at)}"


def _line(text: str, at: int) -> int:
    return text.count("\n", 0, at) + 1
