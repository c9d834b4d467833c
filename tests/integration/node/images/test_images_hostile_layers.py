"""Malicious and malformed layers: the error names layer, entry and rule, and nothing outside the layer's folder
changes.

The layers are written by Python's tarfile, which accepts every name and type.
"""

import io
import os
import subprocess
import tarfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
import pytest
from rig.namespaces import need
from rig.node.image_rig import QUICK, build, drafts_in, fake_registry, image, image_store, node_paths

from zlayer.base.paths import Paths
from zlayer.errors import LayerRefusedError

pytestmark = pytest.mark.root

LIMITS = msgspec.structs.replace(QUICK, max_layer_bytes=64 << 20, max_layer_entries=20_000)
Make = Callable[[tarfile.TarFile, str], None]  # str: a folder outside of the layer, which replaces `@` in names


def entry(name: str, kind: bytes = tarfile.REGTYPE, data: bytes = b"", **fields: object) -> Make:
    def add(archive: tarfile.TarFile, place: str) -> None:
        info = tarfile.TarInfo(name.replace("@", place))
        info.type, info.size, info.mode = kind, len(data), 0o644
        for field, value in fields.items():
            setattr(info, field, value.replace("@", place) if isinstance(value, str) else value)
        archive.addfile(info, io.BytesIO(data))

    return add


def link(name: str, target: str) -> Make:
    return entry(name, tarfile.SYMTYPE, linkname=target)


def hard_link(name: str, target: str) -> Make:
    return entry(name, tarfile.LNKTYPE, linkname=target)


def too_many_files(archive: tarfile.TarFile, place: str) -> None:
    del place
    for number in range(20_001):
        archive.addfile(tarfile.TarInfo(f"f{number}"))


# Entries of the layer, the name in the error, and a part of the rule in the error.
REFUSED: dict[str, tuple[list[Make], str, str]] = {
    "dot-dot": ([entry("../out", data=b"x")], "../out", "'..' component"),
    "dot-dot-inside": ([entry("a/../../out")], "a/../../out", "'..' component"),
    "link-circle": ([link("a", "b"), link("b", "a"), entry("b/out")], "b/out", "links that do not end"),
    "hard-link-outside": ([hard_link("h", "@/kept")], "h", "not in the layer"),
    "hard-link-dot-dot": ([hard_link("h", "../kept")], "h", "hard link whose target"),
    "hard-link-through-link": ([link("l", "@"), hard_link("h", "l/kept")], "h", "not in the layer"),
    "hard-link-through-file": ([entry("f"), hard_link("h", "f/kept")], "h", "hard link through"),
    "hard-link-to-nothing": ([hard_link("h", "none")], "h", "not in the layer"),
    "hard-link-to-itself": ([hard_link("h", "h")], "h", "to itself"),
    "hard-link-to-folder": ([entry("d", tarfile.DIRTYPE), hard_link("h", "d")], "h", "neither a file"),
    "disk": ([entry("sda", tarfile.BLKTYPE, devmajor=8)], "sda", "device node"),
    "memory": ([entry("mem", tarfile.CHRTYPE, devmajor=1, devminor=1)], "mem", "device node"),
    "disguised-whiteout": ([entry("w", tarfile.CHRTYPE)], "w", "device node"),
    "whiteout-of-dots": ([entry(".wh...")], ".wh...", "whiteout of no name"),
    "whiteout-of-nothing": ([entry(".wh.")], ".wh.", "whiteout of no name"),
    "whiteout-folder": ([entry(".wh.d/f")], ".wh.d/f", "marks a whiteout"),
    "root-is-a-link": ([link("./", "@")], "", "the root is not a folder"),
    "file-over-folder": ([entry("d/f"), entry("d")], "d", "in place of a folder"),
    "overlay-xattr": (
        [entry("f", pax_headers={"SCHILY.xattr.trusted.overlay.redirect": "@"})],
        "f",
        "overlayfs would obey",
    ),
    "overlay-user-xattr": (
        [entry("f", pax_headers={"SCHILY.xattr.user.overlay.opaque": "y"})],
        "f",
        "overlayfs would obey",
    ),
    "xattr-without-name": ([entry("f", pax_headers={"SCHILY.xattr.": "v"})], "", "without a usable name"),
    "nul-in-name": ([entry("f", pax_headers={"path": "a\0b"})], "", "NUL"),
    "long-component": ([entry("n" * 256)], "n" * 256, "longer than 255 bytes"),
    "too-deep": ([entry("d/" * 257 + "f")], "d/d/", "deeper than 256"),
    "sparse": ([entry("s", tarfile.GNUTYPE_SPARSE)], "", "sparse file"),
    "sparse-by-pax": ([entry("s", pax_headers={"GNU.sparse.size": "1"})], "", "sparse file"),
    "unknown-type": ([entry("v", b"V")], "", "unknown type"),
    "bomb": ([entry("zeros", data=bytes(65 << 20))], "zeros", "more bytes than the limit"),
    "too-many": ([too_many_files], "f20000", "more entries than the limit"),
}

# Entries that refer to a path outside, and where they appear below the layer's root. In the layer, @ is an ordinary
# folder.
CONTAINED: dict[str, tuple[list[Make], str]] = {
    "absolute": ([entry("@/out", data=b"x")], "@/out"),
    "absolute-hard-link": ([entry("@/kept", data=b"x"), hard_link("h", "@/kept")], "h"),
    "link-then-file": ([link("l", "@"), entry("l/out", data=b"x")], "@/out"),
    "link-then-folder": ([link("l", "@"), entry("l/out", tarfile.DIRTYPE)], "@/out"),
    "link-then-link": ([link("l", "@"), link("l/out", "x")], "@/out"),
    "link-then-node": ([link("l", "@"), entry("l/out", tarfile.FIFOTYPE)], "@/out"),
    "link-then-whiteout": ([link("l", "@"), entry("l/.wh.kept")], "@/kept"),
    "link-then-opaque": ([link("l", "@"), entry("l/.wh..wh..opq")], "@"),
    "link-then-hard-link": ([link("l", "@"), entry("l/kept"), hard_link("l/out", "l/kept")], "@/out"),
    "link-chain": ([link("a", "@"), link("b", "a"), entry("b/out")], "@/out"),
    "link-up": ([link("l", "../" * 30), entry("l/out")], "out"),
    "implicit-folder-through-link": ([link("l", "@"), entry("l/kept/out")], "@/kept/out"),
}


def layer_of(makes: list[Make], place: str = "") -> Any:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w", format=tarfile.PAX_FORMAT) as archive:
        for make in makes:
            make(archive, place)
    tar = buffer.getvalue()
    return build.Layer(build.compress(tar, 9), build.digest_of(tar))


def snapshot_folder(place: Path) -> list[tuple[str, int, int, int]]:
    """Return path, mode, link count and change time of everything in the folder: any write changes them."""
    found = []
    for path in (place, *sorted(place.rglob("*"))):
        status = path.lstat()
        found.append((str(path), status.st_mode, status.st_nlink, status.st_ctime_ns))
    return found


@pytest.mark.parametrize("kind", REFUSED)
async def test_a_malicious_layer_is_refused_with_layer_entry_and_rule(paths: Paths, kind: str, tmp_path: Path) -> None:
    makes, name, rule = REFUSED[kind]
    place = tmp_path / "outside"
    place.mkdir()
    (place / "kept").write_text("kept")
    before = snapshot_folder(place)
    hostile = layer_of(makes, str(place))
    async with fake_registry(image(hostile)) as registry:
        paths.data.mkdir()
        (paths.data / "kept").write_text("kept")
        async with image_store(paths, LIMITS) as images:
            with pytest.raises(LayerRefusedError) as caught:
                await images.ensure(registry.reference())
            assert drafts_in(paths) == []
            assert sorted(path.name for path in paths.data.iterdir()) == ["content", "kept", "layers"]
    text = str(caught.value)
    assert hostile.diff_id in text
    assert name.replace("@", str(place)) in text
    assert rule in text
    assert snapshot_folder(place) == before


@pytest.mark.parametrize("kind", CONTAINED)
async def test_an_absolute_path_or_link_stays_below_the_layer_root(paths: Paths, kind: str, tmp_path: Path) -> None:
    makes, name = CONTAINED[kind]
    place = tmp_path / "outside"
    place.mkdir()
    (place / "kept").write_text("kept")
    before = snapshot_folder(place)
    base = layer_of([entry("@/kept", tarfile.DIRTYPE, mode=0o700), entry("@", tarfile.DIRTYPE, mode=0o711)], str(place))
    async with (
        fake_registry(image(base, layer_of(makes, str(place)))) as registry,
        image_store(paths, LIMITS) as images,
    ):
        stored = await images.ensure(registry.reference())
        (stored.layers[1] / name.replace("@", str(place)).lstrip("/")).lstat()  # raises if the entry is missing
        assert await images.maintenance.verify() == []
    assert snapshot_folder(place) == before


async def test_unusual_but_harmless_layers_are_accepted(paths: Paths) -> None:
    makes = [
        entry("b\udcff\udcfe", data=b"1"),  # not UTF-8
        entry("Name", data=b"upper"),
        entry("name", data=b"lower"),
        entry("suid", mode=0o6755),
        link("out", "../../../../etc/passwd"),
        entry("f", data=b"x", pax_headers={"SCHILY.xattr.security.selinux": "label"}),
        *[entry(f"many/{number}") for number in range(2000)],
    ]
    async with fake_registry(image(layer_of(makes))) as registry, image_store(paths, LIMITS) as images:
        stored = await images.ensure(registry.reference())
        root = stored.layers[0]
        assert (root / "b\udcff\udcfe").read_bytes() == b"1"
        assert ((root / "Name").read_text(), (root / "name").read_text()) == ("upper", "lower")
        assert (root / "suid").stat().st_mode & 0o7777 == 0o6755
        assert paths.layers.stat().st_mode & 0o077 == 0  # other users cannot reach the setuid file
        assert str((root / "out").readlink()) == "../../../../etc/passwd"
        assert os.listxattr(root / "f") == []
        assert len(list((root / "many").iterdir())) == 2000


def zstd_bomb() -> bytes:
    """Return a few kilobytes that decompress to 256 MiB."""
    header = tarfile.TarInfo("zeros")
    header.size = 256 << 20
    tar = header.tobuf() + bytes(header.size + 1024)
    return subprocess.run([need("zstd", "zstd"), "-q", "-c"], input=tar, stdout=subprocess.PIPE, check=True).stdout


async def test_a_zstd_bomb_is_refused_at_the_size_limit(paths: Paths) -> None:
    zstd = zstd_bomb()
    assert len(zstd) < 32 << 10
    bomb = build.Layer(zstd, build.digest_of(b"unknown"), build.LAYER.replace("gzip", "zstd"))
    async with fake_registry(image(bomb)) as registry:
        async with image_store(paths, LIMITS) as images:
            with pytest.raises(LayerRefusedError, match="more bytes than the limit"):
                await images.ensure(registry.reference())
        assert drafts_in(paths) == []


def many_files(count: int) -> bytes:
    """Return an archive of empty files, a thousand per folder. Written by hand, because tarfile takes seconds for
    it."""
    pattern = bytearray(tarfile.TarInfo("d/000/000").tobuf(tarfile.USTAR_FORMAT))
    total = int(pattern[148:154], 8)
    out = bytearray()
    for number in range(count):
        name = f"d/{number // 1000:03}/{number % 1000:03}".encode()
        pattern[: len(name)] = name
        pattern[148:154] = b"%06o" % (total + sum(name) - sum(b"d/000/000"))
        out += pattern
    return bytes(out) + bytes(1024)


@pytest.mark.long
async def test_a_layer_of_a_hundred_thousand_files_is_unpacked() -> None:
    tar = many_files(100_000)
    async with fake_registry(image(build.Layer(build.compress(tar, 1), build.digest_of(tar)))) as registry:
        with node_paths("/dev/shm") as paths:
            async with image_store(paths) as images:
                (root,) = (await images.ensure(registry.reference())).layers
                assert sum(len(files) for _, _, files in os.walk(root)) == 100_000
