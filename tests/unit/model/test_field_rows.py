"""Each field of a service has a row, and behaves as its row says."""

import types
import typing
from collections.abc import Iterator

import msgspec
import pytest

from zlayer.model import workload
from zlayer.model.deployment import ImageSpec, Service, Volume
from zlayer.model.editions import INTRODUCED_IN, KNOWN
from zlayer.model.fields.row import Row
from zlayer.model.fields.rows import ROWS

TABLE = "ROWS in zlayer/model/fields/rows.py"
# These change the fingerprint only together with other fields, as the tests of passwords and variables set them
CONDITIONAL = ("Service.live_passwords", "Service.variables", "Replacement.", "Part.")
SAMPLES = {
    str: ("a", "b"),
    bytes: (b"a", b"b"),
    bool: (False, True),
    int: (1, 2),
    float: (1.0, 2.0),
    types.NoneType: (None, None),
}


def is_record(kind) -> bool:
    return isinstance(kind, type) and issubclass(kind, msgspec.Struct)


def list_records(kind) -> Iterator[type]:
    """Yield the records that a value of this type holds directly, or in its tuples, maps and unions."""
    if is_record(kind):
        yield kind
    for part in typing.get_args(kind):
        yield from list_records(part)


def find_paths(record=Service, outer=()) -> Iterator[tuple]:
    """Yield the way from `Service` to each field, as pairs of a record and a field."""
    for field in msgspec.structs.fields(record):
        yield (path := (*outer, (record, field)))
        for inner in list_records(field.type):
            if all(inner is not other for other, _ in path):
                yield from find_paths(inner, path)


def make_value(kind, variant: int, record=None):
    """Return one of two different values of a type. `record`: the value to hold, in place of one of its class."""
    origin, parts = typing.get_origin(kind), typing.get_args(kind)
    if is_record(kind):
        required = [field for field in msgspec.structs.fields(kind) if field.required]
        return record or kind(**{field.name: make_value(field.type, variant) for field in required})
    if origin in (typing.Union, types.UnionType):
        if record is not None:
            return make_value(next(part for part in parts if type(record) in list_records(part)), variant, record)
        return make_value(parts[variant % len(parts)], variant)
    if origin is typing.Literal:
        return parts[variant % len(parts)]
    if origin is dict:
        return {"a": make_value(parts[1], variant, record)}
    if origin is tuple:
        return tuple(make_value(part, variant, record) for part in parts if part is not ...)
    return SAMPLES[kind][variant]


def make_service(path: tuple, variant: int) -> Service:
    """Return one of two services that differ only in the last field of the path."""
    record = None
    for kind, field in reversed(path):
        value = make_value(field.type, variant if record is None else 0, record)
        record = msgspec.structs.replace(make_value(kind, 0), **{field.name: value})
    return record


PATHS = {f"{path[-1][0].__name__}.{path[-1][1].name}": path for path in find_paths()}
NAMED_ROWS = {f"{record}.{name}": row for record, rows in ROWS.items() for name, row in rows.items()}


def test_each_field_of_a_service_has_a_row() -> None:
    assert PATHS.keys() - NAMED_ROWS.keys() == set(), f"add these fields to {TABLE}"
    assert NAMED_ROWS.keys() - PATHS.keys() == set(), f"remove these fields from {TABLE}"


def test_each_later_field_waits_for_its_edition() -> None:
    for name, row in NAMED_ROWS.items():
        assert INTRODUCED_IN.get(name, 1) == row.edition <= KNOWN.newest, name


@pytest.mark.parametrize("name", [name for name, row in NAMED_ROWS.items() if row.change != "parts"])
def test_a_changed_field_replaces_the_containers_only_if_its_row_says_so(name: str) -> None:
    path = PATHS[name]
    outer = {ROWS[record.__name__][field.name].change for record, field in path[:-1]}
    first, second = make_service(path, 0), make_service(path, 1)
    is_replaced = workload.fingerprint(first) != workload.fingerprint(second)
    if NAMED_ROWS[name].change == "live":
        assert not is_replaced, f"correct its row in {TABLE}"
    else:
        assert "live" not in outer, f"a field that contains it is `live` in {TABLE}"
        assert is_replaced or name.startswith(CONDITIONAL), f"a new field has `replaces` in {TABLE}"


@pytest.mark.parametrize(("change", "is_replaced"), [("replaces", True), ("live", False)])
def test_a_new_field_enters_the_fingerprint_by_its_row_unless_it_has_its_default(
    monkeypatch: pytest.MonkeyPatch, change: str, is_replaced: bool
) -> None:
    class TrialVolume(Volume, frozen=True, kw_only=True):
        trial: int = 0

    def with_volume(volume: Volume) -> str:
        return workload.fingerprint(Service(name="web", image=ImageSpec(name="web:1"), volumes=(volume,)))

    monkeypatch.setitem(ROWS, "TrialVolume", {**ROWS["Volume"], "trial": Row(change, 8)})
    before = with_volume(Volume(target="/a"))
    assert with_volume(TrialVolume(target="/a")) == before
    assert (with_volume(TrialVolume(target="/a", trial=1)) != before) == is_replaced
