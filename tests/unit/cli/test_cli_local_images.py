"""Reads archives of `docker save` in forms that Debian's Docker does not write."""

import hashlib
import io
import json
import tarfile
from pathlib import Path

import pytest

from zlayer.cli.images.local_images import OCI_MANIFEST, open_images
from zlayer.errors import ImageNotFoundError
from zlayer.model.platform import parse_platform


def write_archive(path: Path, annotations: list[dict[str, str]]) -> list[str]:
    """Write an OCI archive with a different image for each entry of index.json. Return the manifests' digests."""
    files: dict[str, bytes] = {}

    def put(document: object) -> dict[str, object]:
        raw = json.dumps(document).encode()
        files[f"blobs/sha256/{hashlib.sha256(raw).hexdigest()}"] = raw
        return {"mediaType": OCI_MANIFEST, "digest": f"sha256:{hashlib.sha256(raw).hexdigest()}", "size": len(raw)}

    entries = [{**put({"config": put(at), "layers": []}), "annotations": one} for at, one in enumerate(annotations)]
    files["index.json"] = json.dumps({"manifests": entries}).encode()
    with tarfile.open(path, "w") as archive:
        for name, raw in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(raw)
            archive.addfile(member, io.BytesIO(raw))
    return [str(entry["digest"]) for entry in entries]


def read_digests(path: Path, *, is_one: bool) -> list[str]:
    with open_images(path, parse_platform("linux/amd64"), is_one=is_one) as images:
        return [image.manifest.digest for image in images]


# Since Docker 29.1: moby/moby, daemon/containerd/image_exporter.go
SIGNATURE = {"io.containerd.manifest.subject": f"sha256:{'0' * 64}"}


@pytest.mark.parametrize("is_one", [True, False])
def test_a_signature_is_no_image(tmp_path: Path, is_one: bool) -> None:
    _, image = write_archive(tmp_path / "image.tar", [SIGNATURE, {}])
    assert read_digests(tmp_path / "image.tar", is_one=is_one) == [image]


def test_signed_images_keep_their_names(tmp_path: Path) -> None:
    named = [{"io.containerd.image.name": f"docker.io/library/{name}:1"} for name in ("db", "web")]
    digests = write_archive(tmp_path / "image.tar", [*named, SIGNATURE])
    assert read_digests(tmp_path / "image.tar", is_one=False) == digests[:2]
    with pytest.raises(ImageNotFoundError, match="several images"):
        read_digests(tmp_path / "image.tar", is_one=True)
