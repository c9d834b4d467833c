"""Runs systemd as process 1 of its own namespaces, with one unit: `zlayer.service`, already installed or not.

It sees this machine's files through an overlay in memory, so its changes disappear with it. Kernel settings are
read-only, except those of its own network.
"""

import secrets
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from rig.namespaces import need
from rig.waiting import DEADLINE_S

CGROUPS = Path("/sys/fs/cgroup")
PROGRAM = Path(sys.executable).with_name("zlayer")
LOG = "/run/zlayer.log"  # log file of the unit
UNITS_OWN = f"""\
[Unit]
DefaultDependencies=no
[Service]
StandardOutput=append:{LOG}
StandardError=append:{LOG}
"""

BOOT = r"""
set -e
base=$1 tag=$2 target=$3 root=$1/root
mount --make-rprivate /
mount -t tmpfs "$tag" "$base"
mkdir "$base/upper" "$base/work" "$root"
mount -t overlay overlay -o "lowerdir=/,upperdir=$base/upper,workdir=$base/work" "$root"
mount -t proc proc "$root/proc"
mount --bind "$root/proc/sys" "$root/proc/sys"
mount -o remount,bind,ro "$root/proc/sys"
mkdir "$base/proc"
mount -t proc proc "$base/proc"
mount --bind "$base/proc/sys/net" "$root/proc/sys/net"
mount -t sysfs -o ro sysfs "$root/sys"
if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
    mount -t cgroup2 cgroup2 "$root/sys/fs/cgroup"
else
    mount -t tmpfs -o mode=755 cgroups "$root/sys/fs/cgroup"
    grep ' /sys/fs/cgroup/.* cgroup2\? ' /proc/self/mounts | while read -r _ place kind options _; do
        mkdir "$root$place"
        [ "$kind" = cgroup2 ] || options=${options#rw,relatime,}
        mount -t "$kind" -o "${options/#name=/none,name=}" "$kind" "$root$place"
    done
fi
mount -t tmpfs run "$root/run"
mount -t tmpfs -o mode=755 dev "$root/dev"
for device in null:3 zero:5 full:7 random:8 urandom:9; do mknod -m 666 "$root/dev/${device%:*}" c 1 "${device#*:}"; done
ln -s /proc/self/fd "$root/dev/fd"
units=$root/etc/systemd/system
mkdir -p "$units/zlayer.service.d"
cp "$base.conf" "$units/zlayer.service.d/test.conf"
if [ "$target" = zlayer.service ]; then
    mkdir -p "$root/etc/zlayer"
    cp "$base.service" "$units/zlayer.service"
else
    printf '[Unit]\nDefaultDependencies=no\n' >"$units/$target"
    ln -sf /dev/null "$units/network-online.target" # it would want what this machine has enabled
    mkdir -p "$root/var/lib/zlayer"
    mount -t tmpfs data "$root/var/lib/zlayer" # layers of containers cannot lie on the overlay
fi
ip link set lo up
pivot_root "$root" "$root/mnt" # a container's own root would else not be where its namespace begins
cd /
umount -l /mnt
exec chroot / env -i container=zlayer-test PATH=/usr/sbin:/usr/bin:/sbin:/bin \
    /lib/systemd/systemd --system --unit="$target" --log-target=null
"""


class Systemd:
    """Use as a context manager: inside, the unit is active. `folder` must be empty.

    Without `is_installed`, the machine has the programs, but not the unit, as before an installation.
    """

    def __init__(self, folder: Path, *, is_installed: bool = True) -> None:
        self._target = "zlayer.service" if is_installed else "bare.target"
        self.tag = f"zt{secrets.token_hex(3)}"
        self._base = folder / self.tag
        self._holder: subprocess.Popen[bytes] | None = None
        self._pid = 0

    def __enter__(self) -> "Systemd":
        need("systemctl", "systemd")
        self._base.mkdir()
        unit = subprocess.run([PROGRAM, "setup", "--unit"], capture_output=True, text=True, timeout=30, check=True)
        needs_others = ("Wants=", "After=", "RequiresMountsFor=")  # depend on units that this systemd does not have
        lines = [line for line in unit.stdout.splitlines(keepends=True) if not line.startswith(needs_others)]
        self._base.with_suffix(".service").write_text("".join(lines))
        self._base.with_suffix(".conf").write_text(UNITS_OWN)
        script = f'for group in {" ".join(map(str, self._groups()))}; do echo $$ >$group/cgroup.procs; done; exec "$@"'
        inside = ["unshare", "--mount", "--pid", "--fork", "--kill-child", "--net", "--uts", "--ipc", "--cgroup"]
        boot = ["bash", "-c", BOOT, "bash", str(self._base), self.tag, self._target]
        self._holder = subprocess.Popen(
            ["sh", "-c", script, "sh", *inside, *boot], stdin=subprocess.DEVNULL, start_new_session=True
        )
        self.wait(self._find, "systemd")
        self.wait(lambda: self.run("systemctl", "is-active", self._target).stdout == "active\n", "the unit")
        return self

    def __exit__(self, *error: object) -> None:
        if error[0] is not None and self._pid:
            print(self.log()[-5000:])
        if self._holder is not None:
            self._holder.kill()  # --kill-child also kills everything inside
            self._holder.wait()
        for group in self._groups():
            self.wait(partial(_is_removed, group), f"the end of {group}")
        shutil.rmtree(self._base, ignore_errors=True)

    @property
    def pid(self) -> int:
        """The pid of systemd, as seen from outside."""
        return self._pid

    def run(self, *argv: str, within_s: float = DEADLINE_S) -> subprocess.CompletedProcess[str]:
        """Run a command inside."""
        root = f"/proc/{self._pid}/root"
        enter = ["nsenter", "-t", str(self._pid), "-m", "-p", "-n", "-u", "-i", "-C", f"--root={root}", f"--wd={root}"]
        return subprocess.run([*enter, *argv], capture_output=True, text=True, timeout=within_s, check=False)

    def in_network(self, argv: Sequence[str]) -> list[str]:
        """Return the command that runs `argv` in systemd's network, but with the files of this machine."""
        return ["nsenter", "-t", str(self._pid), "-n", "--", *argv]

    def zlayer(self, *argv: str) -> str:
        """Run `zlayer` inside and return its output."""
        done = self.run(str(PROGRAM), *argv)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def path(self, name: str) -> Path:
        """Return the path of a file inside, as seen from outside."""
        return Path(f"/proc/{self._pid}/root{name}")

    def log(self) -> str:
        """Return the unit's log."""
        return self.path(LOG).read_text(errors="replace") if self.path(LOG).exists() else ""

    def wait(self, condition: Callable[[], object], what: str) -> None:
        """Poll until the condition holds."""
        deadline = time.monotonic() + DEADLINE_S
        while not condition():
            assert time.monotonic() < deadline, f"waited {DEADLINE_S} s for {what}"
            time.sleep(0.05)

    def _find(self) -> bool:
        """Find process 1 of the new namespaces; return whether it is systemd already."""
        assert self._holder is not None
        assert self._holder.poll() is None, "it did not come up"
        children = Path(f"/proc/{self._holder.pid}/task/{self._holder.pid}/children").read_text().split()
        self._pid = int(children[0]) if children else 0
        return bool(children) and Path(f"/proc/{self._pid}/comm").read_text() == "systemd\n"

    def _groups(self) -> list[Path]:
        """Return this machine's control group in each hierarchy; created before the start."""
        if (CGROUPS / "cgroup.controllers").exists():
            tops = [CGROUPS]
        else:
            tops = [path for path in CGROUPS.iterdir() if path.is_dir() and not path.is_symlink()]
        groups = [top / self.tag for top in tops]
        for group in groups:
            if not group.exists() and self._holder is None:
                group.mkdir()
                for name in ("cpuset.cpus", "cpuset.mems"):
                    if (group / name).exists() and (group.parent / name).exists():
                        (group / name).write_text((group.parent / name).read_text())
        return groups


def _is_removed(group: Path) -> bool:
    """Remove the group; return False while a process in it is still exiting."""
    try:
        for inner in sorted(group.rglob("*/"), reverse=True):
            inner.rmdir()
        group.rmdir()
    except OSError:
        return False
    return True
