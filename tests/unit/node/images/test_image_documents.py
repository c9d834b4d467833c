"""Manifests, indexes and configs: which ones are parsed, and which are refused."""

from typing import Any

import msgspec
import pytest

from zlayer.config import ImageLimits
from zlayer.errors import ImageNotFoundError, ManifestInvalidError
from zlayer.model.image import ImageConfig
from zlayer.model.platform import Platform, this_platform
from zlayer.node.images.documents import (
    DOCKER_INDEX,
    DOCKER_MANIFEST,
    OCI_INDEX,
    OCI_MANIFEST,
    Index,
    Manifest,
    check_manifest,
    check_platform,
    parse_config,
    parse_document,
)

DIGEST = "sha256:" + "a" * 64
OCI_CONFIG = "application/vnd.oci.image.config.v1+json"
DOCKER_CONFIG = "application/vnd.docker.container.image.v1+json"
OCI_LAYER = "application/vnd.oci.image.layer.v1.tar+gzip"
DOCKER_LAYER = "application/vnd.docker.image.rootfs.diff.tar.gzip"
AMD64 = Platform("amd64", "linux")


def descriptor(media_type: str = OCI_LAYER, size: int = 10, **fields: Any) -> dict[str, Any]:
    return {"mediaType": media_type, "digest": DIGEST, "size": size, **fields}


def manifest(media_type: str = OCI_MANIFEST, **fields: Any) -> dict[str, Any]:
    parts = {"config": descriptor(OCI_CONFIG), "layers": [descriptor()]}
    return {"schemaVersion": 2, "mediaType": media_type, **parts, **fields}


def parse(document: object, media_type: str = "") -> Manifest | Index:
    return parse_document(msgspec.json.encode(document), "image", media_type=media_type)


@pytest.mark.parametrize(
    ("document", "media_type"),
    [
        (manifest(), OCI_MANIFEST),
        (manifest(), f"{OCI_MANIFEST}; charset=utf-8"),
        (manifest(), "application/json"),  # some registries use this type for everything
        (manifest(), ""),
        (manifest(DOCKER_MANIFEST), DOCKER_MANIFEST),
        ({"schemaVersion": 2, "config": descriptor(OCI_CONFIG), "layers": []}, OCI_MANIFEST),
        (manifest(annotations=None, subject=None), ""),
    ],
)
def test_manifests_of_both_families_are_read(document: object, media_type: str) -> None:
    assert isinstance(parse(document, media_type), Manifest)


@pytest.mark.parametrize("media_type", [OCI_INDEX, DOCKER_INDEX])
def test_indexes_of_both_families_are_read(media_type: str) -> None:
    document = {"schemaVersion": 2, "mediaType": media_type, "manifests": [descriptor(OCI_MANIFEST)]}
    assert isinstance(parse(document, media_type), Index)


@pytest.mark.parametrize(
    ("document", "media_type"),
    [
        (manifest(), OCI_INDEX),
        (manifest(OCI_INDEX), ""),
        ({"manifests": [], "mediaType": OCI_MANIFEST}, ""),
        (manifest(manifests=[]), ""),
        ({"manifests": [], "config": {}}, ""),
        ({"schemaVersion": 1, "layers": []}, ""),
        (manifest(layers=[{"mediaType": OCI_LAYER, "digest": "sha256:short", "size": 1}]), ""),
        (manifest(layers=[{"mediaType": OCI_LAYER, "digest": "sha512:" + "a" * 128, "size": 1}]), ""),
        (manifest(layers=[{"mediaType": OCI_LAYER, "digest": DIGEST.upper(), "size": 1}]), ""),
        (manifest(layers=[{"mediaType": OCI_LAYER, "digest": DIGEST, "size": -1}]), ""),
        (manifest(layers=[{"mediaType": OCI_LAYER, "digest": DIGEST}]), ""),
        (manifest(config=None), ""),
        ({}, ""),
        (None, ""),
    ],
)
def test_ambiguous_and_invalid_documents_are_refused(document: object, media_type: str) -> None:
    with pytest.raises(ManifestInvalidError, match="image"):
        parse(document, media_type)


@pytest.mark.parametrize("body", [b"", b"\xff\xfe", b"[" * 100_000, b'{"layers": 1e400}'])
def test_invalid_json_is_refused(body: bytes) -> None:
    with pytest.raises(ManifestInvalidError):
        parse_document(body, "image")


@pytest.mark.parametrize(
    ("document", "limits"),
    [
        (manifest(layers=[]), ImageLimits()),
        (manifest(layers=[descriptor()] * 3), ImageLimits(max_layers=2)),
        (manifest(layers=[descriptor("text/plain")]), ImageLimits()),
        (manifest(layers=[descriptor(size=0)]), ImageLimits()),
        (manifest(layers=[descriptor(size=11)]), ImageLimits(max_layer_bytes=10)),
        (manifest(config=descriptor("application/vnd.oci.empty.v1+json")), ImageLimits()),
        (manifest(config=descriptor("application/octet-stream")), ImageLimits()),
        (manifest(config=descriptor(OCI_CONFIG, size=11)), ImageLimits(max_manifest_bytes=10)),
    ],
)
def test_a_manifest_that_is_no_runnable_image_is_refused(document: dict[str, Any], limits: ImageLimits) -> None:
    read = parse(document)
    assert isinstance(read, Manifest)
    with pytest.raises(ManifestInvalidError):
        check_manifest(read, "image", limits)


@pytest.mark.parametrize("config", [DOCKER_CONFIG, "application/octet-stream"])
def test_manifests_with_dockers_media_types_are_accepted(config: str) -> None:
    read = parse(manifest(DOCKER_MANIFEST, config=descriptor(config), layers=[descriptor(DOCKER_LAYER)]))
    assert isinstance(read, Manifest)
    check_manifest(read, "image", ImageLimits())


def test_an_image_for_another_machine_is_refused_by_name() -> None:
    check_platform(ImageConfig(architecture="arm", os="linux"), "image", Platform("arm", "linux", "v7"))
    check_platform(ImageConfig(architecture="", os=""), "image", AMD64)
    with pytest.raises(ImageNotFoundError, match=r"no image for linux/amd64.*for linux/arm64"):
        check_platform(ImageConfig(architecture="arm64", os="linux"), "image", AMD64)


def test_this_machine_has_a_platform() -> None:
    assert this_platform().os == "linux"
    assert this_platform().architecture


def build_config(process: object, diff_ids: list[str] | None = None) -> bytes:
    rootfs = {"type": "layers", "diff_ids": [DIGEST] if diff_ids is None else diff_ids}
    return msgspec.json.encode({"architecture": "amd64", "os": "linux", "rootfs": rootfs, "config": process})


def read_manifest() -> Manifest:
    read = parse(manifest())
    assert isinstance(read, Manifest)
    return read


def test_a_config_is_read_whole() -> None:
    process = {
        "User": "1000:1000",
        "ExposedPorts": {"80/tcp": {}, "53/udp": {}},
        "Env": ["PATH=/bin", "EMPTY=", "TWICE=1", "TWICE=2", "EQUALS=a=b", "BARE"],
        "Entrypoint": ["/init"],
        "Cmd": ["-a", "b"],
        "WorkingDir": "/srv",
        "Labels": {"a": "b"},
        "StopSignal": "SIGQUIT",
        "Unknown": {"of": "tomorrow"},
    }
    config, diff_ids = parse_config(build_config(process), read_manifest(), "image")
    assert diff_ids == (DIGEST,)
    assert config.entrypoint == ("/init",)
    assert config.cmd == ("-a", "b")
    assert config.env == {"PATH": "/bin", "EMPTY": "", "TWICE": "2", "EQUALS": "a=b", "BARE": ""}
    assert (config.user, config.workdir, config.stop_signal) == ("1000:1000", "/srv", "SIGQUIT")
    assert config.exposed_ports == ("53/udp", "80/tcp")
    assert config.labels == {"a": "b"}


@pytest.mark.parametrize("process", [None, {}, {"Entrypoint": None, "Cmd": None, "Env": None, "Labels": None}])
def test_missing_and_null_fields_are_empty(process: object) -> None:
    config, _ = parse_config(build_config(process), read_manifest(), "image")
    assert (config.entrypoint, config.cmd, config.env, config.labels) == ((), (), {}, {})


@pytest.mark.parametrize("diff_ids", [[], [DIGEST, DIGEST], ["sha256:x"]])
def test_diff_ids_must_match_the_layers(diff_ids: list[str]) -> None:
    with pytest.raises(ManifestInvalidError):
        parse_config(build_config({}, diff_ids), read_manifest(), "image")


@pytest.mark.parametrize(
    ("check", "argv"),
    [
        ({"Test": ["CMD", "up", "-q"], "Interval": 2_000_000_000}, ("up", "-q")),
        ({"Test": ["CMD-SHELL", "up || exit 1"]}, ("/bin/sh", "-c", "up || exit 1")),
        ({"Test": ["NONE"]}, None),
        ({"Test": ["CMD"]}, None),
        ({"Test": "CMD up"}, None),
        ({"Test": ["CMD", "up"], "Interval": -1}, None),
        ([], None),
    ],
)
def test_an_invalid_health_check_is_ignored(check: object, argv: tuple[str, ...] | None) -> None:
    config, _ = parse_config(build_config({"Healthcheck": check}), read_manifest(), "image")
    assert (config.check and config.check.argv) == argv
