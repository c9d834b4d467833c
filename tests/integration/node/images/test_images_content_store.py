"""The content store when threads and processes put, read and delete one digest at the same time."""

import os
import random
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from rig.seeds import choose_seed
from rig.waiting import DEADLINE_S
from rig.warm import WarmProcess

from zlayer.errors import DigestMismatchError, ImageError, ManifestInvalidError
from zlayer.node.images.storage import temporary
from zlayer.node.images.storage.content import ContentStore, digest_of

DATA = random.Random(7).randbytes(3 << 20)
DIGEST = digest_of(DATA)


@pytest.fixture
def root() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="zt-content-") as folder:
        yield Path(folder)


@pytest.fixture
def store(root: Path) -> ContentStore:
    content = ContentStore(root)
    content.prepare()
    return content


def put(store: ContentStore, data: bytes = DATA, piece: int = 65536) -> None:
    with store.writer(digest_of(data), len(data)) as writer:
        for at in range(0, len(data), piece):
            writer.feed(data[at : at + piece])
        writer.commit()


def files(root: Path) -> list[str]:
    return sorted(path.name for path in (root / "blobs" / "sha256").iterdir())


def run_in_threads(*works: Callable[[], None]) -> None:
    """Run the functions in threads. Raises their errors, and TimeoutError after `DEADLINE_S`."""
    with ThreadPoolExecutor(len(works)) as pool:
        for future in [pool.submit(work) for work in works]:
            future.result(timeout=DEADLINE_S)


def test_a_stored_blob_is_read_back(store: ContentStore) -> None:
    put(store)
    assert store.read(DIGEST, max_bytes=len(DATA)) == DATA
    assert store.digests() == [DIGEST]


def test_an_unknown_digest_is_none(store: ContentStore) -> None:
    assert store.read(DIGEST, max_bytes=10) is None
    assert not store.has(DIGEST)
    assert store.delete(DIGEST) == 0


@pytest.mark.parametrize("digest", ["", "sha256:", "sha256:" + "g" * 64, "sha256:../../x", "md5:" + "0" * 32, "../x"])
def test_a_malformed_digest_is_refused_before_it_becomes_a_path(store: ContentStore, digest: str) -> None:
    with pytest.raises(ManifestInvalidError):
        store.has(digest)


def test_bytes_with_a_wrong_digest_leave_no_file(store: ContentStore, root: Path) -> None:
    for data, size in ((DATA[:-1] + b"x", len(DATA)), (DATA[:-1], len(DATA)), (DATA + b"x", len(DATA))):
        with pytest.raises(DigestMismatchError), store.writer(DIGEST, size) as writer:
            writer.feed(data)
            writer.commit()
        assert files(root) == []


def test_an_aborted_writer_leaves_no_file(store: ContentStore, root: Path) -> None:
    with pytest.raises(RuntimeError), store.writer(DIGEST, len(DATA)) as writer:
        writer.feed(DATA[:1000])
        raise RuntimeError
    assert files(root) == []


def test_a_blob_is_invisible_until_it_is_complete(store: ContentStore) -> None:
    with store.writer(DIGEST, len(DATA)) as writer:
        writer.feed(DATA[:1000])
        assert store.read(DIGEST, max_bytes=1 << 24) is None
        writer.feed(DATA[1000:])
        assert not store.has(DIGEST)
        writer.commit()
    assert store.has(DIGEST)


def test_a_corrupt_blob_is_refused_and_deleted(store: ContentStore) -> None:
    put(store)
    with store.path(DIGEST).open("r+b") as file:
        file.write(b"rotten")
    with pytest.raises(DigestMismatchError):
        store.read(DIGEST, max_bytes=1 << 24)
    assert not store.has(DIGEST)


def test_a_blob_larger_than_max_bytes_is_refused(store: ContentStore) -> None:
    put(store)
    with pytest.raises(ImageError):
        store.read(DIGEST, max_bytes=1000)


def test_threads_that_put_one_digest_all_succeed(store: ContentStore, root: Path) -> None:
    meet = threading.Barrier(4)

    def work() -> None:
        meet.wait(DEADLINE_S)
        put(store)

    run_in_threads(*[work] * 4)
    assert files(root) == [DIGEST.removeprefix("sha256:")]
    assert store.read(DIGEST, max_bytes=1 << 24) == DATA


def test_concurrent_put_read_and_delete_never_hang_or_show_a_partial_blob(store: ContentStore, root: Path) -> None:
    """A put that waits for its own lock would hang here."""
    until = time.monotonic() + 1.0
    sizes: set[int] = set()

    def put_repeatedly() -> None:
        while time.monotonic() < until:
            put(store, piece=1 << 20)

    def read_repeatedly() -> None:
        while time.monotonic() < until:
            found = store.read(DIGEST, max_bytes=1 << 24)  # raises if the content is wrong
            sizes.add(0 if found is None else len(found))

    def delete_repeatedly() -> None:
        while time.monotonic() < until:
            store.delete(DIGEST)

    run_in_threads(put_repeatedly, put_repeatedly, read_repeatedly, read_repeatedly, delete_repeatedly)
    assert sizes <= {0, len(DATA)}
    assert [name for name in files(root) if name.startswith(".")] == []


PUTTER = """
import sys, random
from pathlib import Path
from zlayer.node.images.storage.content import ContentStore, digest_of
data = random.Random(7).randbytes(3 << 20)
digest = digest_of(data)  # before "ready": on a slow machine it takes longer than the time until the kill
store = ContentStore(Path(sys.argv[1]))
store.prepare()
print("ready", flush=True)
for _ in range(int(sys.argv[2])):
    with store.writer(digest, len(data)) as writer:
        for at in range(0, len(data), 65536):
            writer.feed(data[at : at + 65536])
        writer.commit()
"""


def start_putter(root: Path, rounds: int) -> WarmProcess:
    reading, writing = os.pipe()
    with os.fdopen(reading, "rb") as output:
        with os.fdopen(writing, "wb") as theirs:
            putter = WarmProcess(["-c", PUTTER, str(root), str(rounds)], output=theirs)
        assert output.readline() == b"ready\n"
    return putter


def test_two_processes_that_put_one_digest_both_succeed(store: ContentStore, root: Path) -> None:
    putters = [start_putter(root, 10), start_putter(root, 10)]
    for putter in putters:
        assert putter.wait(timeout=DEADLINE_S) == 0
    assert files(root) == [DIGEST.removeprefix("sha256:")]
    assert store.read(DIGEST, max_bytes=1 << 24) == DATA


def test_temporary_files_of_killed_writers_are_removed_and_those_of_live_ones_kept(
    store: ContentStore, root: Path
) -> None:
    chosen = random.Random(choose_seed())
    left = 0
    for _ in range(10):
        putter = start_putter(root, 100_000)
        time.sleep(chosen.uniform(0.0, 0.02))  # kill at a random moment
        putter.kill()
        putter.wait()
        left += len([name for name in files(root) if name.startswith(".")])
        with store.writer(DIGEST, len(DATA)) as living:
            living.feed(DATA[:5])
            ContentStore(root).prepare()
            assert len([name for name in files(root) if name.startswith(".")]) == 1
            living.feed(DATA[5:])
            living.commit()
        assert store.read(DIGEST, max_bytes=1 << 24) == DATA
        store.delete(DIGEST)
    assert left > 0, "no writer was killed while it wrote"


def test_removing_leftovers_never_deletes_a_new_temporary_file(root: Path) -> None:
    until = time.monotonic() + 0.7
    made = 0

    def making() -> None:
        nonlocal made
        while time.monotonic() < until:
            for make in (temporary.open_file, temporary.open_folder):
                path, descriptor = make(root, "name")
                assert path.exists(), "a locked draft was swept"
                made += 1
                temporary.discard(path)
                os.close(descriptor)

    def sweeping() -> None:
        while time.monotonic() < until:
            temporary.sweep(root)

    run_in_threads(making, making, sweeping, sweeping)
    assert made > 10
    assert list(root.iterdir()) == []
