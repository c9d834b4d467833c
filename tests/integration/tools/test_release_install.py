"""install.sh of a release checks the archive, replaces a release completely or not at all, and can be run again.

The archive holds a program that only answers `--version`; `make test-server` installs a real release.
"""

import hashlib
import http.server
import json
import os
import shutil
import subprocess
import sys
import threading
import zipfile
from functools import partial
from pathlib import Path

import pytest
from rig.cli.pages import pasted
from rig.cli.release import PROCESSOR, write_release
from rig.instance import ROOT
from rig.namespaces import need

from zlayer import __version__

pytestmark = pytest.mark.root

WITH_SYSTEMD = """mount -t tmpfs run /run
mkdir -p /run/systemd/system /run/bin
printf '#!/bin/sh\\n[ "$1" != is-active ] || echo active\\n' >/run/bin/systemctl
chmod +x /run/bin/systemctl
PATH=/run/bin:$PATH exec "$0" "$@"
"""


class Release:
    """A folder with install.sh and its archive, and the folder into which it installs."""

    def __init__(self, folder: Path, version: str, **content) -> None:
        self.folder = folder / f"release-{version}"
        self.prefix = folder / "opt"
        self.link = folder / "bin" / "zlayer"
        self.unit = folder / "zlayer.service"
        self.archive = write_release(self.folder, version, **content)

    def install(
        self, *words: str, script: str = "", has_systemd: bool = False, starts: bool = False, **variables: str
    ) -> subprocess.CompletedProcess[str]:
        """Run install.sh without starting a service; `script` is piped into sh instead, as `curl | sh` does."""
        places = {"PREFIX": self.prefix, "LINK": self.link, "UNIT": self.unit}
        environment = {**os.environ, **{f"ZLAYER_{name}": str(path) for name, path in places.items()}, **variables}
        argv = ["sh", "-s", "--"] if script else ["sh", str(self.folder / "install.sh")]
        within = ["unshare", "--mount", "sh", "-ec", WITH_SYSTEMD] if has_systemd else []
        return subprocess.run(
            [*within, *argv, *(() if starts else ("--no-start",)), *words],
            input=script,
            env=environment,
            cwd=self.prefix.parent,
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )


def test_a_release_is_installed_from_its_own_folder_and_again(tmp_path: Path) -> None:
    release = Release(tmp_path, "1.0.0")
    for _ in range(2):
        done = release.install()
        assert (done.returncode, done.stderr) == (0, "")
        assert release.link.resolve() == release.prefix / "1.0.0" / "bin" / "zlayer"
    assert [path.name for path in release.prefix.iterdir()] == ["1.0.0"]


def test_no_start_leaves_the_release_that_runs_in_use(tmp_path: Path) -> None:
    old, new = Release(tmp_path, "1.0.0"), Release(tmp_path, "1.1.0")
    assert (old.install().returncode, new.install().returncode) == (0, 0)
    assert old.link.resolve().parts[-3] == "1.0.0"
    assert sorted(path.name for path in old.prefix.iterdir()) == ["1.0.0", "1.1.0", "previous"]
    assert (old.prefix / "previous").readlink() == old.prefix / "1.0.0"


def test_a_release_from_a_disk_image_gets_its_unit_when_systemd_runs(tmp_path: Path) -> None:
    release = Release(tmp_path, "1.0.0")
    assert (release.install().returncode, release.unit.exists()) == (0, False)
    done = release.install(has_systemd=True)
    assert (done.returncode, done.stderr, release.unit.exists()) == (0, "", True)


def upgrade(folder: Path, version: str, unit: str = "[Service]") -> Release:
    release = Release(folder, version, program=f"case $* in *--unit) echo '{unit}';; esac")
    done = release.install(has_systemd=True, starts=True)
    assert (done.returncode, done.stderr) == (0, "")
    return release


def test_an_upgrade_renews_the_unit_unless_an_operator_has_edited_it(tmp_path: Path) -> None:
    upgrade(tmp_path, "1.0.0", "[Service]\nRestartSec=1")
    unit = upgrade(tmp_path, "1.1.0", "[Service]\nRestartSec=2").unit
    assert unit.read_text() == "[Service]\nRestartSec=2\n"
    unit.write_text("[Service]\nRestartSec=9\n")
    upgrade(tmp_path, "1.2.0", "[Service]\nRestartSec=3")
    assert unit.read_text() == "[Service]\nRestartSec=9\n"


def test_an_upgrade_removes_old_releases_that_no_process_uses(tmp_path: Path) -> None:
    prefix = upgrade(tmp_path, "1.0.0").prefix
    (prefix / "notes").mkdir()
    with subprocess.Popen([shutil.copy("/bin/cat", prefix / "1.0.0" / "bin")], stdin=subprocess.PIPE):
        for version in ("1.1.0", "1.2.0", "1.3.0"):
            upgrade(tmp_path, version)
    assert sorted(path.name for path in prefix.iterdir()) == ["1.0.0", "1.2.0", "1.3.0", "notes", "previous"]


def test_the_same_version_installed_by_pip_stays_as_it_is(tmp_path: Path) -> None:
    release = Release(tmp_path, "1.0.0")
    program = release.prefix / "1.0.0" / "bin" / "zlayer"
    program.parent.mkdir(parents=True)
    program.write_text("of pip")
    for _ in range(2):
        assert release.install().returncode == 0
    assert program.read_text() == "of pip"
    assert len(list(release.prefix.iterdir())) == 2
    assert release.link.resolve().parts[-3].startswith("1.0.0-")


def test_a_release_that_lost_its_python_is_installed_again(tmp_path: Path) -> None:
    release = Release(tmp_path, "1.0.0")
    assert release.install().returncode == 0
    (release.prefix / "1.0.0" / "bin" / "python3").unlink()
    release.link.unlink()
    assert release.install().returncode == 0
    assert release.link.resolve().with_name("python3").exists()


@pytest.mark.parametrize(
    ("name", "there", "own", "is_linked"),
    [
        ("restic", "exit 127", "exit 0", True),
        ("restic", "echo restic 0.12.1 compiled with go1.18.1 on linux/amd64", "exit 0", True),
        ("restic", "echo restic 0.14.0 compiled with go1.19.8 on linux/amd64", "exit 0", False),
        ("restic", "exit 127", "exit 1", False),
        ("etcd", "echo etcd Version: 3.3.25; echo Go Version: go1.18.1", "exit 0", True),
        ("etcd", "echo etcd Version: 3.4.23; echo Go Version: go1.19.8", "exit 0", False),
    ],
)
def test_the_archives_programs_replace_only_missing_or_old_ones(
    tmp_path: Path, name: str, there: str, own: str, is_linked: bool
) -> None:
    (tmp_path / name).write_text(f"#!/bin/sh\n{there}\n")
    (tmp_path / name).chmod(0o755)
    for version in ("1.0.0", "1.1.0"):
        release = Release(tmp_path, version, others={f"libexec/{name}": own})
        release.link.unlink(missing_ok=True)  # otherwise --no-start changes nothing
        done = release.install(PATH=f"{release.link.parent}:{tmp_path}:{os.environ['PATH']}")
        assert (done.returncode, done.stderr) == (0, "")
        link = release.link.with_name(name)
        assert link.exists() == is_linked
        assert not is_linked or link.readlink() == release.prefix / version / "libexec" / name


def test_a_damaged_archive_changes_nothing(tmp_path: Path) -> None:
    old, new = Release(tmp_path, "1.0.0"), Release(tmp_path, "1.1.0")
    assert old.install().returncode == 0
    data = bytearray(new.archive.read_bytes())
    data[len(data) // 2] ^= 1
    new.archive.write_bytes(data)
    done = new.install()
    assert done.returncode == 1
    assert f"{new.archive.name} is damaged or belongs to another release" in done.stderr
    assert old.link.resolve().parts[-3] == "1.0.0"
    assert [path.name for path in old.prefix.iterdir()] == ["1.0.0"]


def test_a_program_that_does_not_start_changes_nothing(tmp_path: Path) -> None:
    old, new = Release(tmp_path, "1.0.0"), Release(tmp_path, "1.1.0", program="exit 127")
    assert old.install().returncode == 0
    done = new.install()
    assert done.returncode == 1
    assert "does not start on this machine" in done.stderr
    assert old.link.resolve().parts[-3] == "1.0.0"
    assert [path.name for path in old.prefix.iterdir()] == ["1.0.0"]


def test_a_piped_script_downloads_the_archive(tmp_path: Path) -> None:
    release = Release(tmp_path, "1.0.0")
    handler = partial(http.server.SimpleHTTPRequestHandler, directory=str(release.folder))
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        url = f"http://127.0.0.1:{server.server_port}"
        script = (release.folder / "install.sh").read_text()
        done = release.install(script=script, ZLAYER_BASE=url, no_proxy="127.0.0.1")
        assert done.returncode == 0, done.stderr
        release.archive.unlink()
        missing = release.install(script=script.replace("1.0.0", "2.0.0"), ZLAYER_BASE=url, no_proxy="127.0.0.1")
        server.shutdown()
    assert release.link.resolve().parts[-3] == "1.0.0"
    assert missing.returncode == 1
    assert f"{url}/zlayer-2.0.0-linux-{PROCESSOR}.tar.xz cannot be downloaded" in missing.stderr


def test_a_truncated_script_does_nothing(tmp_path: Path) -> None:
    release = Release(tmp_path, "1.0.0")
    script = (release.folder / "install.sh").read_text()
    for share in (0.3, 0.6, 0.9):
        release.install(script=script[: int(len(script) * share)], ZLAYER_BASE=str(release.folder))
        assert not release.prefix.exists()


def test_an_unknown_option_and_a_missing_archive_are_named(tmp_path: Path) -> None:
    release = Release(tmp_path, "1.0.0")
    assert "unknown option --fast" in release.install("--fast").stderr
    release.archive.unlink()
    done = release.install()
    assert done.returncode == 1
    assert f"there is no {release.archive.name} beside this script" in done.stderr


def test_the_clients_wheel_contains_its_release(tmp_path: Path) -> None:
    version = __version__
    release = Release(tmp_path, version, url="https://releases.example/{version}/")
    subprocess.run([sys.executable, ROOT / "packaging" / "client.py", release.folder], check=True, capture_output=True)
    [path] = release.folder.glob("zlayer_client-*.whl")
    wheel = zipfile.ZipFile(path)
    description = json.loads(wheel.read("zlayer/cli/remote/release.json"))
    assert description["version"] == version
    assert description["archives"] == {
        PROCESSOR: {
            "name": release.archive.name,
            "size_bytes": release.archive.stat().st_size,
            "sha256": hashlib.sha256(release.archive.read_bytes()).hexdigest(),
            "url": f"https://releases.example/{version}/{release.archive.name}",
        }
    }
    assert wheel.read("zlayer/cli/remote/install.sh") == (release.folder / "install.sh").read_bytes()


def test_the_documented_command_verifies_the_signature(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    key = tmp_path / "key"
    subprocess.run([need("ssh-keygen", "openssh-server"), "-q", "-t", "ed25519", "-N", "", "-f", key], check=True)
    monkeypatch.setenv("RELEASE_KEY", str(key))
    release = Release(tmp_path, "1.0.0")
    [command] = [block for block in pasted("install.md") if block.startswith("ssh-keygen -Y verify")]
    verify = partial(subprocess.run, ["sh", "-c", command], cwd=release.folder, capture_output=True, check=False)
    assert verify().returncode == 0
    script = release.folder / "install.sh"
    script.write_text(script.read_text().replace("1.0.0", "1.0.1"))
    assert verify().returncode != 0
