"""What all programs on the machine use: one sample per report, one value per minute for charts."""

import asyncio
import os
from pathlib import Path

import pytest

from zlayer.base.clock import ManualClock
from zlayer.node.agent.machine_meter import MachineMeter, read_cpu_s, read_memory
from zlayer.node.agent.usage_history import MachineRecorder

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


async def test_the_history_has_one_value_for_each_minute_and_survives_a_restart(machine: Machine) -> None:
    recorder = MachineRecorder(machine.folder / "history" / "machine", machine.meter, machine.clock)
    assert recorder.read().usage == ()
    await recorder.turn()
    for pause_s in (60, 60, 180):  # the process was paused at last
        turn = asyncio.create_task(recorder.turn())
        await asyncio.sleep(0)
        machine.pass_time(pause_s)
        await turn
    restarted = MachineRecorder(machine.folder / "history" / "machine", machine.meter, machine.clock)
    await restarted.turn()
    history, usage = restarted.read(), machine.meter.read()
    assert [value and value.cpu_millicores for value in history.usage] == [None, 500, 500, None, None, 500]
    assert 60 <= machine.clock.now() - history.at < 120
    week = restarted.read(7 * 86400)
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
