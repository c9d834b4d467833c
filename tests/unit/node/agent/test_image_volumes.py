"""Volumes that only the image declares: which folders become mounts, and the advice about them."""

from pathlib import Path

import pytest

from zlayer.config import SpecLimits
from zlayer.node.agent.volumes.image_volumes import image_volume_mounts, suggest_volume
from zlayer.node.runtime import Mount
from zlayer.spec import parse


@pytest.fixture
def image(tmp_path: Path) -> Path:
    """An image's root: /var/run links to /run, and /etc/app.conf is a file."""
    for name in ("run", "var", "etc", "data"):
        (tmp_path / name).mkdir()
    (tmp_path / "var/run").symlink_to("/run")
    (tmp_path / "etc/app.conf").touch()
    (tmp_path / "entry").symlink_to("/data/inner")
    return tmp_path


def kept(image: Path, declared: str, *mounted: str) -> list[str]:
    mounts = [Mount(target, Path("/volume"), is_own=True) for target in mounted]
    return [
        mount_.target for mount_ in image_volume_mounts([declared], mounts, ["/etc/hosts"], (image,), Path("/folder"))
    ]


@pytest.mark.parametrize(
    ("declared", "mounted", "expected"),
    [
        ("/data", (), ["/data"]),
        ("var/lib/db/", (), ["/var/lib/db"]),
        ("/data", ("/data",), []),
        ("/data/inner", ("/data",), []),  # inside the mounted volume, which has the data already
        ("/data", ("/data/inner",), ["/data"]),
        ("/data", ("/entry",), []),  # the image's volume would hide the mount at /entry
        ("/var/run/app", ("/run",), []),
        ("/run", ("/var/run/app",), []),
        ("/etc/app.conf", (), []),
        ("/etc/hosts", (), []),
        ("/", (), []),
        ("/data/../..", (), []),
        ("/proc/x", (), []),
        ("/dev", (), []),
        ("/x\0y", (), []),
    ],
)
def test_paths_that_are_mounted_or_cannot_be_folders_get_no_volume(
    image: Path, declared: str, mounted: tuple[str, ...], expected: list[str]
) -> None:
    assert kept(image, declared, *mounted) == expected


@pytest.mark.parametrize("scale", ["{mode: fixed, replicas: 1}", "{mode: fixed, replicas: 3}", "{mode: adaptive}"])
def test_the_advised_line_is_valid_in_the_deployment_file(scale: str) -> None:
    text = "version: v1\ndeployment: shop\nservices:\n  db:\n    image: {{name: a}}\n    scale: {}\n    {}\n"
    plain = parse(text.format(scale, ""), source="f.yaml", limits=SpecLimits()).deployment
    assert plain is not None
    for target in ("/var/lib/db", "/a b/{c}: #"):
        advice_text, _, line = suggest_volume(plain.services["db"], target).partition("with the present data: ")
        assert all(part in advice_text for part in ("zlayer down", "declare a volume"))
        pasted = parse(text.format(scale, line), source="f.yaml", limits=SpecLimits()).deployment
        assert pasted is not None
        assert [volume.target for volume in pasted.services["db"].volumes] == [target]
        assert pasted.services["db"].scale == plain.services["db"].scale
