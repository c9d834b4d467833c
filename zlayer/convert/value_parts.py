"""Splits an entry of a converted service's `env` into the parts of `model/security/insertions.py`.

The entry's value is known three times: as written with `${NAME}`, as filled in, and as deployed with references in the
place of secrets. The first two give the position of each name; the last two say what may be recorded there.
"""

import re
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from zlayer.base.redact import hide_fields, hide_passwords, is_secret_name
from zlayer.convert.tokens import has_token
from zlayer.convert.value_sources import PLACEHOLDER, with_placeholders
from zlayer.convert.variables import Reference, Variables, list_variables, split_text
from zlayer.model.deployment import env_source
from zlayer.model.security.insertions import Part
from zlayer.model.text_references import fill_in

_UNKNOWN = Part(is_unknown=True)
_IN_URL = r"[^/?#\s@]+"  # a password in a URL, whose secret has the decoded form
_MAX_DEPTH = 12  # of defaults, and of lines of `.env` that refer to other lines


class _NoPartsError(Exception):
    """The entry cannot be described without a confidential text."""


class _Hidden(NamedTuple):
    """The characters of a filled value that a secret has."""

    start: int
    end: int
    secret: str
    is_exact: bool  # the secret has these very characters, so a slice of it has a part of them


class Scope(NamedTuple):
    """The variables of a project."""

    values: Mapping[str, str]
    written: Mapping[str, str]  # the lines of `.env` that insert other names, before that

    def list_names(self, text: str) -> list[str]:
        """Return the names in a text, and those that their lines of `.env` insert."""
        names = list(dict.fromkeys(list_variables(text)))
        for name in names:  # grows meanwhile
            names += [
                inner for inner in dict.fromkeys(list_variables(self.written.get(name, ""))) if inner not in names
            ]
        return names


def split_entry(
    key: str, written: str, filled: str, deployed: str, scope: Scope, secrets: Mapping[str, str]
) -> tuple[Part, ...]:
    """Return the parts of an entry. If it cannot be split, they have only its names, and an unknown piece."""
    try:
        if Variables(scope.values).fill(written).text != filled:
            raise _NoPartsError
        return _Splitter(key, filled, _find_hidden(filled, deployed, secrets), scope).split(written, 0, ())
    except _NoPartsError:
        return describe_unknown(scope.list_names(written))


def describe_unknown(names: Sequence[str]) -> tuple[Part, ...]:
    """Return the parts of an entry of which only the inserted names are known."""
    return (_UNKNOWN, *(Part(name=name) for name in names))


def _find_hidden(filled: str, deployed: str, secrets: Mapping[str, str]) -> list[_Hidden]:
    kind, text = env_source(deployed)
    if kind == "secret":
        return [_Hidden(0, len(filled), text, is_exact=secrets.get(text) == filled)]
    names: list[str] = []

    def mark(_source: str, name: str) -> str:
        names.append(name)
        return "\0"

    first, *literals = fill_in(text, mark, is_value=False).split("\0")
    if kind == "node" or len(literals) != len(names):
        raise _NoPartsError
    pattern = re.escape(first)
    for name, literal in zip(names, literals, strict=True):
        forms = (secrets.get(name, ""), with_placeholders(name, f"${{S:{name}}}"))
        pattern += f"({'|'.join(re.escape(form) for form in forms if form)}|{_IN_URL}){re.escape(literal)}"
    if (match := re.fullmatch(pattern, filled)) is None:
        raise _NoPartsError
    return [
        _Hidden(*match.span(group), name, is_exact=match[group] == secrets.get(name))
        for group, name in enumerate(names, start=1)
    ]


class _Splitter:
    """Walks the written text and the filled value side by side."""

    def __init__(self, key: str, filled: str, hidden: Sequence[_Hidden], scope: Scope) -> None:
        self._key = key
        self._filled = filled
        self._hidden = hidden
        self._scope = scope
        self._variables = Variables(scope.values)

    def split(self, written: str, start: int, outer: tuple[str, ...]) -> tuple[Part, ...]:
        """Return the parts of a text whose result begins at `start`. `outer`: the names that it is inside of."""
        if len(outer) > _MAX_DEPTH:
            raise _NoPartsError
        parts: list[Part] = []
        for piece in split_text(written):
            end = start + len(piece if isinstance(piece, str) else self._variables.insert(piece).text)
            if isinstance(piece, str):
                parts += self._cut(start, end)
            else:
                parts.append(self._describe_name(piece, start, end, outer))
            start = end
        return tuple(parts)

    def _describe_name(self, reference: Reference, start: int, end: int, outer: tuple[str, ...]) -> Part:
        name, is_set = reference.name, self._variables.has_value(reference)
        uses_word = is_set if reference.sign.endswith("+") else reference.sign.endswith("-") and not is_set
        line = self._scope.written.get(name, "") if is_set and not reference.sign.endswith("+") else ""
        if uses_word:
            value = self.split(reference.word, start, (*outer, name))
        elif line and name not in self._scope.list_names(line):
            if self._variables.fill(line).text != self._filled[start:end]:
                raise _NoPartsError
            value = self.split(line, start, (*outer, name))
        else:
            value = tuple(self._cut(start, end))
        has_word = not uses_word and reference.sign.endswith(("-", "+"))
        secret = next((one.secret for one in self._hidden if (one.start, one.end) == (start, end)), "")
        return Part(
            name=name,
            sign=reference.sign,
            is_set=is_set,
            secret="" if reference.sign.endswith("+") else secret,
            value=value,
            word=self._describe_unused(reference) if has_word else None,
        )

    def _cut(self, start: int, end: int) -> list[Part]:
        """Return the texts, secrets and slices that these characters of the value are."""
        parts = []
        for hidden in self._hidden:
            first, last = max(start, hidden.start), min(end, hidden.end)
            if first >= last:
                continue
            if start < first:
                parts.append(Part(text=self._filled[start:first]))
            if (first, last) == (hidden.start, hidden.end):
                parts.append(Part(secret=hidden.secret))
            elif hidden.is_exact and not PLACEHOLDER.search(self._filled):
                parts.append(Part(secret=hidden.secret, span=(first - hidden.start, last - hidden.start)))
            else:
                raise _NoPartsError
            start = last
        if start < end:
            parts.append(Part(text=self._filled[start:end]))
        return parts

    def _describe_unused(self, reference: Reference) -> tuple[Part, ...]:
        """Return a default or alternative that is not in the deployed file, without what may be confidential."""
        word = reference.word
        has_password = hide_fields(hide_passwords(word)) != word or has_token(word)
        is_for_secret = is_secret_name(self._key) or (is_secret_name(reference.name) and reference.sign.endswith("-"))
        parts = []
        for piece in split_text(word):
            if isinstance(piece, str):
                parts.append(_UNKNOWN if has_password or is_for_secret else Part(text=piece))
            else:
                value = (_UNKNOWN,) if self._variables.insert(piece).text else ()
                parts.append(Part(name=piece.name, sign=piece.sign, value=value, word=self._describe_unused(piece)))
        return tuple(parts)
