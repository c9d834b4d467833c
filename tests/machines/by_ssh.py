"""Two empty servers become a cluster that serves a Dockerfile, by commands on a laptop, which reaches them by ssh."""

import os
import pty
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from machines.build_cache import cached_folder
from machines.disks import LONG_START_TIMEOUT
from machines.image import image
from machines.machine import Server, identity
from machines.releases import ROOT, current_release
from machines.server_pair import ServerPair
from machines.steps import step

USERS = ("root", "admin")  # the login on the first and on the second server
# The servers reach no mirror, so they already have the distribution's packages that a node needs.
PACKAGES = f"""apt-get update -q
apt-get install -qy --no-install-recommends openssh-server sudo runc crun conmon nftables zstd restic
useradd -m -p '*' -s /bin/bash admin
echo 'admin ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/admin
{LONG_START_TIMEOUT}"""
AUTHORIZE = "for home in /root /home/admin; do install -D -m 644 /mnt/key.pub $home/.ssh/authorized_keys; done"
WITHIN_S = 1200.0
DOCKERFILE = """\
FROM scratch
COPY busybox /bin/busybox
COPY www /www
EXPOSE 8080
CMD ["/bin/busybox", "httpd", "-f", "-p", "8080", "-h", "/www"]
"""


def add_by_ssh(servers: ServerPair) -> None:
    """Type on a laptop what docs/cluster.md says."""
    servers.clear()
    release = current_release(servers.cache)
    base = image(servers.cache, servers.release)
    disk = cached_folder(servers.cache, f"ssh-{servers.release}", (base.name, PACKAGES), partial(_prepare, base))
    with tempfile.TemporaryDirectory(prefix="zt-laptop-") as name, _printed_transcript(Path(name)) as laptop:
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", laptop / "key"], check=True)
        with step("two empty servers boot"):
            for number, server in enumerate((servers.server, servers.worker), 1):
                server.copy(disk)
                renew = "rm /etc/machine-id\nsystemd-machine-id-setup"
                server.run_off(f"{AUTHORIZE}\n{renew}\n{identity(number)}", laptop)
                server.start()
                server.wait_for_boot()
        places = []
        for user, server in zip(USERS, (servers.server, servers.worker), strict=True):
            port = server.forward(22)
            key = server.run("cut -d' ' -f1,2 /etc/ssh/ssh_host_ed25519_key.pub")
            with (laptop / "known").open("a") as known:
                known.write(f"[127.0.0.1]:{port} {key}")
            places.append(f"{user}@127.0.0.1:{port}")
        (laptop / "ssh_config").write_text(f"IdentityFile {laptop}/key\nGlobalKnownHostsFile {laptop}/known\n")
        with step("the first one starts a cluster"):
            text = _type(laptop, "machine", "add", places[0], "--from", str(release), answer="y")
            assert 'ready. Context "prod" leads there, by ssh' in text, text
        with step("the second one joins it"):
            text = _type(laptop, "machine", "add", places[1], "--from", str(release))
            assert "joined prod as server-2" in text, text
        with step("both are ready"):
            text = _type(laptop, "node", "ls")
            assert text.count(" ready ") == len(places), text
        with step("a folder with a Dockerfile is served"):
            text = _type(laptop, "ship", str(write_app(laptop)), "--builder", "buildah")  # no host name: plain HTTP
            assert servers.server.get() == "hello", text


def write_app(laptop: Path) -> Path:
    """Write a project whose image needs no other one, and the configuration of a builder without root's own store."""
    storage = f'[storage]\ndriver = "vfs"\ngraphroot = "{laptop}/graph"\nrunroot = "{laptop}/run"\n'
    (laptop / "storage.conf").write_text(storage)
    folder = laptop / "shop"
    (folder / "www").mkdir(parents=True)
    (folder / "www" / "index.html").write_text("hello")
    shutil.copy("/usr/bin/busybox", folder / "busybox")
    (folder / "Dockerfile").write_text(DOCKERFILE)
    return folder


def _prepare(base: Path, folder: Path) -> None:
    server = Server(folder)
    server.copy(base)
    server.run_off(PACKAGES, folder, DEBIAN_FRONTEND="noninteractive")


@contextmanager
def _printed_transcript(laptop: Path) -> Iterator[Path]:
    """Yield the folder, and finally print the commands that were typed there, with their output and duration."""
    transcript = laptop / "transcript"
    transcript.touch()
    try:
        yield laptop
    finally:
        print(transcript.read_text(), end="", flush=True)


def _type(laptop: Path, *words: str, answer: str = "") -> str:
    """Run zlayer at a terminal of the laptop, with its own contexts and configuration of ssh; return its output.
    `answer`: to its question.

    Without a terminal, a login may not take as long as it does on an emulated server.
    """
    script = 'mount --bind "$0" /etc/ssh && exec "$@"'
    began = time.monotonic()
    ours, theirs = pty.openpty()
    os.write(ours, f"{answer}\n".encode())
    try:
        done = subprocess.run(
            ["unshare", "--mount", "sh", "-c", script, laptop, sys.executable, "-m", "zlayer", *words],
            cwd=ROOT,
            env=os.environ
            | {
                "XDG_CONFIG_HOME": str(laptop),
                "CONTAINERS_STORAGE_CONF": f"{laptop}/storage.conf",
                "BUILDAH_ISOLATION": "chroot",
            },
            stdin=theirs,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=WITHIN_S,
            check=False,
        )
    finally:
        os.close(ours)
        os.close(theirs)
    with (laptop / "transcript").open("a") as transcript:
        transcript.write(f"$ zlayer {' '.join(words)}  # {time.monotonic() - began:.0f} s\n{done.stdout}")
    assert done.returncode == 0, done.stdout
    return done.stdout
