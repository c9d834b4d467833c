"""The source that `zlayer-client` contains is complete, pinned, and the same for each build of the wheel."""

import hashlib
import json
import re
import runpy
import subprocess
import sys
import tarfile
import tomllib
import zipfile
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from rig.cli.client_install import install_client
from rig.instance import ROOT

from zlayer import __version__
from zlayer.cli.remote import release

SOURCE = runpy.run_path(str(ROOT / "packaging" / "release" / "source.py"))
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())


@pytest.mark.long
def test_pip_builds_a_client_that_knows_its_source(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    pip = [sys.executable, "-m", "pip", "--disable-pip-version-check", "wheel", "-q", "--no-deps", "--no-index"]
    subprocess.run([*pip, "-w", tmp_path, ROOT / "client"], check=True, timeout=200)
    with zipfile.ZipFile(tmp_path / f"zlayer_client-{__version__}-py3-none-any.whl") as wheel:
        for name in wheel.namelist():
            if name.startswith("zlayer/cli/remote/"):
                wheel.extract(name, tmp_path)
    monkeypatch.setattr(release, "_OWN_FOLDER", tmp_path / "zlayer" / "cli" / "remote")
    source = release.ReleaseSource(None)
    archive = source.release.archives[release.SOURCE]
    path = source.local_file(archive)
    assert hashlib.sha256(path.read_bytes()).hexdigest() == archive.sha256
    assert f"SHA256_source={archive.sha256}\n" in source.install_script
    with tarfile.open(path) as tar:
        assert {(entry.mtime, entry.uname, entry.mode) for entry in tar} == {(0, "", 0o644)}
        assert tar.getnames() == SOURCE["source_files"]()

    SOURCE["write_release"](tmp_path / "again")
    assert (
        json.loads((tmp_path / "again" / "release.json").read_text())["archives"]["source"]["sha256"] == archive.sha256
    )


def test_a_client_that_was_installed_from_a_folder_names_its_commit_for_ci_jobs(tmp_path: Path) -> None:
    python = install_client(tmp_path).with_name("python")
    code = "from zlayer.cli.remote.ci_client import choose_client; print(choose_client('https://git.example/z'))"
    chosen = subprocess.run([python, "-I", "-c", code], cwd=tmp_path, capture_output=True, text=True, timeout=60)
    head = subprocess.run(
        ["git", "rev-parse", "HEAD"], cwd=ROOT, check=True, capture_output=True, text=True, timeout=60
    )
    assert chosen.stdout == f"git+https://git.example/z@{head.stdout.strip()}#subdirectory=client\n", chosen.stderr


def test_the_source_has_the_files_of_git_and_no_result_of_a_build() -> None:
    git = ["git", "-c", "safe.directory=*", "ls-files", "-co", "--exclude-standard"]
    known = set(subprocess.run(git, cwd=ROOT, check=True, capture_output=True, text=True).stdout.splitlines())
    needed = {name for name in known if re.fullmatch(r"zlayer/.*|csrc/.*(?<!_test)(?<!_fuzz)(?<!_bench)\.[ch]", name)}
    assert needed <= set(SOURCE["source_files"]()) <= known


@pytest.mark.parametrize(
    ("lock", "required"),
    [("release.lock", PROJECT["project"]["dependencies"]), ("build.lock", PROJECT["build-system"]["requires"])],
)
def test_every_requirement_is_pinned_with_hashes(lock: str, required: list[str]) -> None:
    text = (ROOT / "packaging" / "release" / lock).read_text()
    pins = dict(re.findall(r"^([\w-]+)==(\S+) (?:;.*)?\\\n +--hash=sha256:", text, re.MULTILINE))
    for requirement in map(Requirement, required):
        assert pins[canonicalize_name(requirement.name)] in requirement.specifier, requirement


@pytest.mark.parametrize("library", ["ngtcp2", "nghttp3"])
def test_the_libraries_of_http3_have_the_pinned_and_documented_versions(library: str) -> None:
    assert "packaging/http3.sh" in SOURCE["source_files"]()
    (version,) = re.findall(rf"^{library} (\S+) ", (ROOT / "packaging/http3.sh").read_text(), re.MULTILINE)
    assert f'_VERSION "{version}"' in (ROOT / "build/http3/include" / library / "version.h").read_text()
    assert f"{library} {version}" in (ROOT / "docs/security.md").read_text()
