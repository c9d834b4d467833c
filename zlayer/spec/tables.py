"""Tables declare the keys of a map; drafts are the parsed maps.

Each field is declared once. Its declaration is the source for parsing, defaults, JSON Schema, `explain`, docs/spec.md,
writing, and the check for unsupported values. A draft has the written values with their positions, for messages about
rules between fields. When the whole file is valid, `build` converts drafts to the records of zlayer.model.
"""

from collections.abc import Callable, Iterator
from typing import TypeAlias

import msgspec

from zlayer.model.fields.rows import ROWS
from zlayer.spec.document import Mapping, Node, Scalar, plain
from zlayer.spec.mistakes import Path, Report, did_you_mean, show_text
from zlayer.spec.shapes import INVALID, Choice, Converter, Mapped, Schema, Shape
from zlayer.spec.unknown_keys import Hint, Hints, UnknownKeys, move_into_last_items

Served: TypeAlias = bool | Callable[[object], str]


class Field(msgspec.Struct, frozen=True):
    """One key of a table."""

    name: str
    shape: Shape
    doc: str  # a short description for `explain`, editors and docs/spec.md
    attribute: str = ""  # the record's attribute, if it differs from `name`
    required: bool = False
    unless: tuple[str, ...] = ()  # a required field may be missing when one of these is written
    default_text: str = ""  # describes a default that depends on other fields or is None
    served: Served = True  # False: only the default is supported yet; a function returns why a value is not
    example: str = ""  # an example value as YAML; required fields should have one
    default_note: str = ""  # the warning of `deploy` if the file has the default and that is not in effect yet
    is_short_form: bool = False  # zlayer.spec.expand turns it into other fields, and records do not have it

    @property
    def target(self) -> str:
        """The record's attribute."""
        return self.attribute or self.name

    @property
    def summary(self) -> str:
        """The first paragraph of `doc`, for tables of fields."""
        return self.doc.partition("\n\n")[0]


class Draft:
    """A parsed map. `values`: the written fields by name; INVALID for those with a mistake."""

    __slots__ = ("at", "filled", "node", "path", "table", "values")

    def __init__(self, table: "Table", node: Mapping | None, path: Path, at: int) -> None:
        self.table = table
        self.node = node
        self.path = path
        self.at = at  # the index of the map's key, or of the list's item
        self.values: dict[str, object] = {}
        self.filled: dict[str, object] = {}  # defaults that depend on other fields, by attribute

    def is_written(self, name: str) -> bool:
        """Return whether the file has this key."""
        return self.node is not None and name in self.node.entries

    @property
    def has_unknown_keys(self) -> bool:
        """Whether it has unknown keys, any of which may have been meant for one that is missing."""
        return self.node is not None and any(not self.table.holds(key) for key in self.node.entries)

    def get(self, name: str) -> object:
        """Return the field's value, else the default that depends on other fields, else the record's default. INVALID:
        the value has a mistake, or a required field is missing."""
        if name in self.values:
            return self.values[name]
        field = self.table.field(name)
        if field.required:
            return INVALID  # already reported
        return self.filled.get(field.target, self.table.defaults.get(field.target))

    def text(self, name: str) -> str:
        """Return the field's value if it is a text, else ""."""
        value = self.get(name)
        return value if isinstance(value, str) else ""

    def child(self, name: str) -> "Draft":
        """Return the draft of a field that is a table, or an empty draft if it is missing or invalid."""
        value = self.values.get(name)
        if isinstance(value, Draft):
            return value
        shape = self.table.field(name).shape
        assert isinstance(shape, Table)  # noqa: S101  # rules call this for tables only
        return Draft(shape, None, (*self.path, name), self.at)

    def variant(self, name: str) -> "Draft | None":
        """Return the draft of a field that is a Variant, or None if it is missing or invalid."""
        value = self.values.get(name)
        return value if isinstance(value, Draft) else None

    def fill_child(self, name: str, attribute: str, value: object) -> None:
        """Set a default inside a field that is a table, whether the field is written or not."""
        child = self.values.get(name)
        if isinstance(child, Draft):
            child.filled[attribute] = value
        elif name not in self.values:
            field = self.table.field(name)
            default = self.filled.get(field.target, self.table.defaults[field.target])
            assert isinstance(default, msgspec.Struct)  # noqa: S101  # the default of a field that is a table
            self.filled[field.target] = msgspec.structs.replace(default, **{attribute: value})

    def drafts(self, name: str) -> list["Draft"]:
        """Return the drafts of a field that is a list or map of tables."""
        value = self.values.get(name)
        items = value.values() if isinstance(value, dict) else value if isinstance(value, tuple) else ()
        return [item for item in items if isinstance(item, Draft)]

    def index(self, name: str) -> int:
        """Return the index of the field's value, or of the draft if the field is not written."""
        if self.node is not None and name in self.node.entries:
            return self.node.entries[name][1].index
        return self.at

    def key_index(self, name: str) -> int:
        """Return the index of the field's key, or of the draft if the field is not written."""
        if self.node is not None and name in self.node.entries:
            return self.node.entries[name][0].index
        return self.at

    def build(self) -> msgspec.Struct:
        """Return the record. Call this only if the whole file is valid."""
        return self.table.make({**self.filled, **{name: build(value) for name, value in self._by_attribute()}})

    def _by_attribute(self) -> Iterator[tuple[str, object]]:
        for name, value in self.values.items():
            if not (field := self.table.field(name)).is_short_form:
                yield field.target, value


def build(value: object) -> object:
    """Convert the drafts inside `value` to records."""
    if isinstance(value, Draft):
        return value.build()
    if isinstance(value, tuple):
        return tuple(build(item) for item in value)
    if isinstance(value, dict):
        return {key: build(item) for key, item in value.items()}
    return value


class Table(Mapped):
    """A map with known keys. `record`: the class of its record; `base`: a record with other defaults than the class."""

    def __init__(
        self,
        record: type[msgspec.Struct],
        title: str,
        doc: str,
        fields: tuple[Field, ...],
        *,
        base: msgspec.Struct | None = None,
        hints: Hints | None = None,
        convert_value: Converter | None = None,
        omit: Callable[[msgspec.Struct, Field], bool] | None = None,
    ) -> None:
        self.record = record
        self.title = title
        self.doc = doc
        self.fields = fields
        self.base = base
        self.hints: dict[str, Hint] = dict(hints or {})  # fixes for keys of other formats
        self.defaults = _defaults(record, base)
        names = [field.name for field in fields]
        self.allowed = "a map with the keys " + " ".join(names)
        if len(names) > _MAX_LISTED_KEYS:
            self.allowed = f"a map with the keys {' '.join(names[:_FIRST_KEYS])} and others"
        self.fix = "write its keys on the lines below, indented, as KEY: VALUE"
        self.convert_value = convert_value
        self._omit = omit
        self._by_name = {field.name: field for field in fields}
        self._required = tuple(field for field in fields if field.required)
        self.empty_form = "" if self._required else "{}"

    def field(self, name: str) -> Field:
        """Return the field `name`. Raises KeyError."""
        return self._by_name[name]

    def read(self, node: Node, path: Path, report: Report, at: int) -> object:
        if not isinstance(node, Mapping):
            return self.refuse(node, path, report)
        return self.read_map(node, path, report, at, ())

    def read_map(self, node: Mapping, path: Path, report: Report, at: int, skip: tuple[str, ...]) -> Draft:
        """Parse a map without the keys in `skip`, which the caller parses."""
        draft = Draft(self, node, path, at)
        unknown: list[str] = []
        if not path:
            report.root = self
        if not node.entries.keys() <= self._by_name.keys():
            move_into_last_items(node, path, report, {field.name: field.shape for field in self.fields}, self.hints)
        for key, (key_node, value) in node.entries.items():
            field = self._by_name.get(key)
            if field is not None:
                draft.values[key] = field.shape.read(value, (*path, key), report, key_node.index)
            elif key not in skip:
                unknown.append(key)
        meant: set[str] = set()
        if unknown:
            unknown_keys = UnknownKeys(node, path, report, {field.name: field.shape for field in self.fields})
            unknown_keys.report(unknown, self.hints, skip)
            meant = unknown_keys.meant
            for key, name in unknown_keys.misspelt.items():
                node.rename(key, name)
                shape, (key_node, value) = self._by_name[name].shape, node.entries[name]
                is_valid = shape.takes(plain(value))  # report no second mistake for a misspelt key
                draft.values[name] = shape.read(value, (*path, name), report, key_node.index) if is_valid else INVALID
        missing = [
            field
            for field in self._required
            if draft.values.get(field.name, INVALID) is INVALID and node.entries.keys().isdisjoint(field.unless)
        ]
        if missing:
            self._report_missing(missing, draft, report, meant)
        return draft

    def _report_missing(self, fields: list[Field], draft: Draft, report: Report, meant: set[str]) -> None:
        """Report all missing required keys in one message. `meant`: keys that the file has misspelt, which are reported
        already."""
        path = draft.path
        for field in fields:
            if draft.node is not None and _is_empty(draft.node, field.name):  # "remove the key" would be a wrong fix
                example = f"write{_example_prefix(field)} `{field.example}`" if field.example else field.shape.fix
                report.advise((*path, field.name), example)
        missing = [field for field in fields if not draft.is_written(field.name) and field.name not in meant]
        if not missing:
            return
        names = " ".join(field.name for field in missing)
        text = f"the keys {names} are missing"
        if len(missing) == 1:
            text = f"the key {names} is missing, expected {missing[0].shape.allowed}"
        fix = f"add {names} here"
        if all(field.example for field in missing):
            examples = " and ".join(f"`{field.name}: {field.example}`" for field in missing)
            fix = f"add{_example_prefix(missing[0])} {examples}"
        report.error(draft.at, (*path, missing[0].name), text, fix)

    def holds(self, key: str) -> bool:
        return key in self._by_name

    def below(self, part: str | int) -> Shape | None:
        field = self._by_name.get(str(part))
        return field.shape if field is not None else None

    def is_whole(self, node: Node) -> bool:
        return isinstance(node, Mapping) and all(
            not node.entries.keys().isdisjoint((field.name, *field.unless)) for field in self._required
        )

    def make(self, values: dict[str, object]) -> msgspec.Struct:
        """Return the record with these attributes."""
        return msgspec.structs.replace(self.base, **values) if self.base is not None else self.record(**values)

    def schema(self) -> Schema:
        schema: Schema = {
            "type": "object",
            "description": self.doc,
            "additionalProperties": False,
            "properties": {field.name: self.field_schema(field) for field in self.fields},
        }
        if required := [field.name for field in self._required if not field.unless]:
            schema["required"] = required
        return schema

    def field_schema(self, field: Field) -> Schema:
        """Return a field's schema with its description and default."""
        schema = {**field.shape.schema(), "description": field.doc}
        default = self.default(field)
        if default is not None:
            schema["default"] = default
        return schema

    def default(self, field: Field) -> object:
        """Return the field's default as plain data, or None if it has none or the default depends on other fields."""
        value = None if field.required or field.default_text else self.defaults.get(field.target)
        return None if value is None else field.shape.write(value)

    def write(self, value: object) -> object:
        assert isinstance(value, msgspec.Struct)  # noqa: S101  # what `make` returned
        written: dict[str, object] = {}
        for field in self.fields:
            field_value = None if field.is_short_form else getattr(value, field.target)
            if field_value is not None and not self._is_omitted(value, field):
                written[field.name] = field.shape.write(field_value)
        return written

    def _is_omitted(self, record: msgspec.Struct, field: Field) -> bool:
        row = ROWS.get(self.record.__name__, {}).get(field.target)
        if row is not None and row.is_default_omitted and getattr(record, field.target) == self.defaults[field.target]:
            return True
        return self._omit is not None and self._omit(record, field)

    def inner(self, node: Node, value: object, path: Path) -> Iterator[tuple[Shape, Node, object, Path]]:
        if isinstance(value, Draft) and value.node is not None:
            for name, one in value.values.items():
                if value.is_written(name):
                    yield value.table.field(name).shape, value.node.entries[name][1], one, (*path, name)


class WithTables(Shape):
    """A value that may also be written as a map. Subclasses read it with one of their tables."""

    tables: tuple[Table, ...]

    def holds(self, key: str) -> bool:
        return any(table.holds(key) for table in self.tables)

    def below(self, part: str | int) -> Shape | None:
        return next((found for table in self.tables if (found := table.below(part)) is not None), None)


class Variant(Shape):
    """A map whose key `tag` selects the table for the other keys. `default`: the table's name if the key is missing."""

    def __init__(
        self, tag: str, tables: dict[str, Table], doc: str, *, default: str = "", convert_value: Converter | None = None
    ) -> None:
        self.tag = tag
        self.convert_value = convert_value
        self.tables = tables
        self.doc = doc
        self.default_tag = default
        self.empty_form = "{}" if default else ""
        self.words = Choice(*tables)
        self.allowed = f"a map with {tag}: " + " or ".join(tables)
        self.fix = f"write its keys below, indented, {tag} first"
        for table in tables.values():  # a key of another table is more likely than a misspelling
            for word, other in tables.items():
                for field in other.fields:
                    if all(field.name != own.name for own in table.fields):
                        table.hints.setdefault(field.name, f"it belongs to {tag}: {word}")

    def read(self, node: Node, path: Path, report: Report, at: int) -> object:
        if not isinstance(node, Mapping):
            return self.refuse(node, path, report)
        if self.tag not in node.entries:
            self._correct_tag(node, path, report)
        entry = node.entries.get(self.tag)
        word = self.default_tag
        if entry is None and not word:
            text = f"the key {self.tag} is missing, expected one of {' '.join(self.tables)}"
            kind = self._only_kind(node) if node.entries else ""
            fix = f"add `{self.tag}: {kind}`" if kind else f"add {self.tag} with one of them"
            report.error(at, (*path, self.tag), text, fix)
            return INVALID
        foreign_key = (
            "" if entry is not None else next((key for key in node.entries if not self.tables[word].holds(key)), "")
        )
        if foreign_key and (kind := self._only_kind(node)):
            text = f"the key {foreign_key} needs {self.tag}: {kind}; the default is {word}"
            index = node.entries[foreign_key][0].index
            report.error(index, (*path, foreign_key), text, f"add `{self.tag}: {kind}`")
            return INVALID
        if entry is not None:
            written = self.words.read(entry[1], (*path, self.tag), report, entry[0].index)
            if not isinstance(written, str):
                if _is_empty(node, self.tag):
                    report.advise((*path, self.tag), self.words.fix)
                return INVALID
            word = written
            has_foreign_key = any(key != self.tag and not self.tables[word].holds(key) for key in node.entries)
            if has_foreign_key and (kind := self._only_kind(node)):
                text = f"found {word}, but the other keys belong to {kind}"
                report.error(entry[1].index, (*path, self.tag), text, f"write `{kind}`")
                return INVALID
        table = self.tables[word]
        return table.read_map(node, path, report, at, (self.tag,))

    def _correct_tag(self, node: Mapping, path: Path, report: Report) -> None:
        """Report a misspelt tag key, and correct it in the node."""
        for key in node.entries:
            if not self.holds(key) and did_you_mean(key, (self.tag,)):
                text = f"unknown key {show_text(key)}"
                report.error(node.entries[key][0].index, (*path, key), text, f"did you mean {self.tag}?")
                node.rename(key, self.tag)
                return

    def _only_kind(self, node: Mapping) -> str:
        """Return the name of the only table that has all written keys, or "" if there are several or none."""
        keys = node.entries.keys() - {self.tag}
        fitting = [word for word, table in self.tables.items() if all(table.holds(key) for key in keys)]
        return fitting[0] if len(fitting) == 1 else ""

    def holds(self, key: str) -> bool:
        return key == self.tag or any(table.holds(key) for table in self.tables.values())

    def below(self, part: str | int) -> Shape | None:
        return next((found for table in self.tables.values() if (found := table.below(part)) is not None), None)

    def schema(self) -> Schema:
        forms: list[Schema] = []
        for word, table in self.tables.items():
            form = table.schema()
            properties, required = form["properties"], form.get("required", [])
            assert isinstance(properties, dict)  # noqa: S101  # Table.schema just made them
            assert isinstance(required, list)  # noqa: S101
            form["properties"] = {self.tag: {"const": word}, **properties}
            form["required"] = required if word == self.default_tag else [self.tag, *required]
            forms.append(form)
        return {"oneOf": forms}

    def write(self, value: object) -> object:
        word = str(getattr(type(value), "__struct_config__").tag)  # noqa: B009  # not in the stubs
        written = self.tables[word].write(value)
        assert isinstance(written, dict)  # noqa: S101  # tables write maps
        return {self.tag: word, **written}

    def inner(self, node: Node, value: object, path: Path) -> Iterator[tuple[Shape, Node, object, Path]]:
        if isinstance(value, Draft) and isinstance(node, Mapping):
            if self.tag in node.entries:
                tag = node.entries[self.tag][1]
                yield self.words, tag, tag.text if isinstance(tag, Scalar) else "", (*path, self.tag)
            yield from value.table.inner(node, value, path)


_MAX_LISTED_KEYS = 8  # a message lists the keys of larger tables only in part
_FIRST_KEYS = 4  # number of keys that a message lists for a larger table


def _example_prefix(field: Field) -> str:
    """Return " e.g.", or "" if the field has only one valid value, such as `version`."""
    return "" if isinstance(field.shape, Choice) and len(field.shape.words) == 1 else " e.g."


def _is_empty(node: Mapping, name: str) -> bool:
    value = node.entries[name][1] if name in node.entries else None
    return isinstance(value, Scalar) and value.kind == "null"


def _defaults(record: type[msgspec.Struct], base: msgspec.Struct | None) -> dict[str, object]:
    found: dict[str, object] = {}
    for field in msgspec.structs.fields(record):
        if base is not None:
            found[field.name] = getattr(base, field.name)
        elif field.default is not msgspec.NODEFAULT:
            found[field.name] = field.default
        elif field.default_factory is not msgspec.NODEFAULT:
            found[field.name] = field.default_factory()
    return found
