"""SIGKILL at random moments: every acknowledged write is stored completely, and revisions only grow.

The writers are children of a small parent process (this file, run as a program) that has finished its imports, so a
hundred runs take seconds. Each run opens the store, writes from several tasks at once and prints each acknowledged
transaction. The parent kills it at a random moment, possibly while it opens the store.
"""

import asyncio
import contextlib
import os
import random
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest
from rig.seeds import choose_seed

from zlayer.base.clock import ManualClock, SteadyClock
from zlayer.config import StoreLimits
from zlayer.store import Put, SqliteStore

TESTS = Path(__file__).parents[2]
LIVES = 100
WRITERS = 6
LATEST_KILL_S = 0.08  # on an idle machine; increased on a busy one, where no writer would write otherwise
LIMITS = StoreLimits(keep_revisions=1_000_000)  # keeps the whole history for the checks


# -- the program: a parent that forks one writer for each run ----------------------------------------------------------


async def write_for_ever(path: Path, life: int) -> None:
    async def writer(store: SqliteStore, number: int) -> None:
        count = 0
        while True:
            name = f"{life:03}-{number}-{count}"
            body = name.encode() * (1 + count * 37 % 200)
            result = await store.txn((), (Put(f"a/{name}", body), Put(f"b/{name}", body), Put(f"last/{number}", body)))
            os.write(
                1, f"ack {name} {result.revision}\n".encode()
            )  # one write(2) of less than PIPE_BUF bytes is atomic, so the kill cannot cut it
            count += 1

    async with SqliteStore(path, SteadyClock(), LIMITS) as store:
        await asyncio.gather(*(writer(store, number) for number in range(WRITERS)))


def kill_parent(path: Path, seed: int) -> None:
    """Run the writers. Each line on standard input starts one, and gives the latest moment of its kill; `end` on
    standard output reports its end."""
    chance = random.Random(seed)
    for life in range(LIVES):
        latest_s = float(sys.stdin.readline() or 0)
        if not latest_s:
            return
        child = os.fork()
        if child == 0:
            asyncio.run(write_for_ever(path, life))
            os._exit(1)
        time.sleep(chance.uniform(0, latest_s))  # a random moment for the kill
        os.kill(child, signal.SIGKILL)  # the pid cannot be reused before waitpid
        _, status = os.waitpid(child, 0)
        os.write(1, f"end {os.WTERMSIG(status) if os.WIFSIGNALED(status) else -1}\n".encode())


# -- the test ----------------------------------------------------------------------------------------------------------


class Acknowledged:
    """The acknowledged writes and the newest revision so far."""

    def __init__(self) -> None:
        self.acknowledged: dict[str, int] = {}
        self.revision = 1

    def read_lines(self, lines: list[str]) -> None:
        for line in lines:
            _, name, revision = line.split()
            self.acknowledged[name] = int(revision)


async def check_life(path: Path, seen: Acknowledged, fresh: dict[str, int]) -> None:
    """Open the store as the next process would, and compare it with the acknowledged writes."""
    async with SqliteStore(path, ManualClock(), LIMITS) as store:
        revision = await store.revision()
        assert revision >= max([seen.revision, *fresh.values()]), "the revision went back"
        async with asyncio.timeout(10), store.watch("", from_revision=seen.revision + 1) as batches:
            history = [await anext(batches) for _ in range(revision - seen.revision)]
        assert [batch.revision for batch in history] == list(range(seen.revision + 1, revision + 1))
        written: dict[str, int] = {}
        for batch in history:
            one, other, last = batch.events
            name = one.kv.key.removeprefix("a/")
            assert (one.kv.key, other.kv.key) == (f"a/{name}", f"b/{name}"), "a transaction is half there"
            assert one.kv.value == other.kv.value == last.kv.value == name.encode() * (len(one.kv.value) // len(name))
            assert one.kv.mod_revision == other.kv.mod_revision == batch.revision
            written[name] = batch.revision
        lost = {name: at for name, at in fresh.items() if written.get(name) != at}
        assert not lost, f"acknowledged and lost: {lost}"
        seen.revision = revision


async def check_everything(path: Path, seen: Acknowledged) -> None:
    async with SqliteStore(path, ManualClock(), LIMITS) as store:
        one = {kv.key.removeprefix("a/"): (kv.value, kv.mod_revision) for kv in (await store.range("a/")).items}
        other = {kv.key.removeprefix("b/"): (kv.value, kv.mod_revision) for kv in (await store.range("b/")).items}
        assert one == other
        assert {name: one[name][1] for name in seen.acknowledged} == seen.acknowledged
        for kv in (await store.range("last/")).items:
            assert kv.version == len([name for name in one if name.split("-")[1] == kv.key.removeprefix("last/")])


@pytest.mark.long
async def test_a_writer_killed_a_hundred_times_loses_no_acknowledged_write(tmp_path: Path) -> None:
    path = tmp_path / "store.sqlite"
    seed = choose_seed()
    seen = Acknowledged()
    lives_with_writes = 0
    latest_s = LATEST_KILL_S
    parent = await asyncio.create_subprocess_exec(
        sys.executable,
        str(Path(__file__)),
        str(path),
        str(seed),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env={**os.environ, "PYTHONPATH": f"{TESTS}:{TESTS.parent}"},
        start_new_session=True,
    )
    assert parent.stdin is not None
    assert parent.stdout is not None
    try:
        for _ in range(LIVES):
            parent.stdin.write(f"{latest_s}\n".encode())
            await parent.stdin.drain()
            lines: list[str] = []
            while True:
                line = (await parent.stdout.readline()).decode().rstrip("\n")
                assert line, "the parent of the writers died"
                if line.startswith("end "):
                    assert line == f"end {signal.SIGKILL:d}", "a writer ended by itself"
                    break
                lines.append(line)
            before = set(seen.acknowledged)
            seen.read_lines(lines)
            lives_with_writes += bool(lines)
            latest_s = max(LATEST_KILL_S, latest_s / 1.5) if lines else min(2.0, latest_s * 1.5)
            fresh = {name: at for name, at in seen.acknowledged.items() if name not in before}
            await check_life(path, seen, fresh)
        await check_everything(path, seen)
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(parent.pid, signal.SIGKILL)  # kills the parent and its current writer, which share a session
        await parent.wait()
    print(f"{len(seen.acknowledged)} acknowledged writes in {lives_with_writes} lives, revision {seen.revision}")
    assert lives_with_writes >= LIVES // 4, "the machine was too slow for the writers to write anything"


if __name__ == "__main__":
    kill_parent(Path(sys.argv[1]), int(sys.argv[2]))
