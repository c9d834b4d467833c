"""Streams of status and logs: they follow changes, end with their reader and the server, and delay no other request."""

import asyncio
import base64
import contextlib
import fcntl
import json
import os
import socket
import sys
import termios
from collections.abc import AsyncGenerator, AsyncIterator
from pathlib import Path
from typing import Any

import msgspec
import pytest
from rig.control.control_plane import CONFIG, ControlPlane, StreamReader, serving, shop
from rig.waiting import DEADLINE_S, until

from zlayer.base import system_calls
from zlayer.errors import UnreachableError
from zlayer.model.api import ReplicaView
from zlayer.node.runtime import Command, ExecResult, LogLine, Size

WATCH = "/api/v1/deployments/shop/watch"
LOGS = "/api/v1/deployments/shop/services/web/logs"
EXEC = "/api/v1/deployments/shop/services/web/exec"
SESSIONS = "/api/v1/deployments/shop/services/web/sessions"


def replicas(api: ControlPlane) -> list[ReplicaView]:
    return list(api.deployments.service("shop", "web").instances)


@contextlib.asynccontextmanager
async def no_leak(api: ControlPlane) -> AsyncIterator[None]:
    """Check that streams and tasks started inside the block have ended."""
    await api.get("/livez")
    before = {task.get_name() for task in asyncio.all_tasks()}
    yield
    await until(lambda: api.app.streams.count == 0, "a stream is left")

    def left() -> list[str]:
        return [
            str(task.get_coro())
            for task in asyncio.all_tasks()
            if task.get_name() not in before and "api" in str(task.get_coro())
        ]

    await until(lambda: not left(), "tasks are left")


# -- watch -------------------------------------------------------------------------------------------------------------


async def test_watch_shows_the_current_state_and_each_change(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop(replicas=1))
        async with api.stream(WATCH) as watch:
            first = json.loads(await watch.line())
            assert (first["deployment"]["status"], first["services"][0]["replicas"]) == ("ready", 1)
            await api.request("POST", "/api/v1/deployments/shop/services/web/scale", {"replicas": 2})
            while json.loads(await watch.line())["services"][0]["replicas"] != 2:
                pass


async def test_watch_ends_when_the_deployment_is_deleted(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop())
        async with no_leak(api), api.stream(WATCH) as watch:
            await watch.line()
            await api.request("DELETE", "/api/v1/deployments/shop")
            await watch.lines()  # none, if the deletion ends before the watch wakes
            assert watch.is_whole
            assert (await api.request("GET", "/api/v1/deployments/shop")).status == 404


async def test_watch_repeats_the_state_while_nothing_changes(tmp_path: Path) -> None:
    async with serving(tmp_path, controllers=False) as api:
        await api.deploy(shop())
        async with api.stream(WATCH) as watch:
            assert await watch.line() == await watch.line()


async def test_a_watcher_that_disconnects_ends_its_stream(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop())
        async with no_leak(api), api.stream(WATCH) as watch:
            await watch.line()


async def test_many_watchers_see_the_same_last_state(tmp_path: Path) -> None:
    async with serving(tmp_path, controllers=False) as api:  # so the deletion does not end
        await api.deploy(shop(replicas=1))

        async def follow() -> dict[str, Any]:
            async with api.stream(WATCH) as watch, asyncio.timeout(30):
                while (seen := json.loads(await watch.line()))["deployment"]["status"] != "deleting":
                    pass
                return seen

        watching = [asyncio.create_task(follow()) for _ in range(20)]
        await until(lambda: api.app.streams.count == 20, "not all watch")
        await api.request("DELETE", "/api/v1/deployments/shop")
        first, *others = await asyncio.gather(*watching)
        assert others == [first] * 19


# -- logs --------------------------------------------------------------------------------------------------------------


async def test_logs_of_one_replica_are_its_lines(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop(replicas=1))
        for number in range(5):
            api.runtime.print_line(replicas(api)[0].container, f"line {number}")
        answer = await api.get(f"{LOGS}?lines=2")
        assert answer.headers["content-type"] == "text/plain; charset=utf-8"
        assert answer.body == b"line 3\nline 4\n"


async def test_previous_logs_of_a_first_attempt_are_a_404(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop(replicas=1))
        api.runtime.print_line(replicas(api)[0].container, "the first life")
        answer = await api.get(f"{LOGS}?previous=true")
        assert answer.status == 404
        assert b"no attempt before the current one" in answer.body


async def test_logs_of_several_replicas_are_merged_by_time_with_prefixes(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop(replicas=2))
        for number in range(4):
            api.runtime.print_line(replicas(api)[number % 2].container, str(number))
        answer = await api.get(f"{LOGS}?lines=3")
        assert answer.body.decode().splitlines() == ["web.2 | 1", "web.1 | 2", "web.2 | 3"]


async def test_logs_of_one_selected_replica_have_no_prefix(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop(replicas=2))
        for replica in replicas(api):
            api.runtime.print_line(replica.container, replica.name)
        assert (await api.get(f"{LOGS}?instance=2")).body == b"shop.web.2\n"
        chosen = replicas(api)[0].allocation
        assert (await api.get(f"{LOGS}?allocation={chosen}")).body == b"shop.web.1\n"


async def test_zero_lines_return_an_empty_log(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop(replicas=1))
        api.runtime.print_line(replicas(api)[0].container, "text")
        assert (await api.get(f"{LOGS}?lines=0")).body == b""


async def test_timestamps_precede_the_lines(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop(replicas=1))
        api.runtime.print_line(replicas(api)[0].container, "text")
        first, _, rest = (await api.get(f"{LOGS}?timestamps=true")).body.decode().partition(" ")
        assert (len(first), first[-1], rest) == (24, "Z", "text\n")


async def test_since_omits_older_lines(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop(replicas=1))
        api.runtime.print_line(replicas(api)[0].container, "old")
        lines = api.runtime._containers[replicas(api)[0].container].lines
        lines[0] = msgspec.structs.replace(lines[0], at=lines[0].at - 60)
        api.runtime.print_line(replicas(api)[0].container, "new")
        api.clock._offset_s -= 86400.0  # the clock was set after the start; lines have the new time
        assert (await api.get(f"{LOGS}?since_s=30")).body == b"new\n"


async def test_followed_logs_continue_after_the_stored_lines(tmp_path: Path) -> None:
    """Stored lines come merged and once. No line between reading and following is lost."""
    async with serving(tmp_path) as api:
        await api.deployed(shop(replicas=2))
        for number in range(200):
            api.runtime.print_line(replicas(api)[number % 2].container, str(number))
        async with api.stream(f"{LOGS}?follow=true&lines=100") as logs:
            kept = [await logs.line() for _ in range(100)]
            assert kept == [f"web.{1 + number % 2} | {number}\n".encode() for number in range(100, 200)]
            for number in range(200, 400):
                api.runtime.print_line(replicas(api)[0].container, str(number))
            assert [await logs.line() for _ in range(200)] == [f"web.1 | {n}\n".encode() for n in range(200, 400)]


async def test_followed_logs_repeat_no_line_of_one_write(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop(replicas=1))
        container = replicas(api)[0].container
        api.runtime._get(container).lines += [LogLine(1.0, "stdout", str(number)) for number in range(5)]
        async with api.stream(f"{LOGS}?follow=true&lines=2&instance=1") as logs:
            assert [await logs.line() for _ in range(2)] == [b"3\n", b"4\n"]
            api.runtime.print_line(container, "new")
            assert await logs.line() == b"new\n"


async def test_followed_logs_lose_no_line_of_a_burst_at_their_start(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop(replicas=1))
        container, read_logs = replicas(api)[0].container, api.runtime.logs
        api.runtime.print_line(container, "old")
        burst = iter(range(10_001))

        def after_burst(*given: Any, follow: bool = False, **named: Any) -> AsyncIterator[LogLine]:
            for number in burst if follow else ():
                api.runtime.print_line(container, str(number))
            return read_logs(*given, follow=follow, **named)

        monkeypatch.setattr(api.runtime, "logs", after_burst)
        async with api.stream(f"{LOGS}?follow=true&instance=1") as logs:
            assert [await logs.line() for _ in range(2)] == [b"old\n", b"0\n"]


async def test_followed_logs_of_a_silent_replica_start_empty(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop(replicas=1))
        async with api.stream(f"{LOGS}?follow=true&instance=1") as logs:
            api.runtime.print_line(replicas(api)[0].container, "first")
            assert await logs.line() == b"first\n"


async def test_followed_logs_include_replicas_that_start_later(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop(replicas=1))
        async with api.stream(f"{LOGS}?follow=true") as logs:
            await api.request("POST", "/api/v1/deployments/shop/services/web/scale", {"replicas": 2})
            await api.until(lambda: len(replicas(api)) == 2 and replicas(api)[1].is_ready)
            api.runtime.print_line(replicas(api)[1].container, "hello")
            assert await logs.line() == b"web.2 | hello\n"


async def test_logs_of_a_deployment_with_only_jobs_are_those_of_their_newest_runs(tmp_path: Path) -> None:
    cron = "{rtype: cron, schedule: 0 0 1 1 *, concurrency: allow, image: {name: 'registry.test/web:v1'}}"

    async def print_from(api: ControlPlane, job: str, text: str) -> None:
        """Start a run of the job, which prints `text`."""
        number = (await api.request("POST", f"/api/v1/jobs/shop.{job}/trigger", {})).json["run"]
        await api.until(lambda: any(view.status for view in api.deployments.allocations("shop", job, str(number))))
        (view,) = api.deployments.allocations("shop", job, str(number))
        api.runtime.print_line(api.agent.container(view.allocation.id), text)

    async with serving(tmp_path) as api:
        await api.deployed(f"version: v1\ndeployment: shop\nservices:\n  a: {cron}\n  b: {cron}\n")
        assert b"no job of shop has run yet" in (await api.get("/api/v1/deployments/shop/logs")).body
        await print_from(api, "a", "old")
        await print_from(api, "a", "new")
        async with api.stream("/api/v1/deployments/shop/logs?follow=true") as logs:
            assert await logs.line() == b"a.2 | new\n"
            await print_from(api, "b", "later")
            assert await logs.line() == b"b.1 | later\n"


async def test_followed_logs_end_with_the_deployment(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop())
        async with no_leak(api), api.stream(f"{LOGS}?follow=true") as logs:
            await api.request("DELETE", "/api/v1/deployments/shop")
            for replica in list(api.runtime._containers):  # a real container's log ends when it exits
                api.runtime.end(replica, 0)
            await logs.lines()
            assert logs.is_whole


async def test_a_reader_that_disconnects_ends_its_log_readers(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop())
        async with no_leak(api), api.stream(f"{LOGS}?follow=true") as logs:
            api.runtime.print_line(replicas(api)[0].container, "one")
            await logs.line()


async def test_a_log_that_fails_midway_is_aborted_without_a_regular_end(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop(replicas=1))

        async def broken(*given: object, follow: bool = False, **named: object) -> AsyncIterator[None]:
            if follow:
                raise RuntimeError("disk on fire")
            for nothing in ():
                yield nothing

        monkeypatch.setattr(api.runtime, "logs", broken)
        async with no_leak(api), api.stream(f"{LOGS}?follow=true") as logs:
            assert await logs.lines() == []
            assert not logs.is_whole
        assert "disk on fire" in caplog.text


# -- other requests ----------------------------------------------------------------------------------------------------


async def test_a_reader_that_stops_reading_delays_no_other_request(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop(replicas=1))
        container = replicas(api)[0].container
        with socket.socket(socket.AF_UNIX) as lazy:
            lazy.connect(str(api.socket))
            lazy.sendall(f"GET {LOGS}?follow=true HTTP/1.1\r\nHost: x\r\n\r\n".encode())
            await until(lambda: api.app.streams.count == 1, "no stream")
            for _ in range(20_000):
                api.runtime.print_line(container, "x" * 1000)
            for _ in range(20):
                assert (await api.get("/livez")).status == 200
            async with api.stream(f"{LOGS}?follow=true&lines=10") as logs:
                assert len(await logs.line()) > 1000
        await until(lambda: api.app.streams.count == 0, "the lazy reader's stream is left")


@pytest.mark.long
async def test_a_fast_reader_does_not_starve_others(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop(replicas=1))
        for _ in range(50_000):
            api.runtime.print_line(replicas(api)[0].container, "x" * 200)
        reading = asyncio.create_task(api.get(f"{LOGS}?lines=50000"))
        answers = await asyncio.gather(*(api.get("/livez") for _ in range(5)))
        assert {answer.status for answer in answers} == {200}
        assert len((await reading).body) == 50_000 * 201


async def test_a_command_stops_when_its_caller_disconnects(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop())
        began, ended = asyncio.Event(), asyncio.Event()

        async def slow(*given: object, **named: object) -> ExecResult:
            began.set()
            try:
                await asyncio.Event().wait()
            finally:
                ended.set()
            raise AssertionError

        monkeypatch.setattr(api.runtime, "exec", slow)
        body = b'{"command": ["sleep", "9"]}'
        head = (
            f"POST {EXEC} HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\nContent-Length: {len(body)}\r\n\r\n"
        )
        async with no_leak(api):
            async with api.connected(head.encode() + body):
                await asyncio.wait_for(began.wait(), DEADLINE_S)
            await asyncio.wait_for(ended.wait(), DEADLINE_S)


class Script(Command):
    """A command that has printed `output` on both streams, reads nothing, and exits on request.

    Its input is a FIFO whose both ends are open here, as with containerd.
    """

    def __init__(self, folder: Path, output: bytes = b"") -> None:
        os.mkfifo(folder / "stdin")
        printed = {stream: system_calls.memfd_create(stream) for stream in ("stdout", "stderr")}
        for descriptor in printed.values():
            os.pwrite(descriptor, output, 0)
        super().__init__(os.open(folder / "stdin", os.O_RDWR | os.O_NONBLOCK), printed)
        self.ended = asyncio.Event()

    @property
    def unread_bytes(self) -> int:
        assert self.input is not None
        return int.from_bytes(fcntl.ioctl(self.input, termios.FIONREAD, bytes(4)), sys.byteorder)

    async def wait(self) -> int:
        await self.ended.wait()
        return 0

    async def resize(self, size: Size) -> None: ...

    async def close_input(self) -> None: ...

    async def end(self) -> None: ...


@contextlib.asynccontextmanager
async def session(api: ControlPlane, command: Command, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[StreamReader]:
    """Open a session that runs this command. Yields the response, starting with its first line."""

    async def give(*_: object) -> Command:
        return command

    monkeypatch.setattr(api.runtime, "open_command", give)
    body = b'{"command": ["true"], "input": true}'
    head = f"POST {SESSIONS} HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\nContent-Length: {len(body)}"
    async with no_leak(api), api.connected(f"{head}\r\n\r\n".encode() + body) as (reader, _):
        await reader.readuntil(b"\r\n\r\n")
        yield StreamReader(reader, 200)


async def test_unread_input_is_discarded_when_the_command_exits(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The command's descriptor is closed then, and another file may get its number."""
    async with serving(tmp_path) as api:
        await api.deployed(shop())
        command = Script(tmp_path)
        async with session(api, command, monkeypatch) as answer:
            place = f"/api/v1/sessions/{json.loads(await answer.line())['session']}/input"
            piece = {"data": base64.b64encode(bytes(200_000)).decode()}
            writing = asyncio.create_task(api.request("POST", place, piece))
            await until(lambda: command.unread_bytes >= 65536, "a full FIFO")
            command.ended.set()
            assert [json.loads(line) for line in await answer.lines()] == [{"exit": 0, "refusal": ""}]
            assert (await writing).status == 204


async def test_a_slow_reader_gets_the_complete_output_of_a_command(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("zlayer.link.session_frames.LAST_OUTPUT_S", 0.05)
    async with serving(tmp_path) as api:
        await api.deployed(shop())
        command = Script(tmp_path, bytes(5_000_000))
        command.ended.set()
        async with session(api, command, monkeypatch) as answer:
            await asyncio.sleep(0.5)  # the reader is slow; this is not a wait for an event
            frames = [json.loads(line) for line in await answer.lines()]
            assert sum(len(base64.b64decode(one["data"])) for one in frames[1:-1]) == 10_000_000
            assert frames[-1] == {"exit": 0, "refusal": ""}


async def test_open_streams_do_not_delay_the_servers_stop(tmp_path: Path) -> None:
    """Streams never end on their own, so the server ends them regularly when it stops, without waiting for its grace
    period, after which they would be cut."""
    config = msgspec.structs.replace(CONFIG, api=msgspec.structs.replace(CONFIG.api, shutdown_grace_s=30.0))
    async with serving(tmp_path, config) as api, contextlib.AsyncExitStack() as open_ones:
        await api.deployed(shop())
        streams: list[StreamReader] = [
            await open_ones.enter_async_context(api.stream(path))
            for path in (WATCH, f"{LOGS}?follow=true", WATCH, f"{LOGS}?follow=true")
        ]
        assert api.api is not None
        api.api.cancel()
        for stream in streams:
            await stream.lines()
            assert stream.is_whole
        await asyncio.wait_for(asyncio.gather(api.api, return_exceptions=True), DEADLINE_S)


async def test_a_hanging_request_delays_the_servers_stop_by_its_grace_period_at_most(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop())
        began_hanging = asyncio.Event()

        async def hang(*given: object, **named: object) -> None:
            began_hanging.set()
            await asyncio.Event().wait()

        monkeypatch.setattr(api.runtime, "exec", hang)
        waiting = asyncio.create_task(api.request("POST", EXEC, {"command": ["ls"]}))
        await asyncio.wait_for(began_hanging.wait(), DEADLINE_S)
        assert api.api is not None
        api.api.cancel()
        await asyncio.wait_for(asyncio.gather(api.api, return_exceptions=True), DEADLINE_S)
        answer = await waiting
        assert (answer.status, answer.json["error"]) == (503, "service_unavailable")


async def test_logs_name_a_silent_node_and_continue_when_it_returns(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop(replicas=2))
        here, there = replicas(api)
        read, away = api.runtime.logs, {there.allocation}

        async def silent() -> AsyncGenerator[LogLine, None]:
            raise UnreachableError("node n2 does not answer", why="it is off")
            yield

        def logs(path: Path, **how: Any) -> AsyncGenerator[LogLine, None]:
            return silent() if any(one in str(path) for one in away) else read(path, **how)

        api.runtime.logs = logs
        api.runtime.print_line(here.container, "here")
        missing = "web.2 | (not read: node n2 does not answer: it is off)"
        assert (await api.get(LOGS)).body.decode().splitlines() == ["web.1 | here", missing]
        refused = await api.get(f"{LOGS}?instance=2&follow=true")
        assert (refused.status, b"node n2 does not answer" in refused.body) == (503, True)
        async with api.stream(f"{LOGS}?follow=true") as followed:
            assert [await followed.line() for _ in range(2)] == [b"web.1 | here\n", f"{missing}\n".encode()]
            away.clear()
            api.runtime.print_line(there.container, "back")
            assert await followed.line() == b"web.2 | back\n"
