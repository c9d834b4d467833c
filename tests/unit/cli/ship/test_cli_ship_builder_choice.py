"""Which program builds, when several are installed."""

from types import SimpleNamespace

import pytest

from zlayer.cli.ship import builders
from zlayer.cli.ship.build_core import advise_on_machine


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
