"""Stops and starts this machine's systemd unit, for commands that need the node's folders while no node runs."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import click
import msgspec

from zlayer.cli.settings.installed import unit_settings
from zlayer.config import Config
from zlayer.errors import ProcessFailedError

NAME = "zlayer.service"
SYSTEMCTL_TIMEOUT_S = 900.0  # `start` waits until the node is ready; the unit's TimeoutStartSec is shorter
_BOOTED = Path("/run/systemd/system")  # sd_booted(3)


class Unit(msgspec.Struct, frozen=True):
    """`zlayer.service`, controlled by systemctl(1)."""

    systemctl: str = "systemctl"

    @classmethod
    def of(cls, config: Config) -> "Unit | None":
        """Return the unit that runs the node of this configuration; None without one."""
        if not _BOOTED.is_dir() or unit_settings().config.data_dir != str(Path(config.data_dir).resolve()):
            return None
        unit = cls()
        return unit if unit._call("cat").returncode == 0 else None

    def stop(self) -> bool:
        """Stop the node's process, but not its containers, and return whether it ran. Raises ProcessFailedError."""
        was_active = self._call("is-active").returncode == 0
        self._do("stop")
        return was_active

    def start(self) -> None:
        """Start the unit, now and after each boot. Raises ProcessFailedError."""
        self._do("enable", "--now")

    def start_after_failure(self) -> None:
        """Like `start`, but only warn: the caller's error names the cause."""
        try:
            self.start()
        except ProcessFailedError as exc:
            click.echo(f"warning: the node does not run again: {exc}", err=True)

    def main_pid(self) -> int:
        """Return the ID of the unit's main process; 0 without one. Raises ProcessFailedError."""
        pid = self._call("show", "--property=MainPID", "--value").stdout.strip()
        return int(pid) if pid.isdecimal() else 0

    def _do(self, *arguments: str) -> None:
        result = self._call(*arguments)
        if result.returncode != 0:
            raise ProcessFailedError(
                f"systemctl {' '.join(arguments)} {NAME} exited with {result.returncode}",
                why=result.stderr.strip(),
                fix=f"journalctl -u {NAME} -n 50",
            )

    def _call(self, *arguments: str) -> "subprocess.CompletedProcess[str]":
        argv = (self.systemctl, *arguments, NAME)
        try:
            return subprocess.run(
                argv, capture_output=True, text=True, timeout=SYSTEMCTL_TIMEOUT_S, check=False, stdin=subprocess.DEVNULL
            )
        except (OSError, subprocess.TimeoutExpired) as exc:
            raise ProcessFailedError(f"{' '.join(argv)} did not finish", why=str(exc), fix="run it by hand") from exc


@contextmanager
def stopped_unit(unit: Unit | None) -> Iterator[None]:
    """Stop the unit while the block runs, and start it afterwards. Containers and the proxy keep running."""
    if unit is None:
        yield
        return
    was_active = unit.stop()
    try:
        yield
    except BaseException:
        if was_active:
            unit.start_after_failure()
        raise
    unit.start()
