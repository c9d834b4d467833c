"""One allocation with an in-memory runtime: effects of a kill, a full disk or other programs."""

import asyncio
import contextlib
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any

import msgspec
import pytest
from rig.node.agent_rig import FakeEvents, FakeImages, FakeNetwork
from rig.waiting import DEADLINE_S, until

from zlayer.base.clock import SteadyClock
from zlayer.base.files import write_atomically
from zlayer.base.mounts import ANSWER_S
from zlayer.base.paths import Paths
from zlayer.config import Config, ImageLimits
from zlayer.errors import NodeStateError, PullSecretError, RuntimeFailedError, TimedOutError
from zlayer.model.allocation import Allocation, AllocationStatus, Assignment
from zlayer.model.deployment import (
    CommandCheck,
    Health,
    ImageSpec,
    Init,
    InitStep,
    Resources,
    RunCommand,
    Service,
    Stop,
    Volume,
)
from zlayer.model.edge.traffic import RecentLatency
from zlayer.model.editions import KNOWN
from zlayer.model.ids import AllocationId, NodeId, container_id
from zlayer.model.image import LayerProgress
from zlayer.model.network import Policy
from zlayer.model.storage.disks import DiskRecord
from zlayer.node.agent.container import container_spec
from zlayer.node.agent.replica import state as state_module
from zlayer.node.agent.replica.init_core import InitProgress
from zlayer.node.agent.replica.replica import Replica
from zlayer.node.agent.replica.replica_record import CUT_OFF
from zlayer.node.agent.replica.state import ReplicaState, StateFolder
from zlayer.node.agent.services import NodeServices
from zlayer.node.agent.volumes.disk_notes import forget_disk, note_disk
from zlayer.node.images import Credential, PullProgress
from zlayer.node.runtime import ContainerSpec, ExecResult, Exit, MockRuntime, Phase, ResourceLimits, Usage

ID = AllocationId("0123456789ab")


class KilledError(BaseException):
    """Stands for SIGKILL: no code may catch it."""


class Points:
    """Counts the moments between two effects on machine or disk; the one numbered `fatal` kills."""

    def __init__(self, fatal: int = -1) -> None:
        self.fatal = fatal
        self.passed = 0

    def hit(self) -> None:
        self.passed += 1
        if self.passed - 1 == self.fatal:
            raise KilledError

    def around(self, call: Callable[..., Awaitable[Any]]) -> Callable[..., Awaitable[Any]]:
        async def wrapped(*args: Any, **named: Any) -> Any:
            self.hit()
            result = await call(*args, **named)
            self.hit()
            return result

        return wrapped


class Machine:
    """What survives a kill (disk, runtime, network), and the agent process, which `boot` starts again."""

    def __init__(self, folder: Path) -> None:
        self.clock = SteadyClock()
        self.folder = folder
        self.config = Config()
        self.runtime = MockRuntime(self.clock)
        self.network = FakeNetwork()
        self.images = FakeImages()
        self.events = FakeEvents()
        self.health = ExecResult(0, b"", b"")
        self.runtime.on_exec = lambda _id, _argv: self.health
        self.allocation = Allocation(
            id=ID, deployment="shop", service="web", replica=1, revision=1, workload="w", node=NodeId("n")
        )
        self.service = Service(
            name="web",
            image=ImageSpec(name="web:1"),
            health=Health(check=CommandCheck(argv=("true",)), interval_s=0.02, retries=2),
            stop=Stop(grace_s=0.0),
        )
        self.hosts: tuple[tuple[str, str], ...] = ()
        self.is_fenced = self.awaits_orders = False
        self.decisions = 0  # how often the replica has decided on its next step
        self.idle = asyncio.Event()  # set while the replica has no open request
        self.idle.set()
        self.statuses: list[AllocationStatus] = []
        self.replica: Replica | None = None

    @property
    def assignment(self) -> Assignment:
        service = msgspec.structs.replace(
            self.service, command=msgspec.structs.replace(self.service.command, args=("run",))
        )
        return Assignment(allocation=self.allocation, service=service, hosts=self.hosts)

    @property
    def status(self) -> AllocationStatus:
        return self.statuses[-1]

    def want(self, **fields: object) -> None:
        """Change the desired state."""
        self.allocation = msgspec.structs.replace(self.allocation, **fields)
        assert self.replica is not None
        self.replica.set_assignment(self.assignment)

    async def boot(self, points: Points | None = None) -> Replica:
        """Start a new process: reads the disk, adopts running containers, receives the orders."""
        points = points or Points()
        states = StateFolder(self.folder / "allocations", self.folder / "logs")
        loaded = states.load()
        services = NodeServices(
            edition=lambda: KNOWN.newest,
            node=NodeId("n"),
            node_name="n",
            config=self.config,
            paths=Paths(self.folder, self.folder, self.folder),
            clock=self.clock,
            runtime=_watched(self.runtime, points, "create", "start", "delete", "stop"),
            images=self.images,  # type: ignore[arg-type]
            network=_watched(self.network, points, "reserve", "attach", "detach"),
            states=_watched(states, points, "save", "forget"),
            events=self.events,  # type: ignore[arg-type]
            workload_env=dict,
            secrets=FakeSecrets(),  # type: ignore[arg-type]
            dns=self.network,  # type: ignore[arg-type]
            routing=FakeRouting(self.idle),
            replicas=FakeReplicas(self),
        )
        self.replica = Replica(loaded.get(ID, ReplicaState(assignment=self.assignment)), services, self.statuses.append)
        if ID in loaded:
            name = container_id(ID, loaded[ID].attempt)
            found = {state.id: state for state in await self.runtime.list()}
            self.replica.adopt(found.get(name), self.network.held.get(name))
        self.replica.set_assignment(self.assignment)
        self.statuses.append(self.replica.status())
        return self.replica


class FakeSecrets:
    """The value of each secret is `value of NAME`."""

    async def open(self, service: Service) -> dict[str, bytes]:
        return {name: f"value of {name}".encode() for name in service.secrets}

    async def pull_credential(self, name: str, image: str) -> Credential:
        raise PullSecretError(f"no {name} for {image}")


class FakeRouting:
    """No isolation rules; a replica answers slowly, and is idle while the event is set."""

    def __init__(self, idle: asyncio.Event) -> None:
        self._idle = idle

    def policy_for_new_container(self) -> Policy:
        return Policy()

    def is_served(self, address: str, port: int) -> bool:
        return True

    def recent_latency(self, allocation: AllocationId) -> RecentLatency:
        return RecentLatency(mean_s=60.0, age_s=0.0)

    async def wait_until_idle(self, allocation: AllocationId) -> None:
        assert allocation == ID
        await self._idle.wait()


class FakeReplicas:
    """There is no other replica; the test opens and closes the fence."""

    def __init__(self, machine: Machine) -> None:
        self._machine = machine

    def is_fenced(self, service: Service, allocation: str) -> bool:
        self._machine.decisions += 1
        return self._machine.is_fenced

    def awaits_orders(self, service: Service) -> bool:
        return self._machine.awaits_orders

    def awaits_stray(self, allocation) -> bool:
        return False

    def ended_before(self, allocation: Allocation) -> tuple[AllocationId, ...]:
        return ()

    def find_successor(self, allocation: Allocation) -> None:
        return None

    def find_former(self, allocation: Allocation) -> None:
        return None

    def running_beside(self, allocation: Allocation) -> tuple[()]:
        return ()

    def other_services(self, allocation: Allocation) -> tuple[()]:
        return ()

    def network_of(self, allocation: Allocation, service: str) -> None:
        return None

    def gpus_in_use(self, allocation: Allocation) -> frozenset[str]:
        return frozenset()

    def note_detached(self, container: str) -> None:
        pass


def _watched(target: Any, points: Points, *names: str) -> Any:
    class Watched:
        def __getattr__(self, name: str) -> Any:
            found = getattr(target, name)
            return points.around(found) if name in names else found

    return Watched()


@contextlib.asynccontextmanager
async def running(machine: Machine, points: Points | None = None) -> AsyncIterator[asyncio.Task[None]]:
    replica = await machine.boot(points)
    task = asyncio.create_task(replica.run())
    try:
        yield task
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


@pytest.fixture
def machine(tmp_path: Path) -> Machine:
    return Machine(tmp_path)


async def decided(machine: Machine) -> None:
    """Let the replica decide on as many steps as a complete start needs, and more. Each step ends before the next
    decision."""
    assert machine.replica is not None
    for _ in range(20):
        before = machine.decisions
        machine.replica.recheck()
        await until(lambda: machine.decisions > before)  # noqa: B023


async def healthy(machine: Machine) -> None:
    await until(lambda: machine.status.is_ready and machine.status.attempt == machine.allocation.attempt)


async def test_a_healthy_replica_leaves_events(machine: Machine) -> None:
    async with running(machine):
        await healthy(machine)
    assert machine.events.kinds == ["started", "healthy"]


async def test_a_replica_that_waits_for_a_disk_starts_as_soon_as_it_is_mounted(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("zlayer.node.agent.replica.replica.DISK_CHECK_S", 0.01)
    machine.service = msgspec.structs.replace(machine.service, volumes=(Volume(name="data", target="/data"),))
    paths = Paths(machine.folder, machine.folder, machine.folder)
    folder = paths.volumes / "shop/data"
    note_disk(DiskRecord(folder=str(folder), place=str(machine.folder)), paths.disks)  # no disk is mounted there
    async with running(machine):
        await until(lambda: machine.status.phase == "stopped")
        assert machine.status.exit is not None
        assert machine.status.exit.reason.startswith(f"waiting for the disk of {folder}")
        machine.want(attempt=2, start_at=machine.clock.now() + 50.0)  # as ordered after several failures
        await asyncio.sleep(0.05)
        assert machine.status.phase == "stopped"
        forget_disk(folder, paths.disks)
        await healthy(machine)


async def test_a_dead_file_server_is_checked_less_often(machine: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each check blocks one of the threads that all replicas share until it times out."""
    asked: list[Assignment] = []

    async def ask_in_vain(wanted: Assignment, _: Paths) -> bool:
        asked.append(wanted)
        return False

    monkeypatch.setattr("zlayer.node.agent.replica.replica.DISK_CHECK_S", 0.01)
    monkeypatch.setattr("zlayer.node.agent.replica.replica.has_disks", ask_in_vain)
    machine.clock = SteadyClock(boot=lambda: time.monotonic() + ANSWER_S * len(asked))
    machine.service = msgspec.structs.replace(machine.service, volumes=(Volume(name="data", target="/data"),))
    paths = Paths(machine.folder, machine.folder, machine.folder)
    note_disk(DiskRecord(folder=str(paths.volumes / "shop/data"), place=str(machine.folder)), paths.disks)
    async with running(machine):
        await until(lambda: machine.status.phase == "stopped")
        machine.want(attempt=2, start_at=machine.clock.now() + 50.0)
        await until(lambda: asked)
        await asyncio.sleep(0.1)
        assert len(asked) == 1


async def test_a_start_that_is_killed_at_any_point_ends_with_one_running_container(tmp_path: Path) -> None:
    fatal, was_hit = 0, True
    while was_hit:
        machine, points = Machine(tmp_path / str(fatal)), Points(fatal)
        (tmp_path / str(fatal)).mkdir()
        async with running(machine, points) as task:
            await until(lambda task=task, machine=machine: task.done() or machine.status.is_ready)
            was_hit = task.done()
        machine.statuses.clear()
        async with running(machine):
            await healthy(machine)
        containers = await machine.runtime.list()
        assert [state.phase for state in containers] == [Phase.RUNNING], f"killed at point {fatal}"
        assert list(machine.network.held) == [containers[0].id]
        fatal += 1
    assert fatal > 10


async def test_a_stop_that_is_killed_at_any_point_leaves_nothing_behind(tmp_path: Path) -> None:
    fatal, was_hit = 0, True
    while was_hit:
        machine = Machine(tmp_path / str(fatal))
        (tmp_path / str(fatal)).mkdir()
        async with running(machine):
            await healthy(machine)
        points = Points(fatal)
        machine.allocation = msgspec.structs.replace(machine.allocation, desired="stopped")
        async with running(machine, points) as task:
            await until(lambda task=task, machine=machine: task.done() or not machine.network.held)
            was_hit = task.done()
        async with running(machine):
            await until(lambda machine=machine: machine.status.phase == "stopped" and not machine.network.held)
            await until(lambda machine=machine: not machine.runtime._containers)
        fatal += 1
    assert fatal > 4


class CountedRuntime(MockRuntime):
    """Counts how often a container was started."""

    started = 0

    async def start(self, container_id: str) -> int:
        pid = await super().start(container_id)
        self.started += 1
        return pid


class Disk:
    """The disk: after a power cut, state files have their last synced content."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.kept: dict[Path, bytes] = {}
        self.written: set[Path] = set()
        monkeypatch.setattr(state_module, "write_atomically", self._write)

    def _write(self, path: Path, data: bytes, *, is_durable: bool = True, **more: Any) -> None:
        write_atomically(path, data, is_durable=False, **more)
        self.written.add(path)
        if is_durable:
            self.kept[path] = data

    def lose_power(self) -> None:
        for path in self.written:
            if path in self.kept:
                path.write_bytes(self.kept[path])
            else:
                path.unlink(missing_ok=True)


def machine_of_a_run(folder: Path) -> Machine:
    folder.mkdir()
    machine = Machine(folder)
    machine.runtime = CountedRuntime(machine.clock)
    machine.allocation = msgspec.structs.replace(machine.allocation, run="1")
    machine.service = msgspec.structs.replace(machine.service, rtype="job", health=Health())
    return machine


async def killed_at_each_point(tmp_path: Path, then: Callable[[Machine], None]) -> list[tuple[int, int, str]]:
    """Start a run once per kill point, call `then`, and let the next process continue.

    Return for each point how often the run was started before, how often in total, and its state afterwards.
    """
    fatal, was_hit, found = 0, True, []
    while was_hit:
        machine, points = machine_of_a_run(tmp_path / str(fatal)), Points(fatal)
        async with running(machine, points) as task:
            await until(lambda task=task, machine=machine: task.done() or machine.status.phase == "running")
            was_hit = task.done()
        assert isinstance(machine.runtime, CountedRuntime)
        before = machine.runtime.started
        then(machine)
        machine.statuses.clear()
        async with running(machine):
            await until(lambda machine=machine: machine.status.phase in ("running", "stopped"))
            ended = machine.status.exit
        found.append((before, machine.runtime.started, ended.cause if ended is not None else "runs"))
        fatal += 1
    return found


async def test_a_run_starts_once_if_killed_at_any_point_of_its_start(tmp_path: Path) -> None:
    found = await killed_at_each_point(tmp_path, lambda _: None)
    assert set(found) == {(0, 1, "runs"), (1, 1, "runs")}


async def test_a_run_never_starts_twice_after_a_power_cut_at_any_point(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    disk = Disk(monkeypatch)

    def cut(machine: Machine) -> None:
        machine.runtime._containers.clear()
        machine.network.held.clear()
        disk.lose_power()

    found = await killed_at_each_point(tmp_path, cut)
    # A run whose start was not written down starts. Otherwise it counts as ended, even if it never ran: its owner
    # decides whether to run it again.
    assert set(found) == {(0, 1, "runs"), (0, 0, "shut-down"), (1, 1, "shut-down")}


async def test_a_start_finished_by_a_left_over_program_counts(tmp_path: Path) -> None:
    """The program that starts a container may outlive its killed parent, and finish after the next process has
    checked."""
    for fatal in range(100):  # until the kill point right after the start was written down
        machine = machine_of_a_run(tmp_path / str(fatal))
        async with running(machine, Points(fatal)) as task:
            await until(task.done)
        states = StateFolder(machine.folder / "allocations", machine.folder / "logs").load()
        if ID in states and states[ID].begun:
            break
    replica = await machine.boot()
    await machine.runtime.start(replica.container)
    machine.runtime.end(replica.container, 0)
    task = asyncio.create_task(replica.run())
    await until(lambda: machine.status.phase == "stopped")
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)
    assert isinstance(machine.runtime, CountedRuntime)
    assert machine.runtime.started == 1
    assert machine.status.exit is not None
    assert (machine.status.id, machine.status.exit.code) == (ID, 0)


async def test_a_replica_that_is_stopped_before_its_start_reports_that(machine: Machine) -> None:
    machine.allocation = msgspec.structs.replace(machine.allocation, desired="stopped")
    async with running(machine):
        await until(lambda: machine.status.phase == "stopped")
    assert machine.status.attempt == 1


async def test_a_pull_is_cancelled_when_the_replica_is_stopped(machine: Machine) -> None:
    machine.images.gate.clear()
    async with running(machine):
        await until(lambda: machine.images.is_pulling)
        machine.want(desired="stopped")
        await until(lambda: machine.status.phase == "stopped")
    assert machine.images.was_cancelled


async def test_an_attempt_whose_pull_was_cancelled_pulls_again(machine: Machine) -> None:
    """The tag may point to another image than for the previous attempt."""
    async with running(machine):
        await healthy(machine)
        assert machine.replica is not None
        machine.images.gate.clear()
        machine.images.is_pulling = False
        machine.want(attempt=2)
        await until(lambda: machine.images.is_pulling)
        machine.is_fenced = True
        machine.replica.recheck()
        await until(lambda: machine.images.was_cancelled)
        machine.images.is_pulling = machine.is_fenced = False
        machine.replica.recheck()
        await until(lambda: machine.images.is_pulling)
        machine.images.gate.set()
        await healthy(machine)


async def test_other_changes_do_not_interrupt_a_pull(machine: Machine) -> None:
    machine.images.gate.clear()
    async with running(machine):
        await until(lambda: machine.images.is_pulling)
        machine.want(failures=1)
        await asyncio.sleep(0)
        machine.images.gate.set()
        await healthy(machine)
    assert not machine.images.was_cancelled


async def test_the_status_shows_the_progress_of_a_pull_and_an_event_its_end(machine: Machine) -> None:
    machine.config = Config(images=ImageLimits(pull_report_s=0.01))
    machine.images.gate.clear()
    machine.images.progress = PullProgress(
        reference="web:1",
        layers=(LayerProgress(digest="sha256:a", size_bytes=2 << 20, done_bytes=1 << 20, state="fetching"),),
        layers_done=0,
        layers_total=1,
        bytes_done=1 << 20,
        bytes_total=2 << 20,
    )
    async with running(machine):
        await until(lambda: machine.status.message == "web:1: 0 of 1 layers, 1.0 of 2.0 MiB")
        assert machine.status.phase == "pulling"
        machine.images.gate.set()
        await healthy(machine)
    assert "pulled" in machine.events.kinds


async def test_an_image_that_is_already_stored_causes_no_pull_event(machine: Machine) -> None:
    async with running(machine):
        await healthy(machine)
    assert "pulled" not in machine.events.kinds


async def test_a_container_that_another_program_removes_is_reported_and_replaced(machine: Machine) -> None:
    async with running(machine):
        await healthy(machine)
        await machine.runtime.delete(machine.status.container)
        await until(lambda: machine.status.phase == "stopped")
        assert machine.status.exit is not None
        assert "another program removed it" in machine.status.exit.reason
        machine.want(attempt=2)
        await healthy(machine)


async def test_a_stop_succeeds_if_another_program_removes_the_container(machine: Machine) -> None:
    async with running(machine):
        await healthy(machine)
        machine.runtime._containers.clear()
        machine.want(desired="stopped")
        await until(lambda: machine.status.phase == "stopped" and not machine.network.held)


async def test_a_replica_that_lost_its_network_is_stopped_with_the_reason(machine: Machine) -> None:
    async with running(machine):
        await healthy(machine)
        machine.network.held.clear()
        assert machine.replica is not None
        machine.replica.lose_network()
        await until(lambda: machine.status.phase == "stopped" and not machine.runtime._containers)
        assert machine.status.exit is not None
        assert machine.status.exit.reason == CUT_OFF
        machine.want(attempt=2)
        await healthy(machine)


async def test_a_running_container_without_network_is_replaced_after_a_restart(machine: Machine) -> None:
    async with running(machine):
        await healthy(machine)
    machine.network.held.clear()
    async with running(machine):
        await until(lambda: machine.status.phase == "stopped")


async def test_a_full_disk_stops_neither_reports_nor_probes(machine: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    async with running(machine) as task:
        await healthy(machine)
        is_full = True

        async def refuse(self: StateFolder, state: ReplicaState) -> None:
            if is_full:
                raise NodeStateError("no space")

        monkeypatch.setattr(StateFolder, "save", refuse)
        machine.health = ExecResult(1, b"broken", b"")
        await until(lambda: machine.status.health == "unhealthy")
        machine.health = ExecResult(0, b"", b"")
        await until(lambda: machine.status.is_ready)
        assert not task.done()
        machine.want(desired="stopped")
        await until(lambda: machine.status.phase == "stopped")
        with pytest.raises(NodeStateError):
            await task  # `supervise` runs the task again
        is_full = False
        assert machine.replica is not None
        again = asyncio.create_task(machine.replica.run())
        await until(lambda: not machine.network.held)
        again.cancel()


async def test_a_failed_attempt_reports_the_reason_and_leaves_nothing_behind(machine: Machine) -> None:
    machine.network.fail = True
    async with running(machine):
        await until(lambda: machine.status.phase == "stopped")
        assert "no address is left" in machine.status.message
    assert (machine.events.kinds, list(await machine.runtime.list())) == (["failed"], [])


async def test_an_internal_error_fails_the_attempt_with_the_reason(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def broken(*_: object, **__: object) -> None:
        raise KeyError("web")

    monkeypatch.setattr(machine.runtime, "create", broken)
    async with running(machine):
        await until(lambda: machine.status.phase == "stopped")
        assert "KeyError: 'web'" in machine.status.message


async def test_a_secret_that_a_health_check_prints_is_not_reported(machine: Machine) -> None:
    machine.service = msgspec.structs.replace(machine.service, secrets={"db": 1})
    async with running(machine):
        await healthy(machine)
        machine.health = ExecResult(1, b"wrong password: value of db", b"")
        await until(lambda: machine.status.health == "unhealthy")
        assert "wrong password: …" in repr(machine.status)
        assert "value of db" not in repr(machine.statuses)


async def test_a_slow_replica_is_overloaded_only_while_its_check_times_out(machine: Machine) -> None:
    def time_out(*_: object) -> ExecResult:
        raise TimedOutError("no answer")

    async with running(machine):
        await healthy(machine)
        machine.runtime.on_exec = time_out
        await until(lambda: machine.status.is_overloaded)
        machine.runtime.on_exec = lambda _id, _argv: ExecResult(1, b"broken", b"")
        await until(lambda: not machine.status.is_overloaded)
        assert machine.status.health == "unhealthy"


async def test_new_orders_do_not_reset_the_count_of_failed_probes(machine: Machine) -> None:
    machine.service = msgspec.structs.replace(
        machine.service, health=msgspec.structs.replace(machine.service.health, interval_s=0.02, retries=5)
    )
    async with running(machine):
        await healthy(machine)
        machine.health = ExecResult(1, b"", b"")
        for number in range(200):
            if machine.status.health == "unhealthy":
                break
            machine.want(failures=number)  # each order restarts the supervision of the container
            await asyncio.sleep(0.03)
        assert machine.status.health == "unhealthy"


async def test_labels_become_annotations_that_no_runtime_interprets(machine: Machine) -> None:
    machine.service = msgspec.structs.replace(machine.service, labels={"team": "a", "run.oci.handler": "wasm"})
    async with running(machine):
        await healthy(machine)
        (container,) = machine.runtime._containers.values()
        assert container.spec.annotations == {"zlayer.label.team": "a", "zlayer.label.run.oci.handler": "wasm"}


async def test_the_short_name_of_its_service_leads_a_replica_to_itself(machine: Machine) -> None:
    name = machine.allocation.service
    machine.hosts = ((name, "10.200.240.7"), (name, "fd::7"), (f"{name}.service", "10.200.240.7"))
    async with running(machine):
        await healthy(machine)
        lines = (machine.folder / "allocations" / f"{ID}.names" / "hosts").read_text().splitlines()
    assert lines[2:] == [f"10.0.0.9\t{name}-1 {name}", f"10.200.240.7\t{name}.service"]


async def test_the_hosts_file_of_a_running_container_is_updated(machine: Machine) -> None:
    async with running(machine):
        await healthy(machine)
        hosts = machine.folder / "allocations" / f"{ID}.names" / "hosts"
        inode = hosts.stat().st_ino
        machine.hosts = (("db", "10.200.240.7"),)
        machine.want()
        await until(lambda: "10.200.240.7\tdb" in hosts.read_text())
        machine.hosts = ()
        machine.want()
        await until(lambda: "db" not in hosts.read_text())
    assert hosts.stat().st_ino == inode  # the container's mount refers to this inode


async def test_an_unlisted_allocation_leaves_no_file_and_holds_no_image(machine: Machine) -> None:
    async with running(machine) as task:
        await healthy(machine)
        assert machine.replica is not None
        assert machine.images.holders == {ID}
        machine.replica.set_assignment(None)
        await asyncio.wait_for(task, DEADLINE_S)
    assert list((machine.folder / "allocations").iterdir()) == []
    assert machine.images.holders == set()


async def test_a_stopped_replica_holds_its_image_until_its_container_is_removed(machine: Machine) -> None:
    async with running(machine):
        await healthy(machine)
        machine.allocation = msgspec.structs.replace(machine.allocation, desired="stopped")
        machine.want()
        await until(lambda: not machine.images.holders)
        assert not machine.runtime._containers


async def test_a_crash_loop_keeps_the_logs_of_the_last_attempts_only(machine: Machine) -> None:
    logs = machine.folder / "logs" / ID
    logs.mkdir(parents=True)
    async with running(machine):
        for attempt in range(1, 8):
            machine.want(attempt=attempt)
            await healthy(machine)
            for name in (f"{attempt}.log", f"{attempt}.log.1"):
                (logs / name).touch()
    kept = {path.name for path in logs.iterdir()}
    assert kept == {f"{attempt}.log{rotated}" for attempt in (5, 6, 7) for rotated in ("", ".1")}


async def test_a_restricting_limit_is_reported_once_per_attempt(machine: Machine) -> None:
    log = machine.folder / "logs" / ID / "1.log"
    log.parent.mkdir(parents=True)
    log.with_name("1.log.000001").touch()
    usage = Usage(cpu_ns=0, memory_bytes=0, memory_limit_bytes=None, pids=64, forks_refused=3)
    async with running(machine):
        await healthy(machine)
        assert machine.replica is not None
        machine.replica.note_usage(msgspec.structs.replace(usage, forks_refused=0))
        assert "limit" not in machine.events.kinds  # the only log file is still the first one
        log.with_name("1.log.000001").rename(log.with_name("1.log.000002"))
        for _ in range(3):
            machine.replica.note_usage(usage)
        told = [one.message for one in machine.events.told if one.kind == "limit"]
        assert [text.split(":")[0] for text in told] == ["3 forks were refused", "the oldest log lines were removed"]
        machine.want(attempt=2)
        await healthy(machine)
        machine.replica.note_usage(usage)
    assert machine.events.kinds.count("limit") == 3


async def is_paused(machine: Machine) -> bool:
    (state,) = await machine.runtime.list()
    return state.is_paused


async def test_a_replica_is_frozen_after_its_last_request_and_stays_healthy(machine: Machine) -> None:
    async with running(machine):
        await healthy(machine)
        machine.idle.clear()
        machine.want(desired="frozen")
        machine.health = ExecResult(1, b"", b"")  # a probe would fail now
        await asyncio.sleep(0.05)  # two probe intervals
        assert not await is_paused(machine)
        machine.idle.set()
        await until(lambda: machine.status.frozen)
        assert await is_paused(machine)
        assert (machine.status.health, machine.status.is_ready) == ("healthy", False)
        machine.health = ExecResult(0, b"", b"")
        machine.want(desired="running")
        await healthy(machine)
        assert not await is_paused(machine)
    assert machine.events.kinds == ["started", "healthy", "frozen", "thawed"]


async def test_open_requests_delay_freezing_only_for_the_drain_time(machine: Machine) -> None:
    machine.service = msgspec.structs.replace(machine.service, stop=Stop(grace_s=0.0, drain_s=0.02))
    async with running(machine):
        await healthy(machine)
        machine.idle.clear()
        machine.want(desired="frozen")
        await until(lambda: machine.status.frozen)


async def test_the_next_process_knows_a_frozen_replica_and_can_stop_it(machine: Machine) -> None:
    async with running(machine):
        await healthy(machine)
        machine.want(desired="frozen")
        await until(lambda: machine.status.frozen)
    async with running(machine):
        assert machine.status.frozen
        machine.want(desired="stopped")
        await until(lambda: machine.status.phase == "stopped")
        assert not machine.status.frozen


async def test_a_replica_is_held_at_once_while_its_data_is_copied_and_stays_ready(machine: Machine) -> None:
    async with running(machine):
        await healthy(machine)
        machine.idle.clear()  # requests are open
        assert machine.replica is not None
        async with machine.replica.held(), machine.replica.held():
            assert await is_paused(machine)
            assert machine.status.is_ready
            command = asyncio.create_task(machine.replica.wake_and_wait())  # before a command runs in the container
            machine.health = ExecResult(1, b"", b"")
            await asyncio.sleep(0.05)  # two probe intervals
            machine.health = ExecResult(0, b"", b"")
            assert not command.done()
        await command
        await until(lambda: machine.events.kinds[-1] == "released")
        assert not await is_paused(machine)
    assert machine.events.kinds == ["started", "healthy", "held", "released"]


async def test_a_container_that_a_killed_process_held_is_resumed(machine: Machine) -> None:
    async with running(machine):
        await healthy(machine)
        (state,) = await machine.runtime.list()
        await machine.runtime.pause(state.id)
    async with running(machine):
        await until(lambda: "thawed" in machine.events.kinds)
        assert not await is_paused(machine)


async def test_new_limits_apply_without_a_restart(machine: Machine) -> None:
    async with running(machine):
        await healthy(machine)
        machine.service = msgspec.structs.replace(machine.service, resources=Resources(memory_bytes=64, pids=7))
        machine.want()
        await until(lambda: "limits" in machine.events.kinds)
        (state,) = await machine.runtime.list()
        assert (await machine.runtime.usage(state.id)).memory_limit_bytes == 64
        assert machine.status.attempt == 1


async def test_limits_that_change_during_the_creation_apply_once_the_container_runs(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    create = machine.runtime.create

    async def create_with_the_former(spec: ContainerSpec) -> None:
        await create(spec)
        machine.service = msgspec.structs.replace(machine.service, resources=Resources(memory_bytes=64))
        machine.want()

    monkeypatch.setattr(machine.runtime, "create", create_with_the_former)
    async with running(machine):
        await healthy(machine)
        await until(lambda: "limits" in machine.events.kinds)
        (state,) = await machine.runtime.list()
        assert (await machine.runtime.usage(state.id)).memory_limit_bytes == 64


async def test_a_lower_memory_limit_waits_until_enough_memory_is_free(machine: Machine) -> None:
    async with running(machine) as _:
        await healthy(machine)
        (state,) = await machine.runtime.list()
        machine.runtime.use_memory(state.id, 100)
        machine.service = msgspec.structs.replace(machine.service, resources=Resources(memory_bytes=64, pids=7))
        machine.want()
        await until(lambda: "limit" in machine.events.kinds)
        assert (await machine.runtime.usage(state.id)).memory_limit_bytes is None
        machine.runtime.use_memory(state.id, 50)
        assert machine.replica is not None
        machine.replica.note_usage(await machine.runtime.usage(state.id))
        await until(lambda: "limits" in machine.events.kinds)
        assert (await machine.runtime.usage(state.id)).memory_limit_bytes == 64


async def test_an_exit_while_no_process_watched_survives_further_restarts(machine: Machine) -> None:
    async with running(machine):
        await healthy(machine)
    machine.runtime.end(machine.status.container, 3)
    for _ in range(2):
        async with running(machine):
            await until(lambda: machine.status.phase == "stopped" and not machine.network.held)
            await asyncio.sleep(0.02)
    assert machine.status.exit is not None
    assert machine.status.exit.code == 3
    assert machine.events.kinds.count("exited") == 1


async def test_an_exited_container_is_not_probed_while_its_exit_is_written(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    save = StateFolder.save

    async def slow(self: StateFolder, state: ReplicaState) -> None:
        if state.phase == "stopped":
            await asyncio.sleep(0.1)  # a slow disk
        await save(self, state)

    monkeypatch.setattr(StateFolder, "save", slow)
    async with running(machine):
        await healthy(machine)
        machine.runtime.end(machine.status.container, 3, reason="ended by itself")
        await until(lambda: not machine.runtime._containers)
        await asyncio.sleep(0.01)
    assert machine.events.kinds == ["started", "healthy", "exited"]
    assert (machine.status.health, machine.status.message) == ("unknown", "ended by itself")


async def test_an_exit_is_reported_even_if_the_cleanup_fails(machine: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    async def refuse(name: str) -> None:
        raise OSError(5, f"no access to {name}")

    async with running(machine) as task:
        await healthy(machine)
        monkeypatch.setattr(machine.network, "detach", refuse)
        machine.want(desired="stopped")
        with pytest.raises(OSError, match="no access"):
            await task
    assert machine.status.phase == "stopped"


async def test_a_host_folder_that_does_not_answer_does_not_block_the_event_loop(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Any access to a folder on a dead file server blocks in the kernel."""
    is_back, threads = threading.Event(), []

    def check_policy(*_: object, **__: object) -> None:
        threads.append(threading.current_thread())
        if threading.main_thread() not in threads:
            is_back.wait(DEADLINE_S)

    monkeypatch.setattr(container_spec, "check_policy", check_policy)
    async with running(machine):
        await until(lambda: threads)
        is_back.set()
        await healthy(machine)
    assert threading.main_thread() not in threads


async def test_a_shutdown_stops_a_replica_until_the_next_boot(machine: Machine) -> None:
    async with running(machine):
        await healthy(machine)
        assert machine.replica is not None
        async with asyncio.timeout(DEADLINE_S):
            await machine.replica.shut_down()
        assert machine.status.exit is not None
        assert (machine.status.exit.cause, machine.status.message) == ("shut-down", "the machine shut down")
        machine.want(attempt=2)  # the servers order a restart while the agent still runs
        await asyncio.sleep(0.02)
        assert machine.status.phase == "stopped"
        assert not await machine.runtime.list()
    async with running(machine):
        await healthy(machine)


async def test_a_container_lost_in_a_reboot_has_no_exit_code(machine: Machine) -> None:
    async with running(machine):
        await healthy(machine)
    found = await machine.runtime.list()
    remains = msgspec.structs.replace(
        found[0],
        phase=Phase.STOPPED,
        labels={},
        exit=Exit(255, "lost: only leftovers were found", 1.0),
    )
    replica = await machine.boot()
    replica.adopt(remains, None)
    ended = replica.status().exit
    assert ended is not None
    assert (ended.code, ended.cause) == (None, "shut-down")
    assert "the node was restarted" in ended.reason


async def test_limits_that_cannot_be_set_do_not_stop_probes(machine: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    async def refuse(container: str, limits: object) -> None:
        raise RuntimeFailedError("cannot write to a control group", why="Invalid argument")

    monkeypatch.setattr(machine.runtime, "update", refuse)
    async with running(machine) as task:
        await healthy(machine)
        machine.service = msgspec.structs.replace(machine.service, resources=Resources(cpu_millicores=64_000))
        machine.want()
        machine.health = ExecResult(1, b"broken", b"")
        await until(lambda: machine.status.health == "unhealthy" or task.done())
        assert not task.done()
        machine.want(failures=1)  # retried, but reported only once
        await asyncio.sleep(0.02)
    assert machine.events.kinds.count("limit") == 1


async def test_limits_that_are_reverted_while_being_set_do_not_stay(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    update, asked = machine.runtime.update, []

    async def slow(container: str, limits: ResourceLimits) -> None:
        await update(container, limits)
        asked.append(limits.pids)
        await asyncio.sleep(0.05)

    before = machine.service
    async with running(machine):
        await healthy(machine)
        monkeypatch.setattr(machine.runtime, "update", slow)
        machine.service = msgspec.structs.replace(before, resources=Resources(pids=7))
        machine.want()
        await until(lambda: asked)
        machine.service = before
        machine.want()
        await until(lambda: len(asked) == 2)
    assert asked == [7, before.resources.pids]


async def test_an_older_state_never_overwrites_a_newer_one(tmp_path: Path, machine: Machine) -> None:
    """The older write was cancelled while its thread was still writing."""
    states = StateFolder(tmp_path, tmp_path / "logs")
    old, new = (ReplicaState(assignment=machine.assignment, attempt=number) for number in (1, 2))
    write, begun = state_module.write_atomically, threading.Event()

    def slow(path: Path, data: bytes, *, is_durable: bool) -> None:
        if not begun.is_set():
            begun.set()
            time.sleep(0.05)
        write(path, data, is_durable=is_durable)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(state_module, "write_atomically", slow)
        first = asyncio.create_task(states.save(old))
        await asyncio.to_thread(begun.wait)
        first.cancel()
        await asyncio.gather(first, return_exceptions=True)
        await states.save(new)
        await asyncio.sleep(0.1)
    assert states.load()[ID].attempt == 2


async def test_a_cancelled_creation_finishes_its_cleanup(machine: Machine) -> None:
    begun: list[str] = []
    cleaned: list[str] = []

    async def create(spec: ContainerSpec) -> None:
        begun.append(spec.id)
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0.01)
            cleaned.append(spec.id)

    async def attach(name: str, policy: object) -> None:
        await asyncio.Event().wait()

    machine.runtime.create, machine.network.attach = create, attach  # type: ignore[method-assign,assignment]
    async with running(machine):
        await until(lambda: begun)
    assert cleaned == begun


class SlowCheck:
    """A health check that runs until the test ends it; counts started and interrupted checks."""

    def __init__(self) -> None:
        self.begun, self.cut = 0, 0
        self.may_end = asyncio.Event()

    async def exec(self, container: str, argv: tuple[str, ...], *, timeout_s: float) -> ExecResult:
        self.begun += 1
        try:
            await self.may_end.wait()
        except asyncio.CancelledError:
            self.cut += 1
            raise
        return ExecResult(0, b"", b"")


async def test_only_an_exit_or_another_check_interrupts_a_running_check(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """PostgreSQL treats a killed child as a crashed session, and ends all other sessions."""
    check = SlowCheck()
    monkeypatch.setattr(machine.runtime, "exec", check.exec)
    async with running(machine):
        await until(lambda: check.begun == 1)
        machine.hosts = (("cache", "10.9.9.9"),)  # as after adding a service to the deployment
        machine.want()
        machine.service = msgspec.structs.replace(
            machine.service,
            resources=Resources(pids=7),
            health=msgspec.structs.replace(machine.service.health, interval_s=0.03),
        )
        machine.want()
        await until(lambda: "limits" in machine.events.kinds)  # new limits do not wait for the check
        machine.want(desired="frozen")  # the container is paused once the check has finished
        await asyncio.sleep(0.02)
        assert (check.begun, check.cut) == (1, 0)
        check.may_end.set()
        await until(lambda: machine.status.frozen)
        check.may_end.clear()
        machine.want(desired="running")
        await until(lambda: check.begun > 1)
        before = check.begun
        machine.service = msgspec.structs.replace(machine.service, health=Health(check=CommandCheck(argv=("other",))))
        machine.want()
        await until(lambda: check.begun > before)
        assert check.cut == 1
        machine.want(desired="stopped")
        await until(lambda: machine.status.phase == "stopped")
        assert check.cut == 2


class MigratingRuntime(MockRuntime):
    """A runtime whose program `migrate` exits soon; counts how often it ran."""

    migrated = 0

    async def start(self, container_id: str) -> int:
        pid = await super().start(container_id)
        if self._containers[container_id].spec.argv == ("migrate",):
            self.migrated += 1
            asyncio.get_running_loop().call_later(0.01, self._end_migration, container_id)
        return pid

    def _end_migration(self, container_id: str) -> None:
        if container_id in self._containers:
            self.end(container_id, 0)


def migrating(folder: Path, timeout_s: float = 300.0) -> Machine:
    folder.mkdir()
    machine = Machine(folder)
    machine.runtime = MigratingRuntime(machine.clock)
    step = InitStep(id="migrate", action=RunCommand(argv=("migrate",)), timeout_s=timeout_s)
    machine.service = msgspec.structs.replace(machine.service, init=Init(steps=(step,)))
    return machine


async def test_a_standby_reports_its_copy_and_not_the_script_that_makes_it(tmp_path: Path) -> None:
    machine = migrating(tmp_path / "machine")
    machine.service = msgspec.structs.replace(machine.service, follows="shop/db")
    async with running(machine):
        await until(lambda: "copies the database" in repr(machine.statuses))
    assert "runs: migrate" not in repr(machine.statuses)


async def test_a_secret_that_an_init_step_prints_is_not_reported(tmp_path: Path) -> None:
    class FailingRuntime(MigratingRuntime):
        def _end_migration(self, container_id: str) -> None:
            self.print_line(container_id, "wrong password: value of db")
            self.end(container_id, 1)

    machine = migrating(tmp_path / "machine")
    machine.runtime = FailingRuntime(machine.clock)
    machine.service = msgspec.structs.replace(machine.service, secrets={"db": 1})
    async with running(machine):
        await until(lambda: "wrong password" in repr(machine.status))
    assert "value of db" not in repr(machine.statuses)


async def test_an_init_step_runs_once_if_the_agent_is_killed_at_any_point(tmp_path: Path) -> None:
    fatal, was_hit = 0, True
    while was_hit:
        machine, points = migrating(tmp_path / str(fatal)), Points(fatal)
        async with running(machine, points) as task:
            await until(lambda task=task, machine=machine: task.done() or machine.status.is_ready)
            was_hit = task.done()
        machine.statuses.clear()
        async with running(machine):
            await healthy(machine)
        assert isinstance(machine.runtime, MigratingRuntime)
        assert machine.runtime.migrated == 1, f"killed at point {fatal}"
        assert machine.status.initialized_at is not None
        fatal += 1
    assert fatal > 20


async def test_after_a_reboot_init_steps_start_from_the_first_again(tmp_path: Path) -> None:
    machine = migrating(tmp_path / "it", timeout_s=1.0)
    async with running(machine):
        await healthy(machine)
        assert machine.replica is not None
        state = machine.replica.state
    begun = InitProgress(begun_at=machine.clock.now() - 3600.0)  # longer ago than the step's timeout
    stopped = msgspec.structs.replace(state, phase="creating", health="unknown", started_at=None, init=begun)
    await StateFolder(machine.folder / "allocations", machine.folder / "logs").save(stopped)
    machine.runtime, machine.network = MigratingRuntime(machine.clock), FakeNetwork()
    machine.statuses.clear()
    async with running(machine):
        await healthy(machine)
    assert machine.runtime.migrated == 1


async def test_a_closed_fence_stops_a_replica_until_it_opens(machine: Machine) -> None:
    async with running(machine):
        await healthy(machine)
        assert machine.replica is not None
        machine.is_fenced = True
        machine.replica.recheck()
        await until(lambda: machine.status.phase == "stopped" and not machine.replica.has_container)  # type: ignore[union-attr]
        ended = machine.status.exit
        assert ended is not None
        assert (ended.cause, "no server answered" in ended.reason) == ("cut-off", True)
        machine.want(attempt=2)
        await decided(machine)
        assert await machine.runtime.list() == ()
        machine.is_fenced = False
        machine.replica.recheck()
        await healthy(machine)


async def test_a_replica_with_a_standby_starts_only_after_the_first_orders(machine: Machine) -> None:
    machine.awaits_orders = True
    async with running(machine):
        await decided(machine)
        assert await machine.runtime.list() == ()
        assert machine.replica is not None
        machine.awaits_orders = False
        machine.replica.recheck()
        await healthy(machine)
        machine.awaits_orders = True  # as after a restart of the control process: the container continues
        await decided(machine)
        assert machine.status.phase == "running"
