"""Compares what `zlayer restore --all` has printed with the disks. Only the targets say what a backup contains."""

import re
from collections.abc import Iterable, Mapping

import msgspec

from histories.recovery.buckets import Buckets
from histories.recovery.machine import FILES
from histories.rules import ViolationError
from histories.simulated_nodes import Folder, Node
from histories.simulated_server import DATA
from zlayer.model.storage.missing_data_core import describe_mount

KEYS = {describe_mount(key): key for key in (DATA, *FILES.values())}
_RESTORED = re.compile(r"^plan: (.+) from (?:backup (\w+) of|the continuous backup of) shop/(\w+)", re.MULTILINE)
_KEPT = re.compile(r"^plan: (.+) keeps its files, and does not get .* To restore that: zlayer (.+)", re.MULTILINE)
_LAST_LINES = re.compile(r"^warning: (.+) keeps its files, so .*\n  to restore it: zlayer (.+)", re.MULTILINE)

Contents = Mapping[tuple[str, ...], list[set[int]]]  # by volume: its rows on each node that runs


def read_contents(nodes: Iterable[Node]) -> Contents:
    running = [node for node in nodes if node.is_on]
    return {
        key: [set(node.folders[key, ""].rows) for node in running if (key, "") in node.folders] for key in KEYS.values()
    }


def list_kept(printed: str) -> dict[tuple[str, ...], str]:
    """Return the advised command for each folder that keeps its files. Raises ViolationError."""
    if _KEPT.findall(printed) != _LAST_LINES.findall(printed):
        raise ViolationError(f"10: the plan and the last lines name other unused backups: {printed}")
    return {KEYS[name]: command for name, command in _KEPT.findall(printed)}


def check_plan(printed: str, buckets: Buckets, before: Contents, after: Contents) -> None:
    """Raise ViolationError unless each volume has what its line of the plan names. The command has exited with 0."""
    for key in list_kept(printed):
        if before[key] != after[key]:
            raise ViolationError(f"10: {describe_mount(key)} has not kept its files: {printed}")
    for name, backup, service in _RESTORED.findall(printed):
        tags = {f"backup:{backup}", f"service:{service}"}
        saved = [one.content for one in buckets.written if tags <= {*one.tags} and one.file == "data"]
        expected = [msgspec.json.decode(content, type=Folder).rows for content in saved]
        contents = after[KEYS[name]] if name in KEYS else expected
        # Other invariants check the rows of a moment
        if not (any(rows in contents for rows in expected) if backup else contents):
            raise ViolationError(f"10: {name} lacks the data that the plan has named: {printed}")
