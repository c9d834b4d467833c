"""The control side automatically replaces a data plane with another executable or other settings."""

import asyncio
import shutil
from pathlib import Path

import pytest
from rig.node.dataplane.proxy import Plane, backend, get, http_backend, route, running_plane
from rig.waiting import PROXY_DEADLINE_S

from zlayer.base.clock import SteadyClock
from zlayer.config import ProxyLimits
from zlayer.node.dataplane import handover
from zlayer.node.dataplane.plane import DataPlane
from zlayer.node.dataplane.supervisor import binary_path

pytestmark = pytest.mark.root


async def _one_turn(plane: Plane, limits: ProxyLimits) -> list[str]:
    told: list[str] = []
    ours = DataPlane(plane.folder, limits, SteadyClock(), lambda kind, *_: told.append(kind))
    await ours.start()
    try:
        async with asyncio.timeout(PROXY_DEADLINE_S):
            await ours.watch()
    finally:
        ours.close()
    return told


async def test_a_changed_executable_or_setting_upgrades_the_data_plane(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    other = tmp_path / "zlayer-dataplane"
    shutil.copy(binary_path(), other)
    with other.open("ab") as file:
        file.write(b"another build")
    with running_plane(threads=1) as plane:
        async with http_backend() as up:
            plane.serve(route(backend(up.port)))
            before = plane.hello()
            monkeypatch.setenv("ZLAYER_DATAPLANE", str(other))
            limits = ProxyLimits(threads=2, max_connections=500, max_memory_mib=200, tls_records="libssl")
            assert await _one_turn(plane, limits) == ["dataplane-upgraded"]
            after = plane.hello()
            assert (after.supervisor_pid, after.supervisor_generation) == (before.supervisor_pid, 1)
            assert (after.threads, after.max_connections, after.max_memory_mib) == (2, 500, 200)
            assert not after.has_own_records
            assert after.worker_pid != before.worker_pid
            assert not handover.is_other_executable(after.worker_pid, other)
            assert await handover.upgrade_reason(after, other, limits) == ""
            assert (await get(plane.port)).status == 200


def test_a_new_supervisor_knows_the_properties_of_the_running_worker() -> None:
    with running_plane(extra=("--tls-records", "libssl")) as plane:
        plane.serve(route())  # the worker has finished its start when it has answered
        before = plane.hello()
        assert (before.has_own_records, plane.upgrade_supervisor().has_own_records) == (False, False)
        # After a downgrade, an earlier release would fail on an option that it does not know.
        assert b"--tls-records" not in Path(f"/proc/{before.supervisor_pid}/cmdline").read_bytes()
        plane.kill_supervisor()
        after = plane.start_supervisor()
        assert (after.worker_pid, after.is_confined) == (before.worker_pid, before.is_confined)
        assert not after.has_own_records
