"""A program that follows the manual of the last release works with this one: nothing that it may use is gone.

`release-0.7.0.json` is the surface of commit e970a0269, as `tests/rig/surface.py` wrote it. Its `metrics` are the
families of `/metrics`, which test_e2e_metrics.py compares. The record never changes: an intended break is a line in
`BREAKS`, and has an upgrade step in the changelog.
"""

import importlib
import json
import logging
import re
import subprocess
import sys
import warnings
from pathlib import Path
from typing import Any

import pytest
from rig.outputs import COMMANDS, FILES, prints_json
from rig.surface import all_commands, breaks, surface

from zlayer.config import SpecLimits
from zlayer.observability.logging import JsonFormatter
from zlayer.renamed import NEW_NAMES, OLD_FORMS, former_name, present_name
from zlayer.spec import dump, parse
from zlayer.spec.tables import Table

RECORD = json.loads(Path(__file__).with_name("release-0.7.0.json").read_text())
BREAKS: dict[str, list[str]] = {}  # by part of the record


@pytest.fixture(scope="module")
def current() -> dict[str, dict[str, str]]:
    return surface()


@pytest.mark.parametrize("part", sorted(RECORD.keys() - {"metrics"}))
def test_nothing_that_a_program_may_use_is_gone(current: dict[str, dict[str, str]], part: str) -> None:
    assert breaks(RECORD[part], current[part]) == BREAKS.get(part, [])


def test_the_keys_of_every_command_that_prints_json_are_checked() -> None:
    """A new command needs a row in tests/rig/outputs.py."""
    assert {ctx.command_path for ctx in all_commands() if prints_json(ctx.command)} == COMMANDS.keys()


def test_the_full_file_has_every_field(monkeypatch: pytest.MonkeyPatch) -> None:
    """A new field needs a value in full.yaml."""
    missing: dict[str, set[str]] = {}
    write = Table.write

    def note_keys(table: Table, value: object) -> object:
        written: Any = write(table, value)
        fields = {field.name for field in table.fields if not field.is_short_form}
        missing[table.title] = missing.get(table.title, fields) - written.keys()
        return written

    monkeypatch.setattr(Table, "write", note_keys)
    dump(parse((FILES / "full.yaml").read_bytes(), source="full", limits=SpecLimits()).require())
    assert {title: fields for title, fields in missing.items() if fields} == {}


def test_the_idle_limit_is_printed_also_if_it_was_not_written(current: dict[str, dict[str, str]]) -> None:
    """The first three releases printed this key, and the first record of outputs lacks it."""
    timeouts = {place: keys for place, keys in current["outputs"].items() if place.endswith("].timeouts")}
    assert {place.split()[1] for place in timeouts} == {"describe", "spec", "inspect", "dump-spec"}
    assert set(timeouts.values()) == {"connect idle request"}


@pytest.mark.parametrize("old", NEW_NAMES)
def test_an_old_name_warns_with_the_new_one(old: str) -> None:
    module, _, name = old.rpartition(".")
    with warnings.catch_warnings(category=DeprecationWarning, action="ignore"):
        importlib.import_module(module)
    with pytest.warns(DeprecationWarning, match=f"{re.escape(old)} is now {re.escape(NEW_NAMES[old])}"):
        exec(f"from {module} import {name}")  # noqa: S102


MOVED = [
    ("zlayer.aio", "zlayer.base.aio"),
    ("zlayer.api.work_runner", "zlayer.link.work_runner"),
    ("zlayer.trust", "zlayer.base.ca_bundles"),
    ("zlayer.backup", "zlayer.data"),
    ("zlayer.backup.backups", "zlayer.data.state.backups"),
    ("zlayer.scheduler.volumes", "zlayer.data.volumes.volumes"),
    ("zlayer.scheduler.placement", "zlayer.control.scheduler.placement"),
    ("zlayer.controllers.jobs.cron", "zlayer.control.jobs.cron"),
    ("zlayer.dataplane.plane", "zlayer.node.dataplane.plane"),
    ("zlayer.model.routing", "zlayer.model.edge.routing"),
    ("zlayer.server.lifecycle", "zlayer.daemon.lifecycle"),
]


@pytest.mark.parametrize(("old", "new"), MOVED)
def test_a_moved_module_warns_and_has_the_same_objects(old: str, new: str) -> None:
    sys.modules.pop(old, None)
    with pytest.warns(DeprecationWarning, match=" is now ") as warned:
        module = importlib.import_module(old)
    assert f"{old} is now {new}" in [str(one.message) for one in warned]
    present = vars(importlib.import_module(new))
    functions = {name: one for name, one in present.items() if callable(one) and name[0] != "_"}
    assert functions
    assert all(getattr(module, name) is one for name, one in functions.items() if f"{old}.{name}" not in OLD_FORMS)


@pytest.mark.parametrize(("old", "new"), [*MOVED, ("zlayer.store.cache", "zlayer.store.cache"), ("asyncio", "asyncio")])
def test_the_logger_of_a_json_line_keeps_its_value(old: str, new: str) -> None:
    record = logging.LogRecord(new, logging.INFO, "", 0, "event", (), None)
    assert json.loads(JsonFormatter().format(record))["logger"] == old


def test_no_two_modules_have_one_former_name() -> None:
    root = Path(__file__).parents[3]
    for path in (root / "zlayer").rglob("*.py"):
        name = ".".join(path.relative_to(root).with_suffix("").parts).removesuffix(".__init__")
        assert present_name(former_name(name)) == (name if former_name(name) != name else None)


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_a_patch_by_an_old_name_reaches_the_module(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("zlayer.files.write_atomically", print)
    assert importlib.import_module("zlayer.base.files").write_atomically is print


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
@pytest.mark.parametrize(("package", "name"), [("zlayer.scheduler", "Volumes"), ("zlayer.api", "WorkRunner")])
def test_an_import_of_all_names_has_the_moved_ones(package: str, name: str) -> None:
    names: dict[str, object] = {}
    exec(f"from {package} import *", names)  # noqa: S102
    assert name in names


def test_the_warning_names_the_line_of_the_program() -> None:
    with pytest.warns(DeprecationWarning, match="is now") as warned:
        assert importlib.import_module("zlayer.spec").way_out
    assert warned[0].filename == __file__


def test_a_name_that_never_existed_is_not_found() -> None:
    with pytest.raises(ModuleNotFoundError):
        importlib.import_module("zlayer.ca_bundles")


def test_a_child_process_starts_by_its_old_name() -> None:
    argv = [sys.executable, "-I", "-m", "zlayer.server.addresses"]
    assert "127.0.0.1" in subprocess.run(argv, capture_output=True, text=True, timeout=60, check=True).stdout


@pytest.mark.parametrize(
    ("old", "new", "broken"),
    [
        ("0:store! version", "0:store! version more", []),
        ("0:store! version", "0:store 1:version", []),
        ("0:store!", "store!", ["f: 0:store is gone", "f: store! is asked for"]),
        ("a", "a b!", ["f: b! is asked for"]),
        ("a", "a!", ["f: a! is asked for"]),
        ("a b", "b", ["f: a is gone"]),
    ],
)
def test_words_may_come_and_demands_may_go(old: str, new: str, broken: list[str]) -> None:
    assert breaks({"f": old}, {"f": new, "g": "x!"}) == broken
    assert breaks({"f": old}, {}) == ["f: gone"]
