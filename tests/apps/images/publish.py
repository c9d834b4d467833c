"""Writes images as an OCI image layout, or into the storage of docker-registry."""

import hashlib
import json
import os
import platform
import shutil
import subprocess
from pathlib import Path
from typing import NamedTuple

from apps.images.catalog import IMAGES
from apps.images.layers import PATH, Blob, build

MEDIA_TYPE = "application/vnd.oci.image"
ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}


class Built(NamedTuple):
    """An image's manifest, and its blobs by digest, including the manifest."""

    manifest: bytes
    blobs: dict[str, bytes | Path]


def build_image(name: str, variant: str = "", *, is_gzip: bool = False) -> Built:
    """Build the layers that the cache lacks. Each `variant` is another image with the same files, like a new release:
    its variable IMAGE_VARIANT differs."""
    image = IMAGES[name]
    layers = [_as_gzip(build(layer)) if is_gzip else build(layer) for layer in image.layers]
    kind = f"layer.v1.tar+{'gzip' if is_gzip else 'zstd'}"
    env = {"PATH": PATH, **image.env, **({"IMAGE_VARIANT": variant} if variant else {})}
    process = {
        "Entrypoint": image.entrypoint,
        "Cmd": image.command,
        "Env": [f"{key}={value}" for key, value in env.items()],
        "ExposedPorts": {f"{port}/tcp": {} for port in image.ports},
        "Volumes": {volume: {} for volume in image.volumes},
        "User": image.user,
        "WorkingDir": image.folder,
        "StopSignal": image.stop_signal,
        "Healthcheck": {"Test": ["CMD-SHELL", image.health_check]} if image.health_check else {},
    }
    config = _encode(
        created="2025-01-01T00:00:00Z",
        architecture=ARCHITECTURES[platform.machine()],
        os="linux",
        config={key: value for key, value in process.items() if value},
        rootfs={"type": "layers", "diff_ids": [layer.diff_id for layer in layers]},
        history=[{"created_by": layer.name} for layer in image.layers],
    )
    manifest = _encode(
        schemaVersion=2,
        mediaType=f"{MEDIA_TYPE}.manifest.v1+json",
        config=_descriptor("config.v1+json", _digest(config), len(config)),
        layers=[_descriptor(kind, layer.digest, layer.path.stat().st_size) for layer in layers],
    )
    blobs = {layer.digest: layer.path for layer in layers}
    return Built(manifest, {**blobs, _digest(config): config, _digest(manifest): manifest})


def write_layout(folder: Path, names: list[str]) -> None:
    """Write an OCI image layout; each image has its whole name, such as postgres:17, as reference."""
    manifests = []
    for name in names:
        built = build_image(name)
        for digest, content in built.blobs.items():
            _store(folder / "blobs" / digest.replace(":", "/"), content)
        entry = _descriptor("manifest.v1+json", _digest(built.manifest), len(built.manifest))
        manifests.append({**entry, "annotations": {"org.opencontainers.image.ref.name": name}})
    (folder / "oci-layout").write_bytes(_encode(imageLayoutVersion="1.0.0"))
    (folder / "index.json").write_bytes(_encode(schemaVersion=2, manifests=manifests))


def write_to_registry(storage: Path, name: str, variant: str = "", tag: str = "", *, is_gzip: bool = False) -> None:
    """Add an image to the storage of a docker-registry, which may be running, under its path in the original
    registry. `tag` replaces that of the name."""
    built = build_image(name, variant, is_gzip=is_gzip)
    path, own_tag = name.split(":")
    first, _, rest = path.partition("/")
    root = storage / "docker/registry/v2"
    repository = root / "repositories" / (rest if "." in first else path if rest else f"library/{path}")
    for digest, content in built.blobs.items():
        number = digest.removeprefix("sha256:")
        _store(root / "blobs/sha256" / number[:2] / number / "data", content)
        kind = "_manifests/revisions" if content == built.manifest else "_layers"
        _store(repository / kind / "sha256" / number / "link", digest.encode())
    link = repository / "_manifests/tags" / (tag or own_tag) / "current/link"
    link.unlink(missing_ok=True)
    _store(link, _digest(built.manifest).encode())


def _as_gzip(blob: Blob) -> Blob:
    """Docker pushes an image with zstd layers under a media type that it cannot pull."""
    if not (path := blob.path.with_suffix(".gz")).exists():
        script = 'set -o pipefail; zstd -dc "$0" | gzip -1 >"$1.$$" && mv "$1.$$" "$1"'
        subprocess.run(["bash", "-c", script, blob.path, path], check=True, timeout=600)
    return Blob(path, _digest(path.read_bytes()), blob.diff_id)


def _store(path: Path, content: bytes | Path) -> None:
    if path.exists():
        return
    path.parent.mkdir(parents=True, exist_ok=True)
    if isinstance(content, bytes):
        path.write_bytes(content)
        return
    try:
        os.link(content, path)
    except OSError:  # another file system
        shutil.copyfile(content, path)


def _encode(**fields: object) -> bytes:
    return json.dumps(fields).encode()


def _descriptor(kind: str, digest: str, size: int) -> dict[str, object]:
    return {"mediaType": f"{MEDIA_TYPE}.{kind}", "digest": digest, "size": size}


def _digest(data: bytes) -> str:
    return f"sha256:{hashlib.sha256(data).hexdigest()}"
