"""The programs and libraries that a node needs, and their packages. Works without zlayer's native parts and without
root.

The Debian packages are those in packaging/apt.txt, section [node]; a test compares them. None of them starts a service:
Debian installs nftables.service disabled.
"""

import ctypes
import os
import platform
import shutil
from collections.abc import Sequence
from pathlib import Path
from typing import Literal

import msgspec

APPARMOR = Path("/sys/module/apparmor/parameters/enabled")
MORE_PATH = "/usr/sbin:/sbin:/usr/local/sbin"  # searched as well, because users often lack these folders in PATH


class Requirement(msgspec.Struct, frozen=True):
    """One program, library or file, and its packages."""

    name: str
    kind: Literal["program", "library", "certificates"]
    debian: str
    fedora: str


REQUIREMENTS = (
    Requirement("runc", "program", "runc", "runc"),
    Requirement("conmon", "program", "conmon", "conmon"),
    Requirement("nft", "program", "nftables", "nftables"),
    Requirement("ip", "program", "iproute2", "iproute"),
    Requirement("crun", "program", "crun", "crun"),
    Requirement("mkfs.ext4", "program", "e2fsprogs", "e2fsprogs"),
    Requirement("zstd", "program", "zstd", "zstd"),
    Requirement("restic", "program", "restic", "restic"),
    Requirement("CA certificates", "certificates", "ca-certificates", "ca-certificates"),
    Requirement("libssl.so.3", "library", "libssl3", "openssl-libs"),
    Requirement("libisal.so.2", "library", "libisal2", "isa-l"),
    Requirement("libzstd.so.1", "library", "libzstd1", "libzstd"),
    Requirement("libbrotlienc.so.1", "library", "libbrotli1", "libbrotli"),
    Requirement("libnghttp2.so.14", "library", "libnghttp2-14", "libnghttp2"),
)
# Each installation brings them. Only `zlayer repo` needs them, so `zlayer doctor` does not fail without them
FOR_REPOS = (
    Requirement("git", "program", "git", "git-core"),
    Requirement("git-lfs", "program", "git-lfs", "git-lfs"),
    Requirement("ssh", "program", "openssh-client", "openssh-clients"),
)
OCI_BINARIES = ("runc", "crun")  # either runtime is enough
# Needed if the kernel lacks WireGuard
ENCRYPTION = Requirement("wireguard-go", "program", "wireguard-go", "wireguard-go")
PROFILES = Requirement("apparmor_parser", "program", "apparmor", "apparmor-parser")  # needed if the kernel has AppArmor
CERTIFICATES = (  # of Debian, of RHEL, and of Fedora since its release 44
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
)


def find(requirement: Requirement) -> str | None:
    """Return the path or name of what is required; None when it is not installed."""
    match requirement.kind:
        case "program":
            return shutil.which(requirement.name) or shutil.which(requirement.name, path=MORE_PATH)
        case "library":
            return _load_library(requirement.name) if _is_linked(requirement.name) else "contained in zlayer"
        case "certificates":
            return next((path for path in CERTIFICATES if Path(path).exists()), None)


def missing_requirements() -> list[Requirement]:
    """Return what is not installed."""
    encryption = () if has_kernel_wireguard() else (ENCRYPTION,)
    profiles = (PROFILES,) if APPARMOR.exists() and APPARMOR.read_text().strip() == "Y" else ()
    requirements = (*encryption, *profiles, *REQUIREMENTS, *FOR_REPOS)
    # runc replaces crun where crun refuses hybrid cgroups. Fedora and RHEL have none, and RHEL 10 has no runc.
    unneeded = () if shutil.which("apt-get") else ("runc",)
    return [entry for entry in requirements if entry.name not in unneeded and find(entry) is None]


def has_kernel_wireguard() -> bool:
    """Return whether the kernel has WireGuard, built in or as a module."""
    modules = Path("/lib/modules", platform.release())
    lists = [modules / name for name in ("modules.builtin", "modules.dep")]
    return Path("/sys/module/wireguard").exists() or any(
        "/wireguard.ko" in path.read_text(errors="replace") for path in lists if path.exists()
    )


def install_commands(requirements: Sequence[Requirement]) -> list[list[str]]:
    """Return the commands that install these packages; none for an unknown package manager."""
    if shutil.which("apt-get"):
        packages = [requirement.debian for requirement in requirements]
        return [["apt-get", "update"], ["apt-get", "install", "-y", "--no-install-recommends", *packages]]
    if shutil.which("dnf"):
        return [["dnf", "install", "-y", *(requirement.fedora for requirement in requirements)]]
    return []


def install_environment() -> dict[str, str]:
    """Return the environment for these commands, so that they ask no questions, and Ubuntu restarts no service that
    uses an upgraded library."""
    return {**os.environ, "DEBIAN_FRONTEND": "noninteractive", "NEEDRESTART_SUSPEND": "1"}


def _is_linked(library: str) -> bool:
    """Return whether a compiled part of zlayer loads this library; release archives contain the library instead.
    Without compiled parts, every library is needed."""
    folder = Path(__file__).parents[2]
    parts = [*folder.glob("_bin/*"), *folder.glob("native/*.so")]
    return not parts or any(library.encode() in part.read_bytes() for part in parts)


def _load_library(name: str) -> str | None:
    """Load a library and return its name; None when the loader does not find it."""
    try:
        ctypes.CDLL(name)
    except OSError:
        return None
    return name
