"""Builds image layers from packages, and keeps them in a cache that all checkouts share."""

import contextlib
import fcntl
import hashlib
import json
import os
import platform
import re
import shlex
import shutil
import stat
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import IO, ClassVar, NamedTuple

FILES = Path(__file__).parent / "files"
DEBIAN_RELEASE = "bookworm"
FORMAT = 1  # part of every key: raise it when a change here alters the layers
COMMAND_LIMIT_S = 3600
INSTALL_COMMANDS = {
    "mmdebstrap": "apt-get install -y --no-install-recommends mmdebstrap debian-archive-keyring",
    "zstd": "apt-get install -y --no-install-recommends zstd",
    "unshare": "apt-get install -y --no-install-recommends util-linux",
    "micromamba": "conda install -c conda-forge micromamba   (without conda: unpack bin/micromamba of conda-forge's "
    "package micromamba into /usr/local)",
}
DPKG_OPTIONS = (
    "force-unsafe-io",
    *(f"path-exclude=/usr/share/{folder}/*" for folder in ("doc", "info", "locale", "man")),
)
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


class BuildError(Exception):
    """A tool is missing, or a command of the build failed."""


@dataclass(frozen=True)
class Layer:
    """The recipe of a layer. Packages are fetched first; then scripts run in the layer, without network."""

    name: str
    below: tuple["Layer", ...] = ()  # the layers that the build sees, lowest first
    is_base: bool = False  # a new Debian, with the packages `debian`
    debian: tuple[str, ...] = ()
    conda: tuple[str, ...] = ()
    pypi: tuple[str, ...] = ()  # installed by the Python of the highest layer below
    npm: tuple[str, ...] = ()  # installed by the Node.js of the highest layer below
    prefix: str = "/usr/local"  # the folder in the image for packages of conda-forge, PyPI or npm
    files: str = ""  # a folder in files/, which is copied to /
    before: str = ""  # shell commands, before Debian's packages are installed
    script: str = ""  # shell commands, run last
    release: ClassVar[str] = DEBIAN_RELEASE  # of a new Debian
    has_headers: ClassVar[bool] = False  # keep the C headers of conda-forge's packages

    @property
    def key(self) -> str:
        """Return the name in the cache, which changes with the recipe, its files and the layers below."""
        parts = [FORMAT, DEBIAN_RELEASE, platform.machine(), replace(self, below=()), [low.key for low in self.below]]
        digest = hashlib.sha256(repr(parts).encode())
        for path in sorted((FILES / self.files).rglob("*")) if self.files else []:
            if path.is_file() and "__pycache__" not in path.parts:
                digest.update(f"{path.relative_to(FILES)}\0".encode() + path.read_bytes())
        return f"{self.name}-{digest.hexdigest()[:16]}"


class Blob(NamedTuple):
    """A built layer: a tar archive, compressed with zstd."""

    path: Path
    digest: str
    diff_id: str  # the digest of the uncompressed archive


def cache_folder() -> Path:
    """Return the folder of the cache. Deleting it makes the next build fetch the newest packages."""
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "zlayer" / "apps"


def build(layer: Layer) -> Blob:
    """Return the layer from the cache, after building it if necessary. Raises BuildError."""
    folder = cache_folder()
    folder.mkdir(parents=True, exist_ok=True)
    record, archive = folder / f"{layer.key}.json", folder / f"{layer.key}.tar.zst"
    if not record.exists():
        lower = [build(low) for low in layer.below]
        with _locked(folder / f"{layer.key}.lock"):
            if not record.exists():
                started = time.monotonic()
                print(f"==> building the layer {layer.name}", file=sys.stderr, flush=True)
                digests = _build_archive(layer, lower, archive)
                record.with_suffix(".new").write_text(json.dumps(digests))
                record.with_suffix(".new").replace(record)
                size_mb, took_s = archive.stat().st_size / 1e6, time.monotonic() - started
                print(f"==> {layer.name}: {size_mb:.0f} MB in {took_s:.0f} s", file=sys.stderr, flush=True)
    return Blob(archive, *json.loads(record.read_text()))


def unpack(blob: Blob, folder: Path) -> None:
    """Unpack a layer into a folder. No layer here removes files of a lower one."""
    folder.mkdir(parents=True, exist_ok=True)
    argv = ["tar", "-I", _need("zstd"), "--numeric-owner", "--keep-directory-symlink", "-xf", str(blob.path)]
    subprocess.run(argv, cwd=folder, check=True, timeout=COMMAND_LIMIT_S)


def _build_archive(layer: Layer, lower: list[Blob], archive: Path) -> tuple[str, str]:
    log_path = archive.with_name(f"{layer.key}.log")
    with tempfile.TemporaryDirectory(prefix="build-", dir=archive.parent) as work, log_path.open("wb") as log:
        job = _Build(layer, Path(work), log)
        try:
            job.fill(lower)
        except subprocess.SubprocessError as error:
            end = "\n".join(log_path.read_text(errors="replace").splitlines()[-20:])
            raise BuildError(
                f"{end}\nthe layer {layer.name} was not built; the whole output is in {log_path}"
            ) from error
        return _pack(job.upper, archive)


class _Build:
    """The build of one layer, whose files collect in the upper folder of an overlay."""

    def __init__(self, layer: Layer, work: Path, log: IO[bytes]) -> None:
        self.layer, self.work, self.log = layer, work, log
        self.lower, self.upper = work / "lower", work / "upper"
        self.target = self.upper / layer.prefix.lstrip("/")

    def fill(self, lower: list[Blob]) -> None:
        layer = self.layer
        self.upper.mkdir()
        if layer.is_base:
            self._bootstrap()
            return
        for blob in lower:
            unpack(blob, self.lower)
        if layer.conda:
            self._install_conda()
        if layer.pypi:
            self._install_pypi()
        if layer.npm:
            self._install_npm()
        if layer.files:
            self._copy_files()
        commands = [layer.before, self._download_debian() if layer.debian else "", layer.script]
        if any(commands):
            self._run_inside("\n".join(commands))

    def _run(self, *argv: str | Path, env: dict[str, str] | None = None) -> None:
        subprocess.run(
            argv,
            stdin=subprocess.DEVNULL,
            stdout=self.log,
            stderr=self.log,
            check=True,
            timeout=COMMAND_LIMIT_S,
            cwd=self.work,
            env={**os.environ, **(env or {})},
        )

    def _bootstrap(self) -> None:
        policy = '"$1"/usr/sbin/policy-rc.d'  # exit code 101: packages start no servers
        self._run(
            _need("mmdebstrap"),
            "--mode=root",
            "--variant=apt",
            f"--include={','.join(self.layer.debian)}",
            *(f"--dpkgopt={option}" for option in DPKG_OPTIONS),
            f"--customize-hook=printf '#!/bin/sh\\nexit 101\\n' >{policy}.kept; chmod 755 {policy}.kept",
            self.layer.release,
            self.upper,
            *_debian_mirror(),
        )
        (self.upper / "usr/sbin/policy-rc.d.kept").replace(self.upper / "usr/sbin/policy-rc.d")
        for name in ("hostname", "resolv.conf"):  # copies of this machine's files
            (self.upper / "etc" / name).write_text("")
        shutil.rmtree(self.upper / "dev")
        (self.upper / "dev").mkdir()

    def _download_debian(self) -> str:
        """Download with this machine's apt, which knows its proxies. Return the commands that install the files."""
        apt = self.work / "apt"
        for name in ("lists", "archives"):
            (apt / name / "partial").mkdir(parents=True)
        places = [f"-oDir::State::lists={apt}/lists", f"-oDir::Cache={apt}", "-oAPT::Sandbox::User=root"]
        places += [f"-oDir::Etc::sourcelist={self.lower}/etc/apt/sources.list", "-oDir::Etc::sourceparts=-"]
        places += [f"-oDir::State::status={self.lower}/var/lib/dpkg/status", "-oAcquire::Languages=none"]
        places += [f"-oDir::Etc::trustedparts={self.lower}/etc/apt/trusted.gpg.d", "-oAcquire::GzipIndexes=false"]
        install = ["install", "-y", "--no-install-recommends", *self.layer.debian]
        self._run("apt-get", *places, "update")
        self._run("apt-get", *places, "--download-only", *install)
        inside = ["apt-get", "-oDir::State::lists=/mnt/lists", "-oDir::Cache=/mnt", "--no-download", *install]
        return shlex.join(inside)

    def _install_conda(self) -> None:
        self._run(
            _need("micromamba"),
            *("create", "-y", "-q", "--override-channels", "-c", "conda-forge", "--root-prefix", self.work / "mamba"),
            *("--prefix", self.target, "--relocate-prefix", self.layer.prefix, *self.layer.conda),
        )
        for name in ("conda-meta", "man", "share/man", "share/doc", *["include"] * (not self.layer.has_headers)):
            shutil.rmtree(self.target / name, ignore_errors=True)
        for path in self.target.rglob("*.a"):
            path.unlink()

    def _install_pypi(self) -> None:
        python = self.lower / "usr/local/bin/python3"
        self._run(python, "-m", "pip", "install", "--ignore-installed", "--prefix", self.target, *self.layer.pypi)
        for program in (self.target / "bin").iterdir():
            text = program.read_bytes()
            program.write_bytes(text.replace(bytes(python), b"/usr/local/bin/python3"))

    def _install_npm(self) -> None:
        programs = self.lower / "usr/local/bin"
        self.target.mkdir(parents=True)
        self._run(
            *(programs / "node", programs / "npm", "install", "--no-audit", "--no-fund", "--ignore-scripts"),
            *("--prefix", self.target, *self.layer.npm),
            env={"PATH": f"{programs}:{os.environ['PATH']}"},
        )

    def _copy_files(self) -> None:
        source = FILES / self.layer.files
        for path in source.rglob("*"):
            if path.is_file() and "__pycache__" not in path.parts:
                copy = self.upper / path.relative_to(source)
                copy.parent.mkdir(parents=True, exist_ok=True)
                copy.write_bytes(path.read_bytes())
                copy.chmod(0o755 if path.read_bytes().startswith(b"#!") else 0o644)

    def _run_inside(self, script: str) -> None:
        for name in ("apt", "overlay", "root"):
            (self.work / name).mkdir(exist_ok=True)
        outside = f"""
            mount -t overlay overlay -o lowerdir=lower,upperdir=upper,workdir=overlay root
            mount -t proc proc root/proc
            mount --bind apt root/mnt
            mount -t tmpfs -o mode=1777 tmp root/tmp
            mount -t tmpfs -o mode=755 dev root/dev
            for name in null zero random urandom; do touch root/dev/$name; mount --bind /dev/$name root/dev/$name; done
            ln -s /proc/self/fd root/dev/fd
            ip link set lo up
            hostname localhost
            exec env -i PATH={PATH} HOME=/tmp DEBIAN_FRONTEND=noninteractive chroot root sh -exc "$0"
        """
        namespaces = ("--mount", "--net", "--uts", "--ipc", "--pid", "--fork", "--kill-child")
        self._run(_need("unshare"), *namespaces, "sh", "-ec", outside, script)
        for path in self.upper.rglob("*"):
            if stat.S_ISCHR(path.lstat().st_mode):  # the overlay's mark for a removed file: the lower file stays
                path.unlink()


def _pack(folder: Path, archive: Path) -> tuple[str, str]:
    """Write the folder as a compressed archive; return the digests with and without compression."""
    plain = folder.with_suffix(".tar")
    argv = ["tar", "--numeric-owner", "--sort=name", "-cf", str(plain), *sorted(os.listdir(folder))]  # noqa: PTH208
    subprocess.run(argv, cwd=folder, check=True, timeout=COMMAND_LIMIT_S)
    subprocess.run([_need("zstd"), "-1", "-q", "-f", plain, "-o", archive], check=True, timeout=COMMAND_LIMIT_S)
    archive.chmod(0o644)
    return _digest(archive), _digest(plain)


def _digest(path: Path) -> str:
    with path.open("rb") as file:
        return f"sha256:{hashlib.file_digest(file, 'sha256').hexdigest()}"


def _debian_mirror() -> list[str]:
    """Return this machine's mirror of Debian; nothing on other distributions, where mmdebstrap chooses one."""
    argv = ["apt-get", "indextargets", "--format", "$(LABEL)|$(REPO_URI)"]
    targets = subprocess.run(argv, capture_output=True, text=True, check=True, timeout=60).stdout
    return re.findall(r"^Debian\|(.+)$", targets, re.MULTILINE)[:1]


def _need(program: str) -> str:
    path = shutil.which(program)
    if path is None:
        raise BuildError(f"{program} is not installed. Type: {INSTALL_COMMANDS[program]}")
    return path


@contextlib.contextmanager
def _locked(path: Path) -> Iterator[None]:
    with path.open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield
