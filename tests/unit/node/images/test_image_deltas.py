"""The client's encoder against the node's chunker and decoder."""

import contextlib
import io
import os
import random
import struct
import tarfile
from collections.abc import Iterable
from pathlib import Path

import pytest
from rig.seeds import choose_seed

from zlayer.cli.images.delta import encode_delta, number_chunks, zstd
from zlayer.errors import ConflictError
from zlayer.node.images.storage.chunks import RebuiltBlob, read_hashes
from zlayer.node.images.storage.content import ContentStore, digest_of

SIZES = (0, 1, 16, 64, 65, 511, 512, 513, 5000, 32768, 32769, 65552, 200_001)


def write_base(folder: Path, files: dict[str, bytes]) -> Path:
    folder.mkdir()
    for name, content in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(content)
    return folder


def write_tar(files: dict[str, bytes], drawn: random.Random) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w", format=drawn.choice((tarfile.GNU_FORMAT, tarfile.PAX_FORMAT))) as tar:
        for name, content in files.items():
            info, other = tarfile.TarInfo(name), tarfile.TarInfo(f".wh.{name}")
            info.size, info.mtime = len(content), drawn.random() * 1e9
            tar.addfile(info, io.BytesIO(content))
            other.type, other.linkname = drawn.choice((b"0", b"1", b"2", b"5", b"6", b"S")), name
            tar.addfile(other)
    return buffer.getvalue()


def edit(content: bytes, drawn: random.Random) -> bytes:
    at = drawn.randint(0, len(content))
    return content[:at] + drawn.randbytes(drawn.choice((0, 1, 300))) + content[at + drawn.choice((0, 1, 300, 10**9)) :]


def encode(tar: bytes, bases: list[Path]) -> bytes:
    return b"".join(encode_delta(io.BytesIO(tar).read, number_chunks(b"".join(map(read_hashes, bases)))))


def rebuild(folder: Path, tar: bytes, bases: list[Path], pieces: Iterable[bytes], *, compresses: bool = False) -> bytes:
    content = ContentStore(folder)
    content.prepare()
    with contextlib.closing(RebuiltBlob(content, digest_of(tar))) as blob:
        blob.open(bases, len(tar), compresses=compresses)
        for piece in pieces:
            rest = memoryview(piece)
            while rest is not None:
                rest = blob.step(rest)
        digest, size_bytes = blob.end()
        blob.commit(digest)
    return content.read(digest, max_bytes=size_bytes)


@pytest.mark.parametrize("number", range(60))
def test_a_random_tar_file_with_random_edits_is_rebuilt_byte_for_byte(tmp_path: Path, number: int) -> None:
    drawn = random.Random(f"{choose_seed()} {number}")
    bases, files = [], {}
    for base in range(drawn.randint(1, 3)):
        names = [
            f"{drawn.choice(('', 'a/', 'ä b/c/', 'long' * 40 + '/'))}{base}.{n}" for n in range(drawn.randrange(12))
        ]
        old = {name: drawn.choice((drawn.randbytes, bytes))(drawn.choice(SIZES)) for name in names}
        bases.append(write_base(tmp_path / f"base{base}", old))
        files |= {name: edit(content, drawn) if drawn.random() < 0.3 else content for name, content in old.items()}
    tar = write_tar(dict(drawn.sample(sorted(files.items()), len(files) * 9 // 10)), drawn)
    tar = edit(tar, drawn) if number % 3 == 0 else tar  # no valid archive any more
    delta, step = encode(tar, bases), drawn.choice((37, 4096, 1 << 20))
    assert rebuild(tmp_path, tar, bases, (delta[at : at + step] for at in range(0, len(delta), step))) == tar
    blob = rebuild(tmp_path, tar, bases, [delta], compresses=True)
    assert zstd.decompress(blob) == tar
    assert rebuild(tmp_path, tar, [], [encode(tar, [])], compresses=True) == blob


def test_both_sides_cut_the_same_chunks_and_an_insertion_changes_few(tmp_path: Path) -> None:
    drawn = random.Random(1)
    files = {str(size): drawn.randbytes(size) for size in (*SIZES, (1 << 20) + 16, (1 << 20) + 17, 20_000_001)}
    bases = [write_base(tmp_path / "base", files)]
    assert len(encode(write_tar(files, drawn), bases)) < 2500
    files["20000001"] = b"new" + files["20000001"]
    delta = encode(tar := write_tar(files, drawn), bases)
    assert len(delta) < 70_000
    assert rebuild(tmp_path, tar, bases, [delta]) == tar


def test_links_and_pipes_add_no_chunks(tmp_path: Path) -> None:
    base, outside = (write_base(tmp_path / name, {"file": name.encode() * 100}) for name in ("base", "outside"))
    (base / "to-file").symlink_to(outside / "file")
    (base / "to-folder").symlink_to(outside)
    (base / "hard").hardlink_to(base / "file")
    os.mkfifo(base / "pipe")
    assert len(read_hashes(base)) == 8


@pytest.mark.parametrize("replaced", ["folder", "folder/file"])
def test_a_link_that_replaced_a_part_of_the_base_is_not_followed(tmp_path: Path, replaced: str) -> None:
    base = write_base(tmp_path / "base", {"folder/file": bytes(116)})
    delta = b"ZLD1" + struct.pack("<ii", 1, 0)
    assert rebuild(tmp_path, bytes(100), [base], [delta]) == bytes(100)
    (base / replaced).symlink_to((base / replaced).rename(tmp_path / "outside"))
    with pytest.raises(ConflictError, match="has changed on the disk"):
        rebuild(tmp_path, bytes(100), [base], [delta])


def test_source_code_for_another_machine_is_compressed() -> None:
    content = io.BytesIO(Path(__file__).read_bytes())
    assert sum(map(len, encode_delta(content.read, {}, is_remote=True))) < len(content.getvalue()) / 2
