"""A complete agent with a runtime in memory: adoption of containers, reports and retries."""

import asyncio
import contextlib
import errno
import os
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import msgspec
import pytest
from rig.node.agent_rig import IMAGE, FakeImages, FakeNetwork, FakeProxy, FakeUpstream
from rig.waiting import DEADLINE_S, until

from zlayer.base import disk_space
from zlayer.base.clock import SteadyClock
from zlayer.base.paths import Paths
from zlayer.config import Config, LoopLimits
from zlayer.errors import RuntimeFailedError
from zlayer.model.allocation import Allocation, Assignment, Desired
from zlayer.model.deployment import Command, ErrorPolicy, Health, ImageSpec, OnPanic, Service, Stop
from zlayer.model.edge.routing import Routing
from zlayer.model.ids import AllocationId, ContainerId, NodeId, container_id
from zlayer.model.image import NeededImage
from zlayer.model.node import NodeRecord
from zlayer.model.orders import NodeOrders
from zlayer.node.agent import Agent, NodeEvents, StateFolder
from zlayer.node.agent.replica import state
from zlayer.node.runtime import ContainerSpec, Exit, MockRuntime

NODE = NodeRecord(id=NodeId("n"), name="n", version="0", cpu_millicores=1000, memory_bytes=1 << 30)
SERVICE = Service(
    name="web",
    image=ImageSpec(name="web:1"),
    command=Command(args=("run",)),
    health=Health(check=None),
    stop=Stop(grace_s=0.0),
)


def orders(
    *replicas: int,
    revision: int = 1,
    attempt: int = 1,
    desired: Desired = "running",
    asleep_since: float | None = None,
    service: Service = SERVICE,
) -> NodeOrders:
    assignments = [
        Assignment(
            allocation=Allocation(
                id=AllocationId(f"{number:012x}"),
                deployment="shop",
                service="web",
                replica=number,
                revision=1,
                workload="w",
                node=NODE.id,
                attempt=attempt,
                desired=desired,
                asleep_since=asleep_since,
            ),
            service=service,
        )
        for number in replicas
    ]
    return NodeOrders(
        revision=revision,
        assignments=tuple(assignments),
        routing=Routing(revision=revision, listeners=()),
        services=(),
    )


class Node:
    """Everything that outlives the agent's process, and the successive agents."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.clock = SteadyClock()
        self.runtime = MockRuntime(self.clock)
        self.network = FakeNetwork()
        self.upstream = FakeUpstream()
        self.proxy = FakeProxy()

    @contextlib.asynccontextmanager
    async def process(self) -> AsyncIterator[Agent]:
        """Run one control process. Leaving the block kills it."""
        agent = Agent(
            node=NODE,
            upstream=self.upstream,
            runtime=self.runtime,
            images=FakeImages(),
            network=self.network,
            proxy=self.proxy,
            clock=self.clock,
            config=Config(loop=LoopLimits(pause_s=0.01, pause_cap_s=0.05)),
            paths=Paths(self.folder, self.folder, self.folder),
            workload_env=dict,
            events=NodeEvents(NODE.id, self.upstream, self.clock),
        )
        task = asyncio.create_task(agent.run())
        try:
            yield agent
            assert not task.done(), task
        finally:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)

    def ready(self, attempt: int = 1) -> set[int]:
        """Return the numbers of the ready replicas."""
        return {int(key, 16) for key, one in self.upstream.statuses.items() if one.is_ready and one.attempt == attempt}


async def test_the_next_process_adopts_and_measures_running_replicas(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.upstream.order(orders(1, 2))
    async with node.process():
        await until(lambda: node.ready() == {1, 2})
    before = {state.id for state in await node.runtime.list()}
    node.upstream.stats = None
    async with node.process():
        await until(lambda: node.upstream.stats is not None and len(node.upstream.stats.usage) == 2)
    assert {state.id for state in await node.runtime.list()} == before


async def test_an_orphan_that_cannot_be_removed_blocks_no_replica(tmp_path: Path) -> None:
    node = Node(tmp_path)
    orphan = "zl-00000000000000ff"
    await node.runtime.create(ContainerSpec(id=orphan, layers=(), argv=("x",), log_path=tmp_path / "o.log"))
    delete, tries = node.runtime.delete, 0

    async def refuse(container: str) -> None:
        nonlocal tries
        if container == orphan and (tries := tries + 1) < 4:
            raise RuntimeFailedError("it does not end")
        await delete(container)

    node.runtime.delete = refuse
    node.upstream.order(orders(1))
    async with node.process():
        await until(lambda: node.ready() == {1} and orphan not in node.runtime._containers)


async def test_failed_routing_is_applied_later_after_any_error(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.proxy.failures = [OSError(24, "too many open files")] * 10_000
    node.upstream.order(orders(1, revision=7))
    async with node.process() as agent:
        await until(lambda: "too many open files" in agent.routing_problem)
        node.proxy.failures.clear()
        await until(lambda: node.upstream.stats is not None and node.upstream.stats.routing_revision == 7)
        assert agent.routing_problem == ""


async def test_a_failed_status_report_is_sent_later_after_any_error(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.upstream.failures = [ValueError("a bug"), KeyError("another")]
    node.upstream.order(orders(1))
    async with node.process():
        await until(lambda: node.ready() == {1})


async def test_a_replica_whose_state_cannot_be_written_reports_the_reason(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object, **__: object) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    node = Node(tmp_path)
    node.upstream.order(orders(1))
    with monkeypatch.context() as full:
        full.setattr(state, "write_atomically", fail)
        async with node.process():
            await until(lambda: any("No space left" in status.message for status in node.upstream.statuses.values()))
            full.undo()
            await until(lambda: node.ready() == {1})
    [status] = node.upstream.statuses.values()
    assert "No space left" not in status.message


async def test_a_node_reports_a_full_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    node = Node(tmp_path)
    async with node.process():
        await until(lambda: node.upstream.stats is not None and not node.upstream.stats.full_disk)
        monkeypatch.setattr(disk_space, "LEAST_FREE_BYTES", 1 << 60)
        monkeypatch.setattr(disk_space, "LEAST_FREE_SHARE", 2)
        await until(lambda: node.upstream.stats is not None and "is full" in node.upstream.stats.full_disk)


async def test_a_replica_that_lost_its_network_namespace_is_replaced(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.upstream.order(orders(1, 2))
    async with node.process():
        await until(lambda: node.ready() == {1, 2})
        lost = node.upstream.statuses[AllocationId(f"{1:012x}")]
        del node.network.held[lost.container]
        node.network.notify()
        await until(lambda: node.upstream.statuses[lost.id].phase == "stopped")
        assert node.ready() == {2}
        node.upstream.order(orders(1, 2, revision=2, attempt=2))
        await until(lambda: node.ready(2) == {1, 2})
        assert len(node.network.held) == 2


async def test_a_replica_missing_from_the_orders_is_removed_with_its_files(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.upstream.order(orders(1, 2))
    async with node.process():
        await until(lambda: node.ready() == {1, 2})
        node.upstream.order(orders(2, revision=2))
        await until(lambda: len(node.runtime._containers) == 1)
        await until(lambda: len(list((tmp_path / "agent" / "allocations").glob("*.json"))) == 1)


async def test_an_image_is_in_use_until_its_last_container_is_removed(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.upstream.order(orders(1))
    async with node.process() as agent:
        assert not agent.image_use().is_known  # the containers are not listed yet, so no image may be removed
        await until(lambda: node.ready() == {1})
    stop, may_stop = node.runtime.stop, asyncio.Event()

    async def slowly(container: ContainerId, signal: str, grace_s: float) -> Exit:
        await may_stop.wait()
        return await stop(container, signal, grace_s)

    node.runtime.stop = slowly
    async with node.process() as agent:  # the process that pulled the image has exited, and its holds with it
        await until(lambda: agent.image_use().is_known)
        node.upstream.order(orders(1, revision=2, desired="stopped"))
        await until(lambda: node.upstream.statuses[AllocationId(f"{1:012x}")].phase == "stopping")
        assert agent.image_use().replicas == {IMAGE.digest: ["shop.web.1"]}
        may_stop.set()
        await until(lambda: not agent.image_use().digests)
        assert not node.runtime._containers


async def test_the_needed_images_are_unknown_until_the_first_orders(tmp_path: Path) -> None:
    node = Node(tmp_path)
    async with node.process() as agent:
        await until(lambda: agent.image_use().is_known)
        assert agent.image_use().needed is None
        needed = NeededImage(service="shop/bills", digest=IMAGE.digest)
        node.upstream.order(msgspec.structs.replace(orders(), images=(needed,)))
        await until(lambda: agent.image_use().needed == {IMAGE.digest: "shop/bills"})


async def test_replicas_stop_when_the_machine_shuts_down_and_start_again_after_it(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.upstream.order(orders(1, 2))
    async with node.process() as agent:
        await until(lambda: node.ready() == {1, 2})
        async with asyncio.timeout(DEADLINE_S):
            await agent.shut_down()
        assert not await node.runtime.list()
        node.upstream.order(orders(1, 2, 3, revision=2, attempt=2))  # the servers replace the stopped replicas
        await asyncio.sleep(0.05)
        assert not await node.runtime.list()
        await until(lambda: all(status.phase == "stopped" for status in node.upstream.statuses.values()))
        causes = {status.exit.cause for status in node.upstream.statuses.values() if status.exit is not None}
        assert causes == {"shut-down"}
    async with node.process():
        await until(lambda: node.ready(attempt=2) == {1, 2, 3})


async def test_a_sleeping_replica_stays_ready_and_wakes_on_request(tmp_path: Path) -> None:
    node, key = Node(tmp_path), AllocationId(f"{1:012x}")

    def seen() -> tuple[bool, bool, float | None]:
        status = node.upstream.statuses[key]
        return status.asleep, status.is_ready, status.roused_from

    node.upstream.order(orders(1))
    async with node.process() as agent:
        await until(lambda: node.ready() == {1})
        node.upstream.order(orders(1, revision=2, asleep_since=5.0))
        await until(lambda: seen() == (True, True, None))
        assert [container.is_paused for container in await node.runtime.list()] == [True]
        agent.wake_replica(key)
        await until(lambda: seen() == (False, True, 5.0))
        assert [container.is_paused for container in await node.runtime.list()] == [False]
        # orders for other replicas change, and this one stays awake
        node.upstream.order(orders(1, 2, revision=3, asleep_since=5.0))
        await until(lambda: AllocationId(f"{2:012x}") in node.upstream.statuses)
        assert not seen()[0]
        node.upstream.order(orders(1, revision=4, asleep_since=9.0))
        await until(lambda: seen()[0])


async def test_the_next_process_wakes_a_replica_with_waiting_requests(tmp_path: Path) -> None:
    node, key = Node(tmp_path), AllocationId(f"{1:012x}")
    node.upstream.order(orders(1, asleep_since=5.0))
    async with node.process():
        await until(lambda: key in node.upstream.statuses and node.upstream.statuses[key].asleep)
    node.proxy.open = {key: 1}  # the process that was notified of the request has exited
    async with node.process():
        await until(lambda: node.upstream.statuses[key].roused_from == 5.0)
        assert [container.is_paused for container in await node.runtime.list()] == [False]


async def test_a_sleeping_replica_is_frozen_after_its_last_request(tmp_path: Path) -> None:
    node, key = Node(tmp_path), AllocationId(f"{1:012x}")
    node.upstream.order(orders(1, asleep_since=5.0))
    async with node.process():
        await until(lambda: key in node.upstream.statuses and node.upstream.statuses[key].asleep)
        node.proxy.open = {key: 1}
        node.upstream.order(orders(1, revision=2, desired="frozen", asleep_since=5.0))
        await until(lambda: not node.upstream.statuses[key].asleep)
        assert not node.upstream.statuses[key].frozen
        node.proxy.open = {}
        await until(lambda: node.upstream.statuses[key].frozen)


# -- errors.on_panic: isolate ------------------------------------------------------------------------------------------

ISOLATED = msgspec.structs.replace(SERVICE, errors=ErrorPolicy(on_panic=OnPanic(action="isolate")))
FIRST = AllocationId(f"{1:012x}")


def containers(node: Node) -> list[str]:
    return sorted(node.runtime._containers)


async def end_attempt(node: Node, attempt: int) -> None:
    """Let the container exit, and order the next attempt when the node has reported it."""
    await until(lambda: node.ready(attempt) == {1})
    node.runtime.end(container_id(FIRST, attempt), 3)
    await until(lambda: node.upstream.statuses[FIRST].phase == "stopped")
    node.upstream.order(orders(1, revision=attempt + 1, attempt=attempt + 1, service=ISOLATED))


async def test_the_last_failed_container_is_kept_until_the_replica_is_removed(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.upstream.order(orders(1, service=ISOLATED))
    async with node.process():
        await end_attempt(node, 1)
        await until(lambda: node.ready(2) == {1})
        assert containers(node) == sorted(container_id(FIRST, attempt) for attempt in (1, 2))
        assert node.upstream.statuses[FIRST].isolated == container_id(FIRST, 1)
        await end_attempt(node, 2)
        await until(lambda: node.ready(3) == {1})
        assert containers(node) == sorted(container_id(FIRST, attempt) for attempt in (2, 3))
        assert len(node.network.held) == 1
        node.upstream.order(orders(1, revision=9, attempt=3, desired="stopped", service=ISOLATED))
        await until(lambda: not node.runtime._containers)
        await until(lambda: not node.upstream.statuses[FIRST].isolated)


@pytest.mark.parametrize("step", range(14))
async def test_after_a_kill_at_any_step_exactly_the_kept_container_remains(
    tmp_path: Path, step: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    node, left, is_dead = Node(tmp_path), step, asyncio.Event()

    def die_at_step(function: Callable[..., Any]) -> Callable[..., Any]:
        """Wrap `function` so that the process does nothing from its `step`th call on."""

        async def wrapped(*given: object) -> object:
            nonlocal left
            left -= 1
            if left < 0:
                is_dead.set()
                await asyncio.Event().wait()
            return await function(*given)

        return wrapped

    node.upstream.order(orders(1, service=ISOLATED))
    async with node.process():
        await end_attempt(node, 1)
        await until(lambda: node.ready(2) == {1})
        with monkeypatch.context() as patched:
            patched.setattr(node.runtime, "delete", die_at_step(node.runtime.delete))
            patched.setattr(node.network, "detach", die_at_step(node.network.detach))
            patched.setattr(StateFolder, "save", die_at_step(StateFolder.save))
            node.runtime.end(container_id(FIRST, 2), 3)
            node.upstream.order(orders(1, revision=3, attempt=3, service=ISOLATED))
            await until(lambda: is_dead.is_set() or node.ready(3) == {1})
    async with node.process():
        await until(lambda: node.ready(3) == {1})
        await until(lambda: containers(node) == sorted(container_id(FIRST, attempt) for attempt in (2, 3)))
        node.upstream.order(orders(revision=9))
        await until(lambda: not node.runtime._containers and not node.network.held)


async def test_a_kept_container_lost_in_a_reboot_is_no_longer_reported(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.upstream.order(orders(1, service=ISOLATED))
    async with node.process():
        await end_attempt(node, 1)
        await until(lambda: node.ready(2) == {1})
    await node.runtime.delete(container_id(FIRST, 1))
    async with node.process():
        await until(lambda: not node.upstream.statuses[FIRST].isolated)
