"""Finds the folders that a run's job mounts, and writes its image: links into those folders, and a user."""

import hashlib
import io
import os
import platform
import shutil
import sys
import tarfile
from pathlib import Path

import msgspec

import zlayer
from zlayer.base.files import make_folder, write_atomically
from zlayer.control.repos.job_spec_core import NOBODY, JobMachine
from zlayer.model.repos.git_core import PROGRAMS

_SYSTEM_FOLDERS = ("/usr", "/bin", "/sbin", "/lib", "/lib64")  # most systems have links in place of the last four
_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
_MEDIA_TYPE = "application/vnd.oci.image"
_FILES = {
    "etc/passwd": f"nobody:x:{NOBODY}:{NOBODY}::/tmp:/bin/sh\n",  # ssh does not start for a user without a name
    "etc/group": f"nogroup:x:{NOBODY}:\n",
}


def prepare_machine(node: str, layout: Path) -> JobMachine:
    """Write the image into the folder `layout`, if it is missing. Raises OSError."""
    links = {name: str(Path(name).readlink()) for name in _SYSTEM_FOLDERS if Path(name).is_symlink()}
    programs = [Path(found).parent for name in PROGRAMS if (found := shutil.which(name))]
    own = (Path(sys.prefix), Path(sys.base_prefix), Path(zlayer.__file__).parent)
    system = (Path(name) for name in _SYSTEM_FOLDERS if Path(name).is_dir())
    real = {folder.resolve() for folder in (*system, *own, *programs)}
    return JobMachine(
        node=node,
        image=f"oci:{layout}:{_write_layout(layout, _pack_layer(links))}",
        python=str(Path(sys.executable).parent.resolve() / Path(sys.executable).name),
        folders=sorted(str(folder) for folder in real if real.isdisjoint(folder.parents)),
        path=os.pathsep.join(dict.fromkeys(str(folder.resolve()) for folder in programs)),
    )


def _pack_layer(links: dict[str, str]) -> bytes:
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        for name, mode in (("etc", 0o755), ("tmp", 0o1777)):
            entry = tarfile.TarInfo(name)
            entry.type, entry.mode = tarfile.DIRTYPE, mode
            archive.addfile(entry)
        for name, target in links.items():
            entry = tarfile.TarInfo(name.lstrip("/"))
            entry.type, entry.linkname = tarfile.SYMTYPE, target
            archive.addfile(entry)
        for name, text in _FILES.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(text)
            archive.addfile(entry, io.BytesIO(text.encode()))
    return packed.getvalue()


def _write_layout(layout: Path, layer: bytes) -> str:
    """Write an OCI image layout, and return the image's tag, which changes with its content."""
    make_folder(layout / "blobs" / "sha256")

    def write(path: Path, content: bytes) -> None:
        if not path.is_file() or path.read_bytes() != content:
            write_atomically(path, content, mode=0o600)

    def add_blob(kind: str, content: bytes) -> dict[str, object]:
        digest = hashlib.sha256(content).hexdigest()
        write(layout / "blobs" / "sha256" / digest, content)
        return {"mediaType": f"{_MEDIA_TYPE}.{kind}", "digest": f"sha256:{digest}", "size": len(content)}

    layers = [add_blob("layer.v1.tar", layer)]
    architecture = _ARCHITECTURES.get(platform.machine(), platform.machine())
    root = {"type": "layers", "diff_ids": [layers[0]["digest"]]}
    config = add_blob("config.v1+json", _encode(os="linux", architecture=architecture, config={}, rootfs=root))
    manifest = _encode(schemaVersion=2, mediaType=f"{_MEDIA_TYPE}.manifest.v1+json", config=config, layers=layers)
    tag = hashlib.sha256(manifest).hexdigest()[:12]
    entry = add_blob("manifest.v1+json", manifest) | {"annotations": {"org.opencontainers.image.ref.name": tag}}
    write(layout / "oci-layout", _encode(imageLayoutVersion="1.0.0"))
    write(layout / "index.json", _encode(schemaVersion=2, manifests=[entry]))
    return tag


def _encode(**fields: object) -> bytes:
    return msgspec.json.encode(fields)
