"""Describes the fields for editors (JSON Schema) and for people (`zlayer spec explain`)."""

import json
import textwrap

from zlayer.errors import NotFoundError
from zlayer.spec.fields_run import ACTIONS, CHECK, SCALE, STEP
from zlayer.spec.fields_service import DEPLOYMENT
from zlayer.spec.mistakes import did_you_mean, similar_words
from zlayer.spec.shapes import ListOf, MapOf, OneOrMany, ParsedScalar, Shape
from zlayer.spec.tables import Field, Table, Variant, WithTables


def json_schema() -> dict[str, object]:
    """Return the JSON Schema (draft 2020-12) of a deployment file. It has all fields, but no rules between fields."""
    return {
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "title": "zlayer deployment, version v1",
        **DEPLOYMENT.schema(),
    }


def explain(path: str) -> str:
    """Return the description of a field such as `services.health` or `services.web.endpoints[0].port`.

    Names of services may be omitted. Raises NotFoundError.
    """
    shape: Shape = DEPLOYMENT
    field: Field | None = None
    done: list[str] = []
    for part in (word.partition("[")[0] for word in path.split(".") if word):
        if isinstance(shape, MapOf) and not any(
            part == one.name for table in _tables(shape.value) for one in table.fields
        ):
            shape, field = shape.below(part), None  # a free key, such as a service's name
            done.append(part)
            continue
        found = _find(shape, part)
        if found is None:
            known = tuple(one.name for table in _tables(shape) for one in table.fields)
            close = did_you_mean(part, known)
            names = similar_words(part, known)
            fix = f"did you mean {'.'.join([*done, close])}?" if close else f"one of {names}" if names else ""
            raise NotFoundError(f"there is no field {'.'.join([*done, part])}", fix=fix or "omit the last part")
        field, shape = found, found.shape
        done.append(part)
    lines = _describe_field(".".join(done), field) if field else []
    for table in _tables(shape):
        lines += ["", *_describe_table(table)]
    if not lines:
        lines = [f"{'.'.join(done)}: {shape.allowed}"]
    return "\n".join(lines).strip() + "\n"


def default_text(table: Table, field: Field) -> str:
    """Return a field's default as a text for people."""
    if field.required:
        return f"required without {' or '.join(field.unless)}" if field.unless else "required"
    if field.default_text:
        return field.default_text
    default = table.default(field)
    if default is None:
        return "none"
    if isinstance(default, dict) and default:
        return "see below"
    return default if isinstance(default, str) else json.dumps(default, ensure_ascii=False)


def form_of(table: Table) -> str:
    """Return the key that selects this table among several, such as `mode: fixed`, or "" if there is only one."""
    for variant in (SCALE, CHECK):
        for word, one in variant.tables.items():
            if one is table:
                return f"{variant.tag}: {word}" + (", the default" if word == variant.default_tag else "")
    return next((f"uses: {word}" for word, one in ACTIONS.items() if one is table), "")


def kind_text(shape: Shape) -> str:
    """Return a short description of the allowed values."""
    match shape:
        case ListOf():
            return f"list: {kind_text(shape.item)}"
        case MapOf():
            return f"map: {kind_text(shape.value)}"
        case Table() | Variant():
            return "map, see below" if isinstance(shape, Variant) or shape.fields else "{}"
        case _:
            return shape.allowed


def _tables(shape: Shape) -> list[Table]:
    match shape:
        case Table():
            return [shape]
        case Variant():
            return list(shape.tables.values())
        case WithTables():
            return list(shape.tables)
        case ListOf() | OneOrMany():
            return _tables(shape.item)
        case MapOf():
            return _tables(shape.value)
        case _ if shape is STEP.field("with").shape:
            return list(ACTIONS.values())
        case _:
            return []


def _find(shape: Shape, name: str) -> Field | None:
    return next((field for table in _tables(shape) for field in table.fields if field.name == name), None)


def _describe_field(path: str, field: Field) -> list[str]:
    lines = [path, textwrap.indent(field.doc, "  "), f"  allowed: {kind_text(field.shape)}"]
    owner = next((table for table in _all_tables() if field in table.fields), None)
    if owner is not None:
        lines.append(f"  default: {default_text(owner, field)}")
    if field.served is False:
        lines.append("  not supported by this version yet: only the default is accepted")
    return lines


def _describe_table(table: Table) -> list[str]:
    form = form_of(table)
    lines = [f"{table.title}{f' ({form})' if form else ''}: {table.doc}"]
    width = max((len(field.name) for field in table.fields), default=0)
    for field in table.fields:
        lines.append(f"  {field.name.ljust(width)}  {field.summary} Default: {default_text(table, field)}.")
    return lines


def _all_tables() -> list[Table]:
    return [table for _, table in walk_tables()]


def walk_tables() -> list[tuple[str, Table]]:
    """Return all tables with their paths, parents first."""
    found: list[tuple[str, Table]] = []
    waiting: list[tuple[str, Shape]] = [("", DEPLOYMENT)]
    while waiting:
        path, shape = waiting.pop(0)
        for table in _tables(shape):
            found.append((path, table))
            for field in table.fields:
                waiting.append((_path_of(path, field), field.shape))
                if isinstance(field.shape, MapOf):
                    here = _path_of(path, field).removesuffix(".NAME")
                    waiting += [(f"{here}.{key}", special) for key, special in field.shape.special.items()]
    return found


def _path_of(path: str, field: Field) -> str:
    here = f"{path}.{field.name}" if path else field.name
    if isinstance(field.shape, ListOf):
        return f"{here}[]"
    return (
        f"{here}.NAME" if isinstance(field.shape, MapOf) and not isinstance(field.shape.value, ParsedScalar) else here
    )
