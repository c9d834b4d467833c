"""Stops the node on a signal, and reports to systemd. Containers keep running, unless the whole machine shuts down."""

import asyncio
import contextlib
import logging
import os
import signal
import socket
from collections.abc import Awaitable, Callable
from pathlib import Path

from zlayer.base.process import run
from zlayer.errors import ZlayerError

log = logging.getLogger(__name__)

IGNORED = (signal.SIGUSR1, signal.SIGUSR2)  # other daemons reopen their logs on these signals
SYSTEMD = Path("/run/systemd/system")  # sd_booted(3)
QUERY_TIMEOUT_S = 5.0
WATCHDOG_S = 120.0
EXTENSION_S = 30.0  # extra time that is requested from systemd repeatedly, since a container's grace period may be long


class Shutdown:
    """Cancels the main task: after the first signal once `run` has finished its work, after the second at once."""

    def __init__(self, main: asyncio.Task[None]) -> None:
        self._main = main
        self._is_requested = asyncio.Event()
        self._is_running = False
        self._has_systemd = SYSTEMD.is_dir()
        self.is_machine_shutting_down = False

    def listen(self) -> None:
        """Install the signal handlers."""
        loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGPWR):
            loop.add_signal_handler(number, self._handle_signal, number)
        for number in IGNORED:
            loop.add_signal_handler(number, _log_ignored_signal, number)

    async def run(self, stop_all: Callable[[], Awaitable[None]]) -> None:
        """Wait for a signal, then cancel the main task. If the machine shuts down, call `stop_all` first."""
        self._is_running = True
        await self._is_requested.wait()
        try:
            self.is_machine_shutting_down = self.is_machine_shutting_down or (
                self._has_systemd and await _is_system_stopping()
            )
            if self.is_machine_shutting_down:
                await _with_more_time(stop_all())
        except Exception:  # the node must exit even if some replica could not be stopped
            log.exception("not every replica was stopped")
        finally:
            self._main.cancel()

    def _handle_signal(self, number: int) -> None:
        log.info("stopping", extra={"signal": signal.Signals(number).name})
        notify_systemd("STOPPING=1")
        self.is_machine_shutting_down |= number == signal.SIGPWR
        if self._is_requested.is_set() or not self._is_running:
            self._main.cancel()
        self._is_requested.set()


def _log_ignored_signal(number: int) -> None:
    fix = "SIGHUP reads the settings again: systemctl reload zlayer"
    log.warning("signal ignored", extra={"signal": signal.Signals(number).name, "fix": fix})


async def _is_system_stopping() -> bool:
    """Whether systemd is shutting down or rebooting the machine; not when only this service is stopped or restarted."""
    try:
        result = await run(["systemctl", "is-system-running"], timeout_s=QUERY_TIMEOUT_S, check=False)
    except ZlayerError as exc:
        log.warning("cannot determine whether the machine shuts down", extra={"why": str(exc)})
        return False
    return result.stdout.strip() == b"stopping"


async def _with_more_time(work: Awaitable[None]) -> None:
    """Await the work while extending the unit's TimeoutStopSec (sd_notify(3), EXTEND_TIMEOUT_USEC)."""

    async def extend() -> None:
        while True:
            notify_systemd(f"EXTEND_TIMEOUT_USEC={EXTENSION_S * 1e6:.0f}")
            await asyncio.sleep(EXTENSION_S / 3)

    async with asyncio.TaskGroup() as group:
        extending = group.create_task(extend(), name="more time to stop")
        await work
        extending.cancel()


async def feed_watchdog() -> None:
    """Let systemd restart this process if its event loop stands still (sd_notify(3), WATCHDOG_USEC).

    The process turns the watchdog on, not the unit: an earlier release, which does not feed it, may run in that unit.
    """
    while os.environ.get("NOTIFY_SOCKET"):
        with contextlib.suppress(OSError):  # systemd is being replaced by an update
            notify_systemd(f"WATCHDOG_USEC={WATCHDOG_S * 1e6:.0f}\nWATCHDOG=1")
        await asyncio.sleep(WATCHDOG_S / 4)


def notify_systemd(state: str) -> None:
    """Send e.g. `READY=1`; without NOTIFY_SOCKET nothing happens."""
    address = os.environ.get("NOTIFY_SOCKET")
    if not address:
        return
    if address.startswith("@"):
        address = "\0" + address[1:]
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as channel:
        channel.sendto(state.encode(), address)
