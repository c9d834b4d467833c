"""The types of values that fields can have. A shape parses a node, returns its JSON Schema, and writes values.

Parsing never raises: a wrong value is reported and becomes INVALID, and parsing continues with the rest of the file.
"""

import re
from collections.abc import Callable, Iterator
from typing import Final, TypeAlias

from zlayer.config import SpecLimits
from zlayer.spec.document import Kind, Mapping, Node, Scalar, Sequence, describe, load, plain
from zlayer.spec.flow import format_entry_example, format_example, to_flow_style
from zlayer.spec.mistakes import Path, Report, did_you_mean, show_text
from zlayer.spec.scalars import ScalarError
from zlayer.spec.yaml_errors import explain_missing_space
from zlayer.spec.yaml_warnings import find_invisible

Schema: TypeAlias = dict[str, object]
Converter: TypeAlias = Callable[[object], object | None]


class _Invalid:
    def __repr__(self) -> str:
        return "INVALID"


INVALID: Final = _Invalid()  # replaces a value with a mistake; later checks skip it


class Shape:
    """A type of value. `allowed` completes the message "expected …"; `fix` tells how to correct a wrong value."""

    allowed = "a value"
    fix = "correct the value"
    empty_form = ""  # how to write an empty value, such as `{}`
    convert_value: Converter | None = None  # converts plain data in another form, such as compose's, to this one

    def read(self, node: Node, path: Path, report: Report, at: int) -> object:
        """Return the value of `node`, or report a mistake and return INVALID. `at`: the index of the key, which is the
        position of messages about missing fields."""
        raise NotImplementedError

    def schema(self) -> Schema:
        """Return the JSON Schema of the allowed values."""
        raise NotImplementedError

    def write(self, value: object) -> object:
        """Return `value` as plain data for a file."""
        return value

    def unserved(self, value: object) -> str:
        """Return why this version does not support this value yet, or ""."""
        del value
        return ""

    def inner(self, node: Node, value: object, path: Path) -> "Iterator[tuple[Shape, Node, object, Path]]":
        """Yield shape, node, value and path of each value inside a list or map."""
        del node, value, path
        yield from ()

    def holds(self, key: str) -> bool:
        """Return whether a map of this shape may have the key."""
        del key
        return False

    def below(self, part: str | int) -> "Shape | None":
        """Return the shape of the value at a key or index."""
        del part
        return None

    def refuse(self, node: Node, path: Path, report: Report, why: str = "", fix: str = "") -> _Invalid:
        """Report that `node` does not have this shape, and return INVALID."""
        if isinstance(node, Scalar) and node.kind == "null":
            form = f"write `{self.empty_form}`" if self.empty_form else self.fix
            report.error(node.index, path, f"the value is empty, expected {self.allowed}", f"remove the key, or {form}")
            return INVALID
        cause = self._find_cause(node) if isinstance(node, Scalar) else ""
        found = f"found {describe(node)}" + (f" ({why})" if why else "")
        example = "" if fix or cause or report.error_count >= MAX_HINTED_ERRORS else self._suggest(node, path)
        report.error(node.index, path, f"{found}, expected {self.allowed}", cause or fix or example or self.fix)
        return INVALID

    def _suggest(self, node: Node, path: Path) -> str:
        """Return how to write a value of another form in this one, or ""."""
        value = self.convert_value(plain(node)) if self.convert_value else None
        if value is None or not self.takes(value):
            return ""
        shown = format_entry_example(path[-1], value) if path and isinstance(path[-1], str) else format_example(value)
        return f"write {shown}" if shown else ""

    def _find_cause(self, node: Scalar) -> str:
        """Return the fix for a mistake that is wrong for every shape: invisible characters, variables, `KEY:value`."""
        if char := find_invisible(node.text):
            return f"remove {char} from the text"
        if re.search(_VARIABLE, node.text):
            return "write the value itself: files have no variables"
        what = explain_missing_space(node.text) if node.plain and self.holds(node.text.partition(":")[0]) else ""
        return f"write it as KEY: VALUE; {what}" if what else ""

    def takes(self, value: object) -> bool:
        """Return whether this plain data has the shape."""
        text = to_flow_style(value)
        trial = Report("", text)
        node = load(text, trial, SpecLimits())
        if node is not None:
            self.read(node, (), trial, 0)
        return not trial.failed


class ParsedScalar(Shape):
    """A scalar whose text `parse` converts. `kinds`: the YAML types that it may have without quotes."""

    def __init__(
        self,
        allowed: str,
        fix: str,
        parse: Callable[[str], object] | None = None,
        *,
        show: Callable[[object], object] | None = None,
        kinds: tuple[Kind, ...] = ("str",),
        pattern: str = "",
        schema_types: tuple[str, ...] = ("string",),
        not_served: Callable[[object], str] | None = None,
    ) -> None:
        self.allowed = allowed
        self.fix = fix
        self._parse = parse
        self._show = show
        self._kinds = kinds
        self._pattern = pattern
        self._types = schema_types
        self._not_served = not_served

    def read(self, node: Node, path: Path, report: Report, at: int) -> object:
        del at
        if not isinstance(node, Scalar) or node.kind == "null":
            return self.refuse(node, path, report)
        try:
            value = self.parse(node.text)
        except ScalarError as error:
            return self.refuse(node, path, report, error.why, error.fix)
        if node.kind not in self._kinds:
            quoted = f'write `"{node.text}"`'  # a number or boolean, without characters to escape
            return self.refuse(node, path, report, fix=quoted if node.plain else f"write `{node.text}`")
        return value

    def parse(self, text: str) -> object:
        """Return the value of `text`. Raises ScalarError."""
        if self._pattern and not re.fullmatch(self._pattern, text):
            raise ScalarError
        return self._parse(text) if self._parse else text

    def schema(self) -> Schema:
        found: Schema = {"type": self._types[0] if len(self._types) == 1 else list(self._types)}
        if self._pattern:
            found["pattern"] = f"^(?:{self._pattern})$"
        return found

    def write(self, value: object) -> object:
        return self._show(value) if self._show else value

    def unserved(self, value: object) -> str:
        return self._not_served(value) if self._not_served else ""


class Quantity(ParsedScalar):
    """A ParsedScalar whose value is a number between bounds."""

    def __init__(
        self,
        allowed: str,
        fix: str,
        parse: Callable[[str], object],
        *,
        low: float,
        high: float | None = None,
        show: Callable[[object], object] | None = None,
        kinds: tuple[Kind, ...] = ("str", "int"),
        pattern: str = "",
        schema_types: tuple[str, ...] = ("string",),
    ) -> None:
        super().__init__(allowed, fix, parse, show=show, kinds=kinds, schema_types=schema_types)
        self._low = low
        self._high = high
        self._schema_pattern = pattern

    def parse(self, text: str) -> object:
        value = super().parse(text)
        assert isinstance(value, int | float)  # noqa: S101  # the parsers of quantities return numbers
        if value < self._low or (self._high is not None and value > self._high):
            raise ScalarError("out of range")
        return value

    def schema(self) -> Schema:
        found = super().schema()
        if self._schema_pattern:
            found["pattern"] = self._schema_pattern
        if "integer" in self._types and self._high is not None:
            found |= {"minimum": self._low, "maximum": self._high}
        return found


class OrNull(Shape):
    """A scalar that may be `null`, which is read as None."""

    def __init__(self, shape: Shape) -> None:
        self._shape = shape
        self.allowed = f"{shape.allowed}, or null"
        self.fix = shape.fix

    def read(self, node: Node, path: Path, report: Report, at: int) -> object:
        if isinstance(node, Scalar) and node.kind == "null":
            return None
        return self._shape.read(node, path, report, at)

    def schema(self) -> Schema:
        schema = self._shape.schema()
        if isinstance(words := schema.get("enum"), list):
            return {**schema, "enum": [*words, None]}
        return {**schema, "type": [schema["type"], "null"]}

    def write(self, value: object) -> object:
        return self._shape.write(value)


class Integer(Shape):
    """An integer in a range."""

    def __init__(
        self, low: int, high: int, fix: str = "", *, not_served: Callable[[object], str] | None = None
    ) -> None:
        self.low = low
        self.high = high
        self.allowed = f"a whole number from {low} to {high}"
        self.fix = fix or f"write {self.allowed}"
        self._not_served = not_served

    def read(self, node: Node, path: Path, report: Report, at: int) -> object:
        del at
        if not isinstance(node, Scalar) or node.kind != "int" or not isinstance(node.value, int):
            number = node.text if isinstance(node, Scalar) and re.fullmatch("[1-9][0-9]{0,9}|0", node.text) else ""
            number = number if number and self.low <= int(number) <= self.high else ""
            return self.refuse(node, path, report, fix=f"write `{number}`" if number else "")
        if not self.low <= node.value <= self.high:
            return self.refuse(node, path, report)
        return node.value

    def schema(self) -> Schema:
        return {"type": "integer", "minimum": self.low, "maximum": self.high}

    def unserved(self, value: object) -> str:
        return self._not_served(value) if self._not_served else ""


class Ratio(Shape):
    """A number between bounds. `above`: the lower bound is excluded."""

    def __init__(self, low: float, high: float, *, above: bool = False) -> None:
        self._low = low
        self._high = high
        self._above = above
        self.allowed = f"a number above {low:g}" if above else f"a number from {low:g} to {high:g}"
        self.fix = f"write {self.allowed}"

    def read(self, node: Node, path: Path, report: Report, at: int) -> object:
        del at
        if not isinstance(node, Scalar) or node.kind not in ("int", "float"):
            return self.refuse(node, path, report)
        value = float(node.value or 0)
        # Rejects NaN, too
        if not (self._low < value if self._above else self._low <= value) or not value <= self._high:
            return self.refuse(node, path, report)
        return value

    def schema(self) -> Schema:
        return {"type": "number", "exclusiveMinimum" if self._above else "minimum": self._low, "maximum": self._high}


class Flag(Shape):
    """true or false."""

    allowed = "true or false"
    fix = "write `true` or `false`"

    def read(self, node: Node, path: Path, report: Report, at: int) -> object:
        del at
        if not isinstance(node, Scalar) or node.kind != "bool":
            if isinstance(node, Scalar) and (meant := _OLD_WORDS.get(node.text.lower())):
                node.doubt = ""  # removes the value's warning, because an error is reported
                return self.refuse(node, path, report, fix=f"write `{meant}`")
            return self.refuse(node, path, report)
        return node.value

    def schema(self) -> Schema:
        return {"type": "boolean"}


class Choice(Shape):
    """One word of a fixed set. `not_served`: those that this version does not support yet."""

    def __init__(self, *words: str, not_served: tuple[str, ...] = ()) -> None:
        self.words = words
        self.not_served = not_served
        self.allowed = words[0] if len(words) == 1 else f"one of {' '.join(words)}"
        self.fix = f"write `{words[0]}`" if len(words) == 1 else "write one of them"

    def read(self, node: Node, path: Path, report: Report, at: int) -> object:
        del at
        if isinstance(node, Scalar) and node.kind == "str":
            if node.text in self.words:
                return node.text
            close = did_you_mean(node.text, self.words) if report.error_count < MAX_HINTED_ERRORS else ""
            return self.refuse(node, path, report, fix=f"did you mean {close}?" if close else "")
        return self.refuse(node, path, report)

    def schema(self) -> Schema:
        return {"enum": list(self.words)}

    def unserved(self, value: object) -> str:
        return f"{value} is not supported by this version yet" if value in self.not_served else ""


def _in_list(value: object) -> object | None:
    return [value] if isinstance(value, str | int | float | dict) else None


class ListOf(Shape):
    """A list of one shape."""

    empty_form = "[]"

    def __init__(
        self,
        item: Shape,
        allowed: str = "a list",
        fix: str = "write each item on its own line, after a dash and a space",
        *,
        convert_value: Converter | None = None,
    ) -> None:
        self.item = item
        self.convert_value = lambda value: (convert_value(value) if convert_value else None) or _in_list(value)
        self.allowed = allowed
        self.fix = fix

    def read(self, node: Node, path: Path, report: Report, at: int) -> object:
        del at
        if not isinstance(node, Sequence):
            return self.refuse(node, path, report)
        return tuple(self.item.read(item, (*path, place), report, item.index) for place, item in enumerate(node.items))

    def schema(self) -> Schema:
        return {"type": "array", "items": self.item.schema()}

    def write(self, value: object) -> object:
        assert isinstance(value, tuple)  # noqa: S101  # records hold lists as tuples
        return [self.item.write(item) for item in value]

    def below(self, part: str | int) -> Shape | None:
        return self.item

    def inner(self, node: Node, value: object, path: Path) -> Iterator[tuple[Shape, Node, object, Path]]:
        if isinstance(node, Sequence) and isinstance(value, tuple):
            for place, (item_node, item) in enumerate(zip(node.items, value, strict=True)):
                yield self.item, item_node, item, (*path, place)


class MapOf(Shape):
    """A map with free keys. `key` and `value` are the shapes of its keys and values."""

    empty_form = "{}"

    def __init__(
        self,
        key: ParsedScalar,
        value: Shape,
        allowed: str = "a map",
        fix: str = "write each entry on its own line below, as NAME: VALUE",
        *,
        convert_value: Converter | None = None,
        special: dict[str, Shape] | None = None,
    ) -> None:
        """`special`: the keys whose values have another shape."""
        self.special = special or {}
        self.key = key
        self.value = value
        self.convert_value = convert_value
        self.allowed = allowed
        self.fix = fix

    def read(self, node: Node, path: Path, report: Report, at: int) -> object:
        del at
        if not isinstance(node, Mapping):
            return self.refuse(node, path, report)
        found: dict[str, object] = {}
        misindented = find_misindented(node, self.value, path, report) if isinstance(self.value, Mapped) else None
        for key, (key_node, value_node) in node.entries.items():
            if misindented and key in misindented:
                continue
            here = (*path, key)
            try:
                name = str(self.key.parse(key))
            except ScalarError as error:
                text = f"invalid name {show_text(key)}" + (f" ({error.why})" if error.why else "")
                report.error(key_node.index, here, f"{text}, expected {self.key.allowed}", error.fix or self.key.fix)
                name = key
            found[name] = self.below(key).read(value_node, here, report, key_node.index)
        return found

    def schema(self) -> Schema:
        found: Schema = {"type": "object", "additionalProperties": self.value.schema()}
        if pattern := self.key.schema().get("pattern"):
            found["propertyNames"] = {"pattern": pattern}
        if self.special:
            found["patternProperties"] = {f"^{key}$": shape.schema() for key, shape in self.special.items()}
        return found

    def write(self, value: object) -> object:
        assert isinstance(value, dict)  # noqa: S101  # records hold maps as dicts
        return {key: self.value.write(item) for key, item in value.items()}

    def holds(self, key: str) -> bool:
        return True

    def below(self, part: str | int) -> Shape:
        return self.special.get(str(part), self.value)

    def inner(self, node: Node, value: object, path: Path) -> Iterator[tuple[Shape, Node, object, Path]]:
        if isinstance(node, Mapping) and isinstance(value, dict):
            for (key, (_, item_node)), item in zip(node.entries.items(), value.values(), strict=False):
                yield self.below(key), item_node, item, (*path, key)


class OneOrMany(Shape):
    """One value, or a list of different ones. Both become a tuple."""

    def __init__(self, item: ParsedScalar, allowed: str, fix: str) -> None:
        self.item = item
        self.allowed = allowed
        self.fix = fix

    def read(self, node: Node, path: Path, report: Report, at: int) -> object:
        if isinstance(node, Mapping):
            return self.refuse(node, path, report)
        if isinstance(node, Scalar):
            if example := self._split_at_commas(node.text):
                return self.refuse(node, path, report, "several in one text", f"write a list: {example}")
            found = (self.item.read(node, path, report, at),)
            return INVALID if INVALID in found else found
        values: list[object] = []
        seen: set[object] = set()
        for place, item in enumerate(node.items):
            value = self.item.read(item, (*path, place), report, at)
            if value in seen:
                report.error(item.index, (*path, place), f"duplicate item {describe(item)}", "remove one of them")
            values.append(value)
            if value is not INVALID:
                seen.add(value)
        if not values:
            return self.refuse(node, path, report, "empty")
        return tuple(values) if len(seen) == len(values) else INVALID

    def _split_at_commas(self, text: str) -> str:
        """Return the list to write in place of a text that is only valid as several items, or ""."""
        if "," not in text or self._is_item(text):
            return ""
        parts = list(dict.fromkeys(part.strip() for part in text.split(",")))
        return format_example(parts) if all(map(self._is_item, parts)) else ""

    def _is_item(self, text: str) -> bool:
        try:
            self.item.parse(text)
        except ScalarError:
            return False
        return True

    def schema(self) -> Schema:
        one = self.item.schema()
        return {"anyOf": [one, {"type": "array", "items": one, "minItems": 1, "uniqueItems": True}]}

    def write(self, value: object) -> object:
        return list(value) if isinstance(value, tuple) else value


# Later errors get no suggestions, which take up to 1 ms each: such a file is probably not a deployment file.
MAX_HINTED_ERRORS = 100
_OLD_WORDS = {"yes": "true", "on": "true", "true": "true", "no": "false", "off": "false", "false": "false"}


def find_misindented(node: Mapping, shape: "Mapped", path: Path, report: Report) -> set[str]:
    """Report entries that belong below the empty entry before them, as one mistake. Return the keys of all of them.

    For example, `web:` is empty and `image:` has the same indentation. Parsed as a second service, `image` would cause
    many mistakes.
    """
    found: set[str] = set()
    empty = ""
    for key, (key_node, value) in node.entries.items():
        if isinstance(value, Scalar) and value.kind == "null":
            empty = key
        elif empty and shape.holds(key) and not shape.is_whole(value):
            if empty not in found:
                report_misindented(key_node.index, (*path, key), key, empty, report)
            found |= {empty, key}
        else:
            empty = ""
    return found


def report_misindented(index: int, path: Path, key: str, owner: str, report: Report) -> None:
    """Report that a key belongs below the empty key `owner` before it."""
    text = f"{show_text(key)} is on the same level as the empty {show_text(owner)}, but belongs below it"
    report.error(index, path, text, "indent it, and the lines after it, one level more")


class Mapped(Shape):
    """A map with known keys."""

    def is_whole(self, node: Node) -> bool:
        """Return whether a map has all required keys."""
        raise NotImplementedError


_VARIABLE = r"\$\{[A-Za-z_]|\{\{"  # a variable of a shell or template
