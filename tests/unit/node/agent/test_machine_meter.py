"""What all programs on the machine use: one sample per report, one value per minute for charts."""

import os
from pathlib import Path

import pytest
from rig.api.api_views import observed_top

from zlayer.base.clock import ManualClock
from zlayer.base.series_file import WEEK_S, last_minute, write_minute
from zlayer.config import ProxyLimits
from zlayer.model.edge.routing import Routing
from zlayer.model.machine import MachineUsage
from zlayer.model.orders import NodeOrders
from zlayer.node.agent.machine_meter import MachineMeter, read_cpu_s, read_memory
from zlayer.node.dataplane import DataPlane, TrafficHistory
from zlayer.node.history import HistoryRecorder

TICKS_PER_S = os.sysconf("SC_CLK_TCK")
STAT = "cpu  9 9 9 9 9 9 9 9 0 0\ncpu0 {0} 0 0 500 70 0 0 0 {0} 0\ncpu7 8 8 8 8 8 8 8 8 0 0\nintr 1 2 3\n"
MEMINFO = "MemTotal:  1000 kB\nMemFree: 100 kB\nMemAvailable: 400 kB\nHugePages_Total: 0\n"


class Machine:
    """A machine with one core, of which half is used."""

    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(os, "sched_getaffinity", lambda _: {0})
        self.folder, self.clock = folder, ManualClock()
        (folder / "meminfo").write_text(MEMINFO)
        self.meter = MachineMeter(folder, self.clock, proc=folder)
        self.pass_time(0)

    def pass_time(self, seconds_s: float) -> None:
        self.clock.advance(seconds_s)
        (self.folder / "stat").write_text(STAT.format(round(self.clock.now() * TICKS_PER_S / 2)))


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    return Machine(tmp_path, monkeypatch)


def test_cpu_time_is_an_average_since_the_last_sample(machine: Machine) -> None:
    first = machine.meter.read()
    assert first is not None
    assert (first.cpu_millicores, first.memory_bytes) == (None, 600 * 1024)
    assert 0 < first.disk_bytes <= first.disk_total_bytes
    machine.pass_time(1)
    assert machine.meter.read() is first  # reports in quick succession share a sample
    machine.pass_time(2)
    second = machine.meter.read()
    assert second is not None
    assert second.cpu_millicores == 500


def recorder_of(machine: Machine) -> HistoryRecorder:
    plane = DataPlane(machine.folder, ProxyLimits(), machine.clock)
    return HistoryRecorder(machine.folder / "history", plane, machine.clock, tuple, machine.meter.read_average)


async def test_the_week_of_an_earlier_release_gives_the_same_answers(machine: Machine) -> None:
    machine.pass_time(-machine.clock.now() % 300)
    earlier = TrafficHistory(machine.folder / "history" / "services", machine.clock)
    for minute in range(131):
        top = observed_top(machine.clock.now(), 60 * minute**2, 6 * minute)
        earlier.add(last_minute(machine.clock), top, {"shop/web": 1000 + minute})
        write_minute(machine.folder / "history" / "machine", last_minute(machine.clock), (700, 5, 6, 1, 2), [max] * 5)
        machine.pass_time(60)
    recorder = recorder_of(machine)
    routing = Routing(revision=1, listeners=())
    recorder.note_orders(
        NodeOrders(revision=1, assignments=(), routing=routing, services=(), declared=(("shop", "web"),))
    )
    await recorder.sample()
    for name, since_s in (("Shop/web", 3600), ("shop/web", WEEK_S), ("", WEEK_S), ("shop/none", 60), ("@", 3600)):
        assert recorder.read_traffic(name, since_s) == earlier.read(name, since_s)
    imported = MachineUsage(cpu_millicores=700, memory_bytes=5, disk_bytes=6, disk_total_bytes=2**24 + 2)
    assert recorder.read_machine(WEEK_S).usage[:27] == (imported,) * 27
    await recorder.close()


async def test_the_history_has_one_value_for_each_minute_and_survives_a_restart(machine: Machine) -> None:
    machine.pass_time(-machine.clock.now() % 60)
    recorder = recorder_of(machine)
    assert recorder.read_machine().usage == ()
    for pause_s in (0, 60, 60, 180):  # the process was paused at last
        machine.pass_time(pause_s)
        await recorder.sample()
    await recorder.close()
    restarted = recorder_of(machine)
    await restarted.sample()
    history, usage = restarted.read_machine(), machine.meter.read()
    assert [value and value.cpu_millicores for value in history.usage] == [None, 500, 500, None, None, 500]
    assert 60 <= machine.clock.now() - history.at < 120
    week = restarted.read_machine(WEEK_S)
    await restarted.close()
    assert usage is not None
    assert week.usage[-1] is not None
    assert (week.every_s, week.usage[-1].disk_total_bytes) == (300, pytest.approx(usage.disk_total_bytes))


def test_a_machine_that_cannot_be_measured_reports_nothing(machine: Machine) -> None:
    (machine.folder / "meminfo").write_text("MemTotal: 5 kB\n")
    assert machine.meter.read() is None


def test_the_real_files_are_understood() -> None:
    used, total = read_memory(Path("/proc/meminfo").read_text())
    assert 0 < used < total
    assert read_cpu_s(Path("/proc/stat").read_text(), os.sched_getaffinity(0)) > 0
