"""A machine that only has the client's wheel: its own virtual environment, without Linux-only features of Python."""

import importlib.util
import os
import subprocess
import sys
import zipfile
from pathlib import Path

ROOT = Path(__file__).parents[3]

# Removes what Python does not have on macOS.
LIKE_MACOS = """\
import os, resource, select, signal, socket
for module, names in {
    os: "O_PATH O_TMPFILE O_DIRECT O_NOATIME memfd_create pidfd_open eventfd splice copy_file_range posix_fadvise "
        "sched_getaffinity getxattr setxattr listxattr getrandom pipe2 setresuid getresuid",
    select: "epoll",
    signal: "pidfd_send_signal sigtimedwait sigwaitinfo SIGRTMIN SIGPWR",
    socket: "AF_NETLINK AF_PACKET AF_VSOCK SO_PEERCRED SO_BINDTODEVICE SO_MARK SOCK_CLOEXEC SOCK_NONBLOCK "
            "TCP_KEEPIDLE TCP_USER_TIMEOUT TCP_INFO",
    resource: "prlimit",
}.items():
    for name in names.split():
        if hasattr(module, name):
            delattr(module, name)
"""


LIBRARIES = (
    *(["backports"] if sys.version_info < (3, 14) else []),
    "click",
    "cronsim",
    "markdown_it",
    "mdurl",
    "msgspec",
    "pyfastcdc",
    "pygments",
    "rich",
    "typing_extensions",
    "yaml",
)  # the wheel's dependencies, including indirect ones


def install_client(folder: Path, *, is_whole: bool = False) -> Path:
    """Build the client's wheel and install it; return the path of its `zlayer`.

    `is_whole`: install it like users do, with libraries from the package index and without a compiler. Otherwise use
    the libraries of the tests.
    """
    _run(sys.executable, "-I", "-S", ROOT / "packaging" / "client.py", folder)  # needs no installed packages
    [wheel] = folder.glob("zlayer_client-*.whl")
    place = folder / "laptop"
    _run(sys.executable, "-m", "venv", "--without-pip", place)
    [packages] = place.glob("lib/python*/site-packages")
    command = place / "bin" / "zlayer"
    if is_whole:
        install = [sys.executable, "-m", "pip", "--disable-pip-version-check", "--python", place, "install", "-q"]
        _run(*install, "--only-binary", ":all:", wheel, PATH=str(place / "bin"))
    else:
        zipfile.ZipFile(wheel).extractall(packages)
        command.write_text(f"#!{place}/bin/python\nfrom zlayer.cli.start import main\nmain()\n")
        command.chmod(0o755)
        for name in LIBRARIES:
            spec = importlib.util.find_spec(name)
            source = Path(next(iter(spec.submodule_search_locations or [spec.origin])))
            (packages / source.name).symlink_to(source)
    (packages / "sitecustomize.py").write_text(LIKE_MACOS)
    return command


def _run(*argv: str | Path, **env: str) -> None:
    done = subprocess.run(
        argv, capture_output=True, text=True, stdin=subprocess.DEVNULL, timeout=100, env={**os.environ, **env}
    )
    assert done.returncode == 0, f"{argv}: {done.stdout[-2000:]}{done.stderr[-2000:]}"
