"""Where logins by ssh have their sockets."""

import os
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from zlayer.client.ssh_login import MAX_PARENT_LENGTH, Logins, SshAddress, _private_folder, socket_parent

MACOS_SOCKET_BYTES = 103


@pytest.fixture
def parent(monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="zl-test-", dir="/tmp") as folder:
        monkeypatch.setenv("XDG_RUNTIME_DIR", folder)
        yield Path(folder)


def test_only_the_user_can_enter_the_folder(parent: Path) -> None:
    folder = _private_folder()
    assert folder is not None
    assert (folder.parent, folder.stat().st_mode & 0o777) == (parent, 0o700)


def test_a_folder_that_others_can_enter_is_not_used(parent: Path) -> None:
    (folder := parent / f"zlayer-ssh-{os.geteuid()}").mkdir()
    folder.chmod(0o755)
    assert _private_folder() is None


def test_a_link_is_not_followed(parent: Path) -> None:
    (parent / "elsewhere").mkdir(mode=0o700)
    (parent / f"zlayer-ssh-{os.geteuid()}").symlink_to("elsewhere")
    assert _private_folder() is None


@pytest.mark.parametrize("name", ["x" * 30, "a b", "%h", "a:b"])
def test_a_folder_that_ssh_cannot_use_is_replaced(parent: Path, monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    (parent / name).mkdir()
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(parent / name))
    assert socket_parent() == "/tmp"


@pytest.mark.usefixtures("parent")
def test_the_longest_path_fits_into_a_socket_of_macos() -> None:
    address_hash = Logins(SshAddress("root@lab", 0, "/run/zlayer/zlayer.sock"))._prefix
    path = f"/zlayer-ssh-{2**32 - 2}/{address_hash * 2}12345678/login.0123456789abcdef"
    assert MAX_PARENT_LENGTH + len(path) <= MACOS_SOCKET_BYTES


@pytest.mark.usefixtures("parent")
def test_a_login_that_another_command_is_starting_is_not_ended() -> None:
    logins = Logins(SshAddress("root@lab", 0, "/run/zlayer/zlayer.sock"))
    starting = Path(tempfile.mkdtemp(prefix=logins._prefix, dir=_private_folder()))
    logins.end()
    assert starting.exists()
