"""Replaces variables in compose files: `$NAME`, `${NAME}`, `${NAME:-default}` and the other forms."""

import re
from collections import ChainMap
from collections.abc import Collection, Iterator, Mapping

import msgspec

from zlayer.errors import SpecError

_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_SIGN = re.compile(r":?[-?+]")
_BRACE = re.compile(r"[{}]")
_HARMLESS_VALUES = frozenset({"", "0", "1", "true", "false", "yes", "no", "on", "off", "trust"})
_VARIABLE = re.compile(r"\$(?:E:\w+|[A-Z_][A-Z0-9_]*|\{.*\})")
_MAX_DEPTH = 50  # maximum nesting of defaults
_MAX_CHARS = 16 << 20


class Filled(msgspec.Struct, frozen=True):
    """A text with its variables replaced. `unset`: variables without a value, which are replaced by nothing."""

    text: str
    unset: tuple[str, ...] = ()
    is_variable: bool = False  # the text consisted of one variable without a value
    lacking: str = ""  # the error for `${NAME:?message}` without a value


class Reference(msgspec.Struct, frozen=True):
    """A reference to a variable in a text."""

    end: int
    name: str
    sign: str = ""
    word: str = ""  # the text after `sign`, such as a default value


class Variables:
    """The values of variables in a compose file. `used`: those that the project defines or inserts, which all derived
    sets of variables share, like `asked`: the names that were looked up, and `excused`: those of `stored` that are
    required and have no value here."""

    def __init__(
        self, values: Mapping[str, str], used: dict[str, str] | None = None, asked: set[str] | None = None
    ) -> None:
        self._values = values
        self.used = {} if used is None else used
        self.asked = set() if asked is None else asked
        self.stored: Collection[str] = ()  # names for which the server has a value
        self.excused: set[str] = set()

    def get(self, name: str) -> str | None:
        """Return the value of a variable, or None."""
        self.asked.add(name)
        return self._values.get(name)

    def overriding(self, others: Mapping[str, str]) -> "Variables":
        """Return both sets of variables. These take precedence over `others`."""
        return self._derive({**others, **self._values})

    def overridden_by(self, others: dict[str, str]) -> "Variables":
        """Return both sets of variables. `others` take precedence, also those that are added to the map later."""
        return self._derive(ChainMap(others, dict(self._values)))

    def _derive(self, values: Mapping[str, str]) -> "Variables":
        derived = Variables(values, self.used, self.asked)
        derived.stored = self.stored
        derived.excused = self.excused
        return derived

    def fill(self, text: str, depth: int = 0) -> Filled:
        """Return the text with its variables replaced as compose does. Raises SpecError."""
        if "$" not in text or depth > _MAX_DEPTH:
            return Filled(text)
        parts, unset, lacking, at, inserted = [], list[str](), "", 0, 0
        for start, found in _references(text):
            parts.append(text[at:start])
            value = self.insert(found, depth)
            inserted += len(value.text)
            check_expansion(inserted)
            parts.append(value.text)
            unset += value.unset
            lacking = lacking or value.lacking
            at = found.end
        is_variable = len(parts) == 2 and not any(parts) and at == len(text) and len(unset) == 1
        return Filled("".join(parts) + text[at:], tuple(unset), is_variable, lacking)

    def has_value(self, found: Reference) -> bool:
        """Return whether the variable is set. For an operator with a colon, an empty one is not."""
        value = self.get(found.name)
        return bool(value) if found.sign.startswith(":") else value is not None

    def insert(self, found: Reference, depth: int = 0) -> Filled:
        """Return what takes the place of one reference."""
        if not found.name:
            return Filled("$")
        value = self.get(found.name)
        has_value = self.has_value(found)
        if found.sign.endswith("+"):
            return self.fill(found.word, depth + 1) if has_value else Filled("")
        if has_value:
            self.used[found.name] = value or ""
            return Filled(value or "")
        if found.sign.endswith("-"):
            return self.fill(found.word, depth + 1)
        if found.sign.endswith("?") and found.name in self.stored:
            self.excused.add(found.name)
        elif found.sign.endswith("?"):
            message = self.fill(found.word, depth + 1).text
            return Filled("", lacking=f"{found.name} has no value" + f": {message}" * bool(message))
        return Filled(value or "", (found.name,))


def is_secret_value(value: str) -> bool:
    """Return whether a value may be a password: no switch, and no reference to a variable."""
    return value.lower() not in _HARMLESS_VALUES and _VARIABLE.fullmatch(value) is None


def list_variables(text: str) -> list[str]:
    """Return the names of the variables in a text, also those inside defaults."""
    return [name for name in re.findall(rf"\$\$|\$\{{?({_NAME.pattern})", text) if name]


def split_text(text: str) -> Iterator[str | Reference]:
    """Yield the references of a text, and the texts between them with `$$` as one dollar sign."""
    at = 0
    for start, found in _references(text):
        if at < start:
            yield text[at:start]
        yield found if found.name else "$"
        at = found.end
    if at < len(text):
        yield text[at:]


def check_expansion(chars: int) -> None:
    """Raise SpecError if variables have produced too much text: each line can repeat the one before many times."""
    if chars > _MAX_CHARS:
        raise SpecError(f"variables expand to more than {_MAX_CHARS} characters", fix="let fewer values repeat others")


def _references(text: str) -> Iterator[tuple[int, Reference]]:
    """Yield start and reference of each variable in a text. A reference without a name is `$$`."""
    start = text.find("$")
    while start >= 0:
        found = _reference(text, start + 1)
        if found is not None:
            yield start, found
        start = text.find("$", start + 1 if found is None else found.end)


def _reference(text: str, at: int) -> Reference | None:
    """Return the variable after a dollar sign, or None."""
    if text[at : at + 1] == "$":
        return Reference(at + 1, "")
    is_braced = text[at : at + 1] == "{"
    name = _NAME.match(text, at + is_braced)
    if name is None or not is_braced:
        return Reference(name.end(), name[0]) if name else None
    sign = _SIGN.match(text, name.end())
    if sign is None:
        return Reference(name.end() + 1, name[0]) if text[name.end() : name.end() + 1] == "}" else None
    depth = 1
    for brace in _BRACE.finditer(text, sign.end()):
        depth += 1 if brace[0] == "{" else -1
        if depth == 0:
            return Reference(brace.end(), name[0], sign[0], text[sign.end() : brace.start()])
    return None
