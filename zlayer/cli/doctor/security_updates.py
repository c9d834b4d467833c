"""Checks whether the machine installs its security updates. zlayer installs none."""

import re
import shutil
import subprocess

from zlayer.cli.doctor.machine import Finding

NAME = "security updates"
FIX = "apt-get install unattended-upgrades && dpkg-reconfigure -plow unattended-upgrades"
_OFF = re.compile(r"0+[smhd]?")  # an interval of apt.systemd.daily
_QUERY = ("apt-config", "shell", "ENABLE", "APT::Periodic::Enable", "EVERY", "APT::Periodic::Unattended-Upgrade")


def update_findings() -> list[Finding]:
    """Check that unattended-upgrades is on. Returns no result on a machine without APT."""
    try:
        printed = subprocess.run(_QUERY, capture_output=True, text=True, timeout=10, check=True).stdout
    except (OSError, subprocess.SubprocessError):
        return []
    values = {"ENABLE": "1", "EVERY": "0", **dict(re.findall(r"^(\w+)='(.*)'$", printed, re.MULTILINE))}
    if shutil.which("unattended-upgrade") is None or any(map(_OFF.fullmatch, values.values())):
        return [Finding(NAME, True, "unattended-upgrades is off", FIX, is_warning=True)]
    return [Finding(NAME, True, "unattended-upgrades is on")]
