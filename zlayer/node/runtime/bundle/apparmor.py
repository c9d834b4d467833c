"""The AppArmor profile of containers, on machines whose kernel has AppArmor (apparmor.d(5)).

A second line of defence: if a masked path or a mount of the host were exposed in a container by mistake, its root user
still could not access the kernel through it. The profile forbids the same as Docker's and containerd's profiles.
"""

import logging
import subprocess
import threading
from pathlib import Path

log = logging.getLogger(__name__)

ENABLED = Path("/sys/module/apparmor/parameters/enabled")
LOADED = Path("/sys/kernel/security/apparmor/profiles")  # one profile per line: NAME (MODE)
PARSER = "apparmor_parser"
ENV = {"PATH": "/usr/local/sbin:/usr/sbin:/sbin:/usr/bin:/bin", "LC_ALL": "C"}
TIMEOUT_S = 30.0
NEEDS_MOUNTS = "CAP_SYS_ADMIN"  # a container with this capability may use mount(2), which the profile would forbid

# Braces are doubled for str.format. Patterns like `[^k]**` exclude one folder: a denial overrides every permission.
PROFILE = """\
profile {name} flags=(attach_disconnected,mediate_deleted) {{
  capability,
  dbus,
  file,
  network,
  umount,
  unix,

  # Processes outside may signal and trace those of the container, which may do so only among themselves.
  ptrace (readby, tracedby),
  ptrace (read, trace) peer={name},
  signal (receive),
  signal (send) peer={name},

  # Where crun has its own profile and is used nevertheless, it stacks this one on top, so processes have both.
  ptrace (read, trace) peer=crun,
  signal (send) peer=crun,

  # Ubuntu's kernel stacks this profile with `unconfined` if the runtime has no profile (containerd, issue 12886).
  ptrace (read, trace) peer={name}//&*,
  signal (send) peer={name}//&*,

  deny mount,
  deny network alg,

  # In /proc, processes may write only to their own folders and to the limits of shared memory.
  deny /proc/* w,
  deny /proc/{{acpi,asound,bus,driver,fs,irq,scsi,tty}}/** wkl,
  deny /proc/{{kcore,kmem,mem,sysrq-trigger}} rwklx,
  deny /proc/sys/[^k]** wkl,
  deny /proc/sys/kernel/{{[^s]**,s[^h]**,sh[^m]**}} wkl,

  # In /sys, processes may write only to control groups.
  deny /sys/{{[^f]**,f[^s]**}} wklx,
  deny /sys/fs/{{[^c]**,c[^g]**}} wklx,
  deny /sys/{{firmware,devices/virtual/powercap,kernel/security}}/** rwklx,
}}
"""


def profile_of(name: str) -> str:
    """Return the text of the profile."""
    return PROFILE.format(name=name)


def has_crun_profile() -> bool:
    """Return whether the kernel has a profile for crun itself, as on Ubuntu 24.04 and Debian 13.

    crun then stacks the containers' profile on its own (containers/crun, issue 1385), and Ubuntu's kernel denies
    sockets to such a stack. runc replaces its profile instead.
    """
    return "crun" in (_loaded() or ())


class AppArmor:
    """Keeps the profile of one instance loaded in the kernel: checked when a container is created or a command starts.
    All methods but `is_gone` block: call them in a thread."""

    def __init__(self, instance: str) -> None:
        self._name = f"{instance}-default"
        self._lock = threading.Lock()
        self._is_ours = False  # this process has loaded the profile, so its text is current
        self._is_warned = False

    def profile(self) -> str:
        """Return the profile's name, after loading it if necessary. Empty without AppArmor, or when it cannot be
        loaded."""
        with self._lock:
            loaded = _loaded() if _is_enabled() else None
            if loaded is None:
                return ""
            is_loaded = self._name in loaded
            if not (is_loaded and self._is_ours):
                self._is_ours = self._load()
            return self._name if is_loaded or self._is_ours else ""

    def is_gone(self) -> bool:
        """Whether the profile was removed from the kernel. Checked before each command; takes about 20 µs."""
        try:
            return f"\n{self._name} (".encode() not in b"\n" + LOADED.read_bytes()
        except OSError:  # unreadable, as in a container
            return False

    def remove(self) -> None:
        """Remove the profile from the kernel, once no container uses it."""
        if _is_enabled() and self._name in (_loaded() or ()):
            self._parse("--remove")

    def _load(self) -> bool:
        why = self._parse("--replace")
        if why and not self._is_warned:
            extra = {"profile": self._name, "why": why, "fix": "zlayer setup"}
            log.warning("the AppArmor profile of containers cannot be loaded", extra=extra)
        self._is_warned = bool(why)
        return not why

    def _parse(self, action: str) -> str:
        """Run apparmor_parser. Return the error; empty on success."""
        try:
            result = subprocess.run(
                [PARSER, action, "--skip-cache"],
                input=profile_of(self._name).encode(),
                capture_output=True,
                timeout=TIMEOUT_S,
                env=ENV,
                start_new_session=True,
                check=False,
            )
        except (OSError, subprocess.TimeoutExpired) as exc:
            return str(exc)
        return result.stderr.decode(errors="replace").strip()[-500:] if result.returncode else ""


def _is_enabled() -> bool:
    try:
        return ENABLED.read_text().strip() == "Y"
    except OSError:
        return False


def _loaded() -> set[str] | None:
    """Return the names of all loaded profiles; None where they cannot be read, as in a container."""
    try:
        return {line.rpartition(" (")[0] for line in LOADED.read_text().splitlines()}
    except OSError:
        return None
