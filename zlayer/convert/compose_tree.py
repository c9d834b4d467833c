"""Reads compose files to values with their file and line, so that remarks are exact even after files are merged."""

from collections.abc import Iterator
from typing import TypeAlias

import msgspec

from zlayer.config import SpecLimits
from zlayer.convert.variables import Variables
from zlayer.errors import SpecError
from zlayer.spec import Located, read_located

Value: TypeAlias = "str | int | float | bool | list[Item] | dict[str, Item] | None"


class Item(msgspec.Struct, frozen=True):
    """A value with its position in the file: that of its key, or of the value itself in a list."""

    value: Value
    source: str = ""
    line: int = 0
    unset: tuple[str, ...] = ()  # variables in the text that have no value
    is_variable: bool = False  # the text consists of one variable without a value
    tag: str = ""  # `!reset`: remove the key; `!override`: replace the value of earlier files
    written: str = ""  # the text before its variables were replaced

    @property
    def map(self) -> "dict[str, Item]":
        """Return the entries of a map, else no entries."""
        return self.value if isinstance(self.value, dict) else {}

    @property
    def items(self) -> "list[Item]":
        """Return the items of a list, the item itself for a single value, and nothing for a map or empty value."""
        if isinstance(self.value, list):
            return self.value
        return [] if self.value is None or isinstance(self.value, dict) else [self]

    @property
    def text(self) -> str:
        """Return a single value as a text, and "" for a list or map."""
        if isinstance(self.value, bool):
            return str(self.value).lower()
        return "" if self.value is None or isinstance(self.value, list | dict) else str(self.value)

    def walk(self) -> "Iterator[Item]":
        """Yield the item and all items inside it."""
        yield self
        for inner in self.value if isinstance(self.value, list) else self.map.values():
            yield from inner.walk()

    @property
    def plain(self) -> object:
        """Return the value as plain data."""
        if isinstance(self.value, list):
            return [item.plain for item in self.value]
        return {key: item.plain for key, item in self.value.items()} if isinstance(self.value, dict) else self.value


def read_tree(text: str, source: str, variables: Variables, limits: SpecLimits) -> Item:
    """Return the values of a compose file with its variables replaced. Raises SpecInvalidError, SpecError."""
    return _item(read_located(text, source=source, limits=limits), source, variables)


def _item(found: Located, source: str, variables: Variables) -> Item:
    match found.value:
        case dict():
            below = {key: _item(one, source, variables) for key, one in found.value.items()}
            return Item(below, source, found.line, tag=found.tag)
        case list():
            return Item([_item(one, source, variables) for one in found.value], source, found.line, tag=found.tag)
        case str():
            filled = variables.fill(found.value)
            if filled.lacking:
                fix = "set it in the shell or in .env, and try again"
                raise SpecError("a variable is required", where=f"{source}:{found.line}", why=filled.lacking, fix=fix)
            return Item(filled.text, source, found.line, filled.unset, filled.is_variable, found.tag, found.value)
        case value:
            return Item(value, source, found.line, tag=found.tag)
