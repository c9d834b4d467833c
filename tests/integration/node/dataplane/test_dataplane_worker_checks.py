"""A worker that hangs, or that uses a replaced library, is replaced."""

import asyncio
import contextlib
import os
import shutil
import signal
import tempfile
from pathlib import Path

import pytest
from rig.node.dataplane.proxy import backend, free_port, get, http_backend, route, routing, until

from zlayer.base.aio import cancel_and_wait, supervise
from zlayer.base.clock import SteadyClock
from zlayer.config import LoopLimits, ProxyLimits
from zlayer.model.security.certificates import NodeCertificates
from zlayer.node.dataplane import DataPlane, WorkerChecks, handover
from zlayer.node.dataplane.worker_checks import HANGING_CHECKS

# The supervisor is a detached child
pytestmark = [pytest.mark.root, pytest.mark.filterwarnings("ignore:subprocess .* is still running:ResourceWarning")]


@contextlib.asynccontextmanager
async def checked_plane():
    """Yield a supervised data plane with a route, its checks, its port, and the kinds of its events."""
    events, clock, port = [], SteadyClock(), free_port()
    with tempfile.TemporaryDirectory(prefix="zt") as folder:
        plane = DataPlane(Path(folder, "run"), ProxyLimits(threads=2), clock, lambda kind, *_: events.append(kind))
        await plane.start()
        watching = asyncio.create_task(supervise("watch", plane.watch, clock, LoopLimits()))
        try:
            async with http_backend() as app:
                await plane.apply(routing(port, route(backend(app.port))), NodeCertificates())
                yield plane, WorkerChecks(plane, clock), port, events
        finally:
            await cancel_and_wait(watching)
            await plane.shutdown(0.0)
            plane.close()


@pytest.mark.parametrize("roles", [("worker",), ("worker", "supervisor")])
async def test_a_worker_that_stands_still_is_replaced(roles):
    async with checked_plane() as (plane, checks, port, events):
        before = await plane.ask()
        for role in roles:
            os.kill(getattr(before, f"{role}_pid"), signal.SIGSTOP)
        for _ in range(2 * HANGING_CHECKS):
            if "dataplane-hung" not in events:
                await checks.check_threads()
        await until(lambda: plane.counters is not None and plane.counters.worker_pid not in (0, before.worker_pid))
        await plane.apply(routing(port), NodeCertificates())
        assert (await get(port)).status == 404
        assert "dataplane-hung" in events


@pytest.mark.long
async def test_an_idle_worker_stays():
    async with checked_plane() as (plane, checks, _, events):
        pid = plane.counters.worker_pid
        for _ in range(HANGING_CHECKS + 2):
            await checks.turn()
        assert (plane.counters.worker_pid, events) == (pid, [])


def install_libssl(folder):
    """Replace the library by a rename, as dpkg does."""
    original = next(Path("/usr/lib").glob("*/libssl.so.3"))
    Path(shutil.copy(original, folder / "new")).rename(folder / original.name)


async def test_an_updated_library_reaches_worker_and_supervisor(tmp_path, monkeypatch):
    install_libssl(tmp_path)
    monkeypatch.setenv("LD_LIBRARY_PATH", str(tmp_path))
    async with checked_plane() as (plane, checks, port, events):
        await checks.check_libraries()
        install_libssl(tmp_path)
        assert [name for name, _ in handover.replaced_libraries(plane.counters.worker_pid)] == ["libssl.so.3"]
        for _ in range(3):
            await checks.check_libraries()
        reply = await plane.ask()
        assert not handover.replaced_libraries(reply.worker_pid) | handover.replaced_libraries(reply.supervisor_pid)
        assert ((await get(port)).status, events) == (200, ["dataplane-upgraded"])
