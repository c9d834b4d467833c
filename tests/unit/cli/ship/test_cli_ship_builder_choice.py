"""Which program builds, when several are installed."""

from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from zlayer.cli.ship import builders
from zlayer.cli.ship.build_core import advise_on_machine
from zlayer.cli.ship.image_builds import ImageBuilds
from zlayer.errors import BuildFailedError
from zlayer.model.deployment import BuildSpec


def test_a_docker_that_does_not_answer_is_named(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture) -> None:
    answers = {
        "docker": SimpleNamespace(code=1, output=b"Client: 20.10\nCannot connect to the Docker daemon\n"),
        "podman": SimpleNamespace(code=0, output=b"Version: 4.3.1\n"),
    }
    monkeypatch.setattr(builders, "answer_of", lambda argv: answers.get(argv[0]))
    monkeypatch.setattr(builders, "KnownLayers", lambda _: None)
    assert builders.choose_program(None).name == "podman"
    warning = "warning: docker does not answer, so podman builds: Cannot connect to the Docker daemon\n"
    assert capsys.readouterr().err == warning


@pytest.mark.parametrize(
    ("builder", "output", "is_mac", "advice"),
    [
        (b"docker: unknown command: docker buildx", b"the --mount option requires BuildKit.", True, "brew install"),
        (b"docker: unknown command: docker buildx", b"exec /bin/sh: exec format error", False, "install buildx"),
        (b"Driver: docker", b"exec /bin/sh: exec format error", True, "emulation of linux/amd64"),
        (None, b"exec /bin/sh: exec format error", False, "install qemu-user-static"),
    ],
)
def test_a_build_names_what_this_machine_lacks(builder: bytes | None, output: bytes, is_mac: bool, advice: str) -> None:
    platforms = ("linux/amd64", "linux/arm64")
    assert advice in advise_on_machine(builder, output, platforms, is_mac=is_mac)
    assert advise_on_machine(builder, b"npm ERR! missing script", platforms, is_mac=is_mac) == ""


@pytest.mark.parametrize(("project", "advice"), [("home/shop", "correct"), ("srv", "move"), ("home/.shop", "move")])
def test_a_snap_gets_its_files_in_the_home_folder(tmp_path: Path, monkeypatch, project: str, advice: str) -> None:
    (folder := tmp_path / project).mkdir(parents=True)
    (folder / "Dockerfile").write_text("FROM scratch")
    (tmp_path / "snap").write_text(f'#!/bin/sh\n[ $1 != build ] || ! echo "$PWD $*" >{tmp_path}/call')
    (tmp_path / "snap").chmod(0o755)
    (tmp_path / "docker").symlink_to("snap")
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    build = BuildSpec(secrets={"key": "Dockerfile"})
    with ExitStack() as opened, pytest.raises(BuildFailedError) as failure:
        ImageBuilds(Mock(), "docker")._build("web", build, folder, ("linux/amd64",), Mock(), opened)
    assert (tmp_path / "call").read_text().count(f"{tmp_path}/home/snap/docker/common/") == 2
    assert advice in failure.value.fix
