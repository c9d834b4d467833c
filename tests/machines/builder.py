"""The README's commands lead to HTTPS from a laptop that cannot build images: the server builds them.

The server is the Debian of `readme.py`. It has a buildah that was installed without recommended packages, which cannot
build on Debian 13. The server reaches no mirror, so apt's cache has the package that is missing.
"""

import shutil
from functools import partial
from pathlib import Path

from machines.build_cache import cached_folder
from machines.by_ssh import write_app
from machines.readme import (
    HOST,
    PATIENT_CURL,
    READY,
    change_disk,
    compiled_disk,
    installed_client,
    read_commands,
    surroundings,
)
from machines.server_pair import ServerPair
from machines.steps import step

BARE_BUILDAH = """apt-get update -q
apt-get install -qy --no-install-recommends buildah
apt-get install -qy --no-install-recommends --download-only buildah ca-certificates netavark
echo 'Acquire::Retries "0";' >/etc/apt/apt.conf.d/offline"""
# On a busy machine, an emulated server starts a user's systemd so slowly that ssh's keepalives end the login.
NO_USER_SESSIONS = "sed -i /pam_systemd/d /etc/pam.d/common-session"
LAPTOP_PROGRAMS = ("ssh", "sh")  # all that zlayer finds on the laptop
BUILD_STEP = 'RUN ["/bin/busybox", "sh", "-c", "echo -n built on the server >/www/index.html"]\n'


def build_on_server(servers: ServerPair) -> None:
    """Type the README's commands with the label for builds, and request a page that the build has written."""
    _, add, ship = read_commands()
    with installed_client(servers) as terminal:
        compiled = compiled_disk(servers, terminal.home)
        with step("the disk gets a bare buildah"):
            make = partial(change_disk, compiled, BARE_BUILDAH, terminal.home)
            disk = cached_folder(servers.cache, f"builder-{servers.release}", (compiled.name, BARE_BUILDAH), make)
        with (write_app(terminal.home) / "Dockerfile").open("a") as dockerfile:
            dockerfile.write(BUILD_STEP)
        (terminal.home / "registry").mkdir()
        without_builder = f"export PATH=~/.local/bin:{_link_programs(terminal.home / 'bin')}"
        with surroundings(terminal, servers.server, disk):
            servers.server.run(NO_USER_SESSIONS)
            with step("machine add makes the server a builder"):
                text = terminal.type(f"({without_builder}; {add} --label builder=yes)")
                assert (READY in text, "warning" in text) == (True, False)
            with step("ship builds there"):
                text = terminal.type(f"({without_builder}; {ship})")
                assert ("with server" in text, f"https://{HOST}/" in text) == (True, True)
            with step("the site answers by HTTPS"):
                assert terminal.type(PATIENT_CURL).endswith("built on the server")


def _link_programs(folder: Path) -> Path:
    folder.mkdir()
    for name in LAPTOP_PROGRAMS:
        (folder / name).symlink_to(str(shutil.which(name)))
    return folder
