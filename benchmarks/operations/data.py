"""backup-1gb and restore-1gb: a PostgreSQL database, and a REST target on the same machine."""

import contextlib
import re
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from rig.data.large_database import ROWS_OF_1_GB, deploy_orders, sql
from rig.data.rest_target import PASSWORD, USER, rest_server
from rig.instance import Instance

from benchmarks.plan import MeasureError, Plan

COMMAND_S = 900.0


@contextlib.contextmanager
def open_backup(plan: Plan) -> Iterator[Callable[[], float]]:
    """Seconds of a first backup. Each round has a new node, because later backups send only changes."""

    def perform() -> float:
        with _node_with_database(plan) as node:
            begun = time.monotonic()
            node.zlayer("backup", "create", "shop/db", timeout_s=COMMAND_S)
            return time.monotonic() - begun

    yield perform


@contextlib.contextmanager
def open_restore(plan: Plan) -> Iterator[Callable[[], float]]:
    """Seconds for which a restore interrupts the service. The download happens before that."""

    def perform() -> float:
        restored = node.zlayer("restore", "shop/db", "--yes", timeout_s=COMMAND_S).stdout
        restored_at = time.monotonic()
        node.wait(lambda: sql(node, "select 1") == "1", "the restored database")
        if (stopped := re.search(r"stopped for (\d+) s", restored)) is None:
            raise MeasureError(f"zlayer restore did not report its interruption: {restored}")
        return int(stopped[1]) + time.monotonic() - restored_at

    with _node_with_database(plan) as node:
        node.zlayer("backup", "create", "shop/db", timeout_s=COMMAND_S)
        yield perform


@contextlib.contextmanager
def _node_with_database(plan: Plan) -> Iterator[Instance]:
    with tempfile.TemporaryDirectory(dir=plan.folder) as folder, Instance() as node:
        node.start()
        deploy_orders(node, Path(folder), ROWS_OF_1_GB // 20 if plan.is_quick else ROWS_OF_1_GB)
        with rest_server(node.base / "offsite", node.space.enter([])) as address:
            node.zlayer("backup", "target", "add", "nas", address, piped=f"{USER}\n{PASSWORD}\n")
            yield node
