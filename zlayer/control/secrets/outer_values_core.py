"""Finds the stored values that hide an inserted name, and changes the name's value inside them. Pure."""

import re
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple
from urllib.parse import quote

from zlayer.control.secrets.insertions_core import Use
from zlayer.control.secrets.variable_state_core import SecretChoice, VariableState
from zlayer.errors import ConflictError
from zlayer.model.security.insertions import Part, Replacement, list_names, list_pieces, read_piece, walk_parts
from zlayer.model.security.secrets import StoredVariable

_MARK = "\0"  # stands for the inner value
_IN_USERINFO = re.compile(rf"://[^/?#\s]*{_MARK}[^/?#\s]*@")


class Outer(NamedTuple):
    """A stored variable that has replaced a text into which the project inserts another name."""

    variable: StoredVariable
    use: Use
    part: Part  # inserts the variable
    inner: str
    is_encoded: bool  # the inner value goes into its own secret, which URLs get percent-encoded
    is_shared: bool  # services that keep their inner value have the variable, too


def list_outer(state: VariableState, name: str, choice: SecretChoice) -> list[Outer]:
    """Return the stored variables that would hide this change. A variable's secret may be that of another name."""
    sharing = [
        other
        for other, uses in state.uses.items()
        if any(part.secret == choice.secret for use in uses for part in use.find_parts(other))
    ]
    return [outer for inner in dict.fromkeys((name, *sharing)) for outer in _list_around(state, inner, choice)]


def _list_around(state: VariableState, name: str, choice: SecretChoice) -> list[Outer]:
    wanted = choice.variable.services if choice.variable is not None else ()
    hiding = [(use, part) for use in state.uses.get(name, ()) for part in _list_hiding(use, name)]
    shared = {part.name for use, part in hiding if wanted and use.service.name not in wanted}
    found: dict[str, Outer] = {}
    for use, part in hiding:
        variable = state.find_stored(part.name)
        if variable is not None and (not wanted or use.service.name in wanted):
            found.setdefault(part.name, Outer(variable, use, part, name, choice.variable is None, part.name in shared))
    return list(found.values())


def replace_inner(outer: Outer, text: str, former: Sequence[str], value: str, read: Callable[[str], str]) -> str | None:
    """Return the stored text with `value` in the place of a former one; None: that place is not certain. It is found by
    the characters that the project has around the name. `read` returns the value of a secret."""
    pieces = Replacement(parts=outer.part.value, stored={outer.inner: _MARK}).list_pieces()
    template = "".join(_MARK if piece.secret == _MARK else read_piece(piece, read) for piece in pieces)
    if outer.is_shared or template.count(_MARK) != 1:
        return None
    if outer.is_encoded and _IN_USERINFO.search(template):
        value = quote(value, safe="")
    parts = (part for part in walk_parts(outer.part.value) if part.name == outer.inner)
    present = ["".join(read_piece(piece, read) for piece in list_pieces([part])) for part in parts]
    forms = {form for one in (value, *former, *present) if one for form in (one, quote(one, safe=""))}
    before, after = template.split(_MARK)
    start = f"(?<={re.escape(before[-1])})" if before else r"\A"
    end = f"(?={re.escape(after[0])})" if after else r"\Z"
    spans = {match.span() for form in forms for match in re.finditer(start + re.escape(form) + end, text)}
    if len(spans) != 1:
        return None
    first, last = spans.pop()
    return text[:first] + value + text[last:]


def refuse_outer(state: VariableState, outer: Outer) -> ConflictError:
    """Return the error for a stored variable in which the inner value cannot be changed."""
    name, inner, words = outer.variable.name, outer.inner, state.owner.words
    return ConflictError(
        f"{inner} is not changed: {outer.use.words} would keep its value",
        why=f"the project makes {name} of {inner}, but `zlayer env set` has stored {name} as a whole",
        fix=f"set both in one command: zlayer env set {words} {inner} {name}",
    )


def _list_hiding(use: Use, name: str) -> Iterator[Part]:
    replacement = use.service.replaced.get(use.key)
    stored = replacement.stored if replacement is not None else {}
    for part in walk_parts(use.parts):
        if part.name in stored and part.name != name and not part.sign.endswith("+") and name in list_names(part.value):
            yield part
