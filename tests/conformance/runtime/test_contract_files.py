"""Files copied into and out of containers without tar or a shell; links cannot lead to files of the host."""

import asyncio
import contextlib
import os
from pathlib import Path

import pytest

from zlayer.base.archive import PLACE, Unpacker, open_destination, pack
from zlayer.errors import ConflictError, NotFoundError, RuntimeFailedError
from zlayer.node.runtime import Mount

pytestmark = pytest.mark.root


@pytest.fixture
async def container(machine, runtime):
    """A container that runs as a user and contains links to a folder of the host, as a malicious program could create
    them."""
    outside = machine.base / "outside"
    outside.mkdir()
    (outside / "note").write_text("of the host")
    script = (
        f"cd /tmp; ln -s {outside} out; ln -s ../../../../../../..{outside}/note up; ln -s /proc/1/root root; echo up"
    )
    spec = machine.sh(
        f"{script}; exec sleep 1000", user="1000:1001", mounts=(Mount("/tmp"), Mount("/ro", read_only=True))
    )
    await runtime.create(spec)
    await runtime.start(spec.id)
    async with contextlib.aclosing(runtime.logs(spec.log_path, follow=True)) as lines:
        await anext(lines)
    return spec.id


async def copy_in(runtime, container, source: Path, target: str) -> None:
    place = os.open(source, PLACE)
    try:
        async with contextlib.aclosing(packed(place, source.name)) as pieces:
            await runtime.write_files(container, target, pieces)
    finally:
        os.close(place)


async def packed(place: int, name: str):
    """Pack with a generator that is closed here: the garbage collector might close it and its source in two threads at
    once."""
    with contextlib.closing(pack(place, name)) as pieces:
        for piece in pieces:
            yield piece


async def copy_out(runtime, container, source: str, target: Path) -> None:
    pieces = await runtime.read_files(container, source)
    with Unpacker(*open_destination(str(target), os.open)) as unpacker:
        async with contextlib.aclosing(pieces):
            async for piece in pieces:
                unpacker.feed(piece)
        unpacker.finish()


@pytest.fixture
def tree(tmp_path) -> Path:
    root = tmp_path / "tree"
    (root / "sub").mkdir(parents=True)
    (root / "sub/tool").write_bytes(os.urandom(3_000_000))
    (root / "sub/tool").chmod(0o750)
    (root / "sub/two-blocks").write_bytes(bytes(1024))
    (root / "link").symlink_to("sub/tool")
    return root


async def test_a_folder_goes_in_and_comes_back(runtime, container, tree, tmp_path):
    await copy_in(runtime, container, tree, "/tmp")
    status = await runtime.exec(container, ("stat", "-c", "%a %u %g", "/tmp/tree/sub/tool"), timeout_s=20)
    assert status.stdout == b"750 1000 1001\n"
    await copy_out(runtime, container, "/tmp/tree", tmp_path / "back")
    assert (tmp_path / "back/sub/tool").read_bytes() == (tree / "sub/tool").read_bytes()
    assert (tmp_path / "back/sub/tool").stat().st_mode == (tree / "sub/tool").stat().st_mode
    assert str((tmp_path / "back/link").readlink()) == "sub/tool"
    assert (tmp_path / "back/sub/two-blocks").stat().st_size == 1024


async def test_links_lead_nowhere_out_of_the_container(machine, runtime, container, tree, tmp_path):
    outside = machine.base / "outside"
    note = tree / "note"
    note.write_text("written")
    for target in ("/tmp/out/note", "/tmp/out", "/tmp/up", "/tmp/root/etc/owned", "/tmp/../../.." + str(outside)):
        with contextlib.suppress(NotFoundError, ConflictError):
            await copy_in(runtime, container, note, target)
    assert {path.name: path.read_text() for path in outside.iterdir()} == {"note": "of the host"}
    for source in ("/tmp/out/note", "/tmp/up/note", "/tmp/root/etc/passwd", f"/../..{outside}/note"):
        with pytest.raises((NotFoundError, ConflictError)):
            await copy_out(runtime, container, source, tmp_path / "stolen")
    assert not (tmp_path / "stolen").exists()


async def test_links_that_change_all_the_time_lead_nowhere_either(machine, runtime, container, tree):
    outside = machine.base / "outside"
    script = f"cd /tmp; while :; do mkdir -p race/tree; rm -rf race; ln -s {outside} race; rm race; done"
    swapping = asyncio.create_task(runtime.exec(container, ("sh", "-c", script), timeout_s=1.5))
    while not swapping.done():
        with contextlib.suppress(NotFoundError, ConflictError):
            await copy_in(runtime, container, tree, "/tmp/race")
        with contextlib.suppress(NotFoundError, ConflictError):
            async with contextlib.aclosing(await runtime.read_files(container, "/tmp/race")) as pieces:
                assert b"of the host" not in b"".join([piece async for piece in pieces])
    await asyncio.wait([swapping])
    assert [path.name for path in outside.iterdir()] == ["note"]
    swapping.exception()


async def test_a_copy_that_nobody_reads_holds_nothing_open(runtime, container):
    before = list_descriptors()  # those of earlier tests may be closed at any time
    pieces = await runtime.read_files(container, "/tmp")
    assert list_descriptors() - before
    await pieces.aclose()
    assert list_descriptors() - before == set()


def list_descriptors() -> set[tuple[str, Path]]:
    """Return the number and the target of each open descriptor."""
    found = set()
    for link in list(Path("/proc/self/fd").iterdir()):
        with contextlib.suppress(FileNotFoundError):
            found.add((link.name, link.readlink()))
    return found


def mounts(machine) -> list[str]:
    """Return the mounts, except those of other tests, which change at any time."""
    found = Path("/proc/self/mountinfo").read_text().splitlines()
    return [line for line in found if machine.tag in line or not ("/zt" in line or "/pytest-" in line)]


async def test_of_an_ended_container_its_own_files_can_be_read(machine, runtime, tmp_path):
    outside = machine.base / "outside"
    outside.mkdir()
    (outside / "note").write_text("of the host")
    spec = machine.sh(f"mkdir /dump; echo dead > /dump/core; ln -s {outside} /dump/out; rm /bin/vi; exit 3")
    await runtime.create(spec)
    await runtime.start(spec.id)
    assert (await runtime.wait(spec.id)).code == 3
    before = mounts(machine)
    await copy_out(runtime, spec.id, "/dump/core", tmp_path / "core")
    await copy_out(runtime, spec.id, "/bin/busybox", tmp_path / "busybox")
    assert (tmp_path / "core").read_text() == "dead\n"
    assert (tmp_path / "busybox").stat().st_size > 100_000
    for gone in ("/bin/vi", "/dump/out/note"):
        with pytest.raises((NotFoundError, ConflictError)):
            await copy_out(runtime, spec.id, gone, tmp_path / "stolen")
    assert mounts(machine) == before
    await runtime.delete(spec.id)


async def test_what_cannot_be_copied_is_said(runtime, container, tree, tmp_path):
    with pytest.raises(NotFoundError, match="/no/such does not exist in the container"):
        await copy_out(runtime, container, "/no/such", tmp_path)
    with pytest.raises(NotFoundError):
        await copy_in(runtime, container, tree, "/no/such/folder")
    with pytest.raises(ConflictError, match="Read-only file system"):
        await copy_in(runtime, container, tree, "/ro")
    await runtime.stop(container, "SIGKILL", 5)
    with pytest.raises(RuntimeFailedError, match="does not run"):
        await copy_in(runtime, container, tree, "/tmp")
