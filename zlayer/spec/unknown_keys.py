"""Reports unknown keys of a map with their likely cause: misspelt, wrongly indented, or from another format."""

from collections import abc
from collections.abc import Callable, Iterable
from functools import partial
from itertools import takewhile
from typing import TypeAlias

import msgspec

from zlayer.spec.document import Mapping, Node, Scalar, Sequence, plain
from zlayer.spec.flow import format_entry_example, format_example
from zlayer.spec.mistakes import Path, Report, did_you_mean, show_path, show_text, similar_words
from zlayer.spec.shapes import MAX_HINTED_ERRORS, MapOf, Mapped, Shape, report_misindented


class Counterpart(msgspec.Struct, frozen=True):
    """The field that corresponds to a key of another format, and the conversion of its value."""

    place: str  # relative to the map with the key: `env`, `resources.cpu`
    read: Callable[[object], object | None] = lambda value: value  # plain data to plain data; None: no exact equivalent
    otherwise: str = ""  # the fix if there is no exact equivalent


Hint: TypeAlias = str | Counterpart
Hints: TypeAlias = abc.Mapping[str, Hint]

_MIN_HINT_RATIO = 0.85  # for misspelt keys of other formats, whose advice would mislead for a key that is only similar
_AMBIGUOUS = frozenset({"name", "timeout"})  # keys of many maps, so their owner cannot be guessed


def move_into_last_items(node: Mapping, path: Path, report: Report, shapes: dict[str, Shape], hints: Hints) -> None:
    """Report keys that follow a list and belong to its last item as one mistake, and move them there."""
    keys = list(node.entries)
    for place, name in enumerate(keys):
        value = node.entries[name][1] if name in shapes else None
        item = value.items[-1] if isinstance(value, Sequence) and value.items else None
        shape = shapes[name].below(0) if item is not None else None
        if not isinstance(item, Mapping) or not isinstance(shape, Mapped) or report.is_at(item.index, "{"):
            continue
        strays = list(takewhile(partial(_is_stray, shapes, shape, item), keys[place + 1 :]))
        if not strays or (shape.is_whole(item) and all(key in hints for key in strays) and len(strays) == 1):
            continue  # one key of another format, such as `expose`
        names, is_one = " ".join(strays), len(strays) == 1
        text = f"{names} {'is' if is_one else 'are'} on the same level as {name}, not inside its last item"
        fix = f"indent {'it' if is_one else 'them'} as far as {next(iter(item.entries), 'its keys')}"
        report.error(node.entries[strays[0]][0].index, (*path, strays[0]), text, fix)
        item.entries |= {key: node.entries.pop(key) for key in strays}


def _is_stray(known: dict[str, Shape], shape: Shape, item: Mapping, key: str) -> bool:
    return key not in known and shape.holds(key) and key not in item.entries


class UnknownKeys:
    """Reports the unknown keys of one map. `meant`: the known keys that the user probably meant by them."""

    def __init__(self, node: Mapping, path: Path, report: Report, shapes: dict[str, Shape]) -> None:
        self.meant: set[str] = set()
        self.misspelt: dict[str, str] = {}  # misspelt key → the known key
        self._node = node
        self._path = path
        self._report = report
        self._shapes = shapes

    def report(self, keys: Iterable[str], hints: Hints, also: tuple[str, ...]) -> None:
        """Report each key once. `also`: known keys without a shape in this map."""
        owner, owners = "", self._find_empty_owners()
        for key in keys:
            node, value = self._node.entries[key]
            node.doubt = ""
            hint = hints.get(key)
            close = (
                "" if hint or self._report.error_count >= MAX_HINTED_ERRORS else did_you_mean(key, self._known(also))
            )
            if not (hint or close or self._report.error_count >= MAX_HINTED_ERRORS or self._is_known_nearby(key)):
                hint = hints.get(did_you_mean(key, tuple(hints), _MIN_HINT_RATIO))
            above = "" if close else owners.get(key, "")
            if above and not (hint and isinstance(self._shapes[above], MapOf)):  # a hint is likelier than a free key
                if above != owner:
                    self._report.withdraw((*self._path, above))
                    report_misindented(node.index, (*self._path, key), key, above, self._report)
                owner = above
                continue
            text = f"unknown key {show_text(key)}"
            if isinstance(hint, Counterpart):
                fix = self._suggest_counterpart(hint, value)
            elif hint or close:
                fix = hint or f"did you mean {close}?"
                self.meant.add(close)
                if close in self._shapes and close not in self._node.entries and close not in self.misspelt.values():
                    self.misspelt[key] = close
            else:
                more, fix = self._find_owner(key, value, also)
                text += more
            self._report.error(node.index, (*self._path, key), text, fix)

    def _known(self, also: tuple[str, ...]) -> tuple[str, ...]:
        return (*also, *self._shapes)

    def _is_known_nearby(self, key: str) -> bool:
        """Return whether a map around or inside this one has the key."""
        inner = (shape for shape in self._shapes.values() if not isinstance(shape, MapOf))
        return bool(self._find_outer(key)) or any(shape.holds(key) for shape in inner)

    def _find_empty_owners(self) -> dict[str, str]:
        """Return, by unknown key, the known key before it if that is empty and its map may have the unknown key."""
        found: dict[str, str] = {}
        empty = ""
        for name, (_, value) in self._node.entries.items():
            if name in self._shapes:
                empty = name if isinstance(value, Scalar) and value.kind == "null" else ""
            elif empty and self._shapes[empty].holds(name):
                found[name] = empty
        return found

    def _find_owner(self, key: str, written: Node, also: tuple[str, ...]) -> tuple[str, str]:
        """Return text and fix for a key without a hint: the map that it belongs to, or the known keys of this map."""
        outer = self._find_outer(key)
        if outer:
            return f"; it belongs to {show_path(outer)}", "indent it less"
        owners = [name for name, shape in self._shapes.items() if not isinstance(shape, MapOf) and shape.holds(key)]
        if len(owners) == 1 and key not in _AMBIGUOUS:
            fix = self._suggest_counterpart(Counterpart(f"{owners[0]}.{key}"), written)
            return f"; it belongs to {owners[0]}", fix
        known = self._known(also)
        if not known:
            return "; this map has no keys", "remove it"
        names = similar_words(key, known) if self._report.error_count < MAX_HINTED_ERRORS else ""
        if len(names.split()) == len(known):
            return f", expected {names}", "remove it, or correct the indentation"
        fix = f"remove it; `zlayer spec explain {show_path(self._path)}` lists the keys" if self._path else "remove it"
        if self._path:
            fix += ". If a newer release has this key, upgrade zlayer here and on the server"
        return f"; similar keys: {names}" if names else "", fix

    def _find_outer(self, key: str) -> Path:
        """Return the path of the nearest outer map that may have the key, or ()."""
        found: Path = ()
        shape = self._report.root
        for place, part in enumerate(self._path):
            if place and isinstance(shape, Shape) and not isinstance(shape, MapOf) and shape.holds(key):
                found = self._path[:place]
            shape = shape.below(part) if isinstance(shape, Shape) else None
        return found

    def _suggest_counterpart(self, hint: Counterpart, written: Node) -> str:
        """Return the fix for a key of another format, if possible as YAML that can be pasted."""
        top, *below = hint.place.split(".")
        is_first = top not in self._node.entries and top not in self.meant
        self.meant.add(top)
        value = hint.read(plain(written)) if self._report.error_count < MAX_HINTED_ERRORS else None
        if value is None:
            return hint.otherwise or f"write {hint.place} instead"
        for name in reversed(below):
            value = {name: value}
        if is_first:
            shown = format_entry_example(top, value) if self._shapes[top].takes(value) else ""
            return f"write {shown}" if shown else hint.otherwise or f"write {hint.place} instead"
        if below and isinstance(value, dict):
            shown = format_entry_example(below[0], value[below[0]])
            return f"write {shown} below {top}" if shown else f"write {hint.place} instead"
        if isinstance(value, list) and len(value) == 1 and (shown := format_example(value[0])):
            return f"add {shown} to {top}"
        return f"add it to {hint.place}, which the file has already"
