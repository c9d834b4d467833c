"""The command line against the real API: output, streams and exit codes."""

import asyncio
import contextlib
import json
import os
import pty
import re
import signal
import sys
import time
from collections.abc import AsyncIterator
from pathlib import Path

import msgspec
import pytest
import yaml
from rig.control.control_plane import CONFIG, ROOT, ControlPlane, serving, shop
from rig.waiting import DEADLINE_S

from zlayer.api import bind_unix, serve_app
from zlayer.cli.completion.completion import completion
from zlayer.node.runtime import ExecResult

LISTS = {
    ("get", "deployments"): ("/api/v1/deployments", ["shop"]),
    ("get", "services", "shop"): ("/api/v1/deployments/shop/services", ["web"]),
    ("get", "replicas", "shop/web"): ("/api/v1/deployments/shop/services/web", ["shop.web.1", "shop.web.2"]),
    ("get", "node"): ("/api/v1/node", ["node-1"]),
    ("events", "shop/web"): ("/api/v1/events?deployment=shop&service=web&limit=50", None),
}
ANSI = re.compile("\x1b")


def is_aligned(text: str) -> bool:
    """Return whether every column starts at its heading in all rows."""
    head, *rows = text.splitlines()
    starts = [match.start() for match in re.finditer(r"(?<!\S)\S", head)]
    return all(row[start - 1 : start] in ("", " ") for row in rows for start in starts[1:])


# -- lists -------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("argv", LISTS, ids=" ".join)
async def test_a_list_is_shown_in_every_format(tmp_path: Path, argv: tuple[str, ...]) -> None:
    path, names = LISTS[argv]
    async with serving(tmp_path) as api:
        await api.deployed(shop())
        shown = {form: await api.zlayer(*argv, "-o", form) for form in ("table", "json", "yaml", "name")}
        raw = (await api.get(path)).body.decode()
    assert {(done.code, done.err) for done in shown.values()} == {(0, "")}
    assert shown["json"].out == raw + "\n"
    assert yaml.safe_load(shown["yaml"].out) == json.loads(raw)
    if names is not None:
        assert shown["name"].out.splitlines() == names
    assert is_aligned(shown["table"].out), shown["table"].out
    assert not ANSI.search("".join(done.out for done in shown.values()))


async def test_lists_contain_all_pages(tmp_path: Path) -> None:
    config = msgspec.structs.replace(CONFIG, api=msgspec.structs.replace(CONFIG.api, list_limit=2))
    names = [f"shop-{number}" for number in range(5)]
    async with serving(tmp_path, config, controllers=False) as api:
        for name in names:
            await api.deploy(shop(name))
        assert (await api.zlayer("get", "deployments", "-o", "name")).out.splitlines() == names
        assert (await api.zlayer("status", "-o", "name")).out.splitlines() == names


async def test_a_relative_layout_path_starts_at_the_folder_of_the_file(tmp_path: Path) -> None:
    async with serving(tmp_path, controllers=False) as api:
        file = tmp_path / "shop.yaml"
        file.write_text(shop().replace("registry.test/web:v1", "'oci:images/web'"))
        assert (await api.zlayer("deploy", str(file), "--detach")).code == 0
        assert api.deployments.record("shop").spec.services["web"].image.name == f"oci:{tmp_path}/images/web"


async def test_services_show_their_labels(tmp_path: Path) -> None:
    async with serving(tmp_path, controllers=False) as api:
        await api.deploy(shop().replace("    scale:", "    labels: {team: a, tier: 1.10}\n    scale:"))
        assert "team=a,tier=1.10" in (await api.zlayer("get", "services", "shop")).out
        assert (await api.get("/api/v1/deployments/shop/services")).json[0]["labels"] == {"team": "a", "tier": "1.10"}


@pytest.mark.long
async def test_a_list_ends_silently_when_its_reader_closes_the_pipe(tmp_path: Path) -> None:
    async with serving(tmp_path, controllers=False) as api:
        for number in range(20):
            await api.deploy(shop(f"shop-{number}"))
        for argv in ("get deployments", "get deployments -o json", "status -o yaml", "spec schema"):
            line = f"{sys.executable} -m zlayer {argv} | head -n 1; echo ${{PIPESTATUS[0]}}"
            child = await asyncio.create_subprocess_exec(
                "bash",
                "-c",
                line,
                stdout=asyncio.subprocess.PIPE,
                stderr=asyncio.subprocess.PIPE,
                cwd=ROOT,
                env={**os.environ, "ZLAYER_SOCKET": str(api.socket)},
            )
            out, err = await asyncio.wait_for(child.communicate(), DEADLINE_S)
            assert err == b"", (argv, err)
            assert len(out.splitlines()) == 2


async def test_an_empty_list_has_headings_and_no_names(tmp_path: Path) -> None:
    async with serving(tmp_path, controllers=False) as api:
        assert (await api.zlayer("get", "deployments")).out.split() == ["NAME", "STATUS", "SERVICES", "REVISION", "AGE"]
        assert (await api.zlayer("get", "deployments", "-o", "name")).out == ""


# -- status ------------------------------------------------------------------------------------------------------------


async def test_status_exits_with_0_if_everything_is_as_declared(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        assert (await api.zlayer("status")).code == 0
        await api.deployed(shop())
        done = await api.zlayer("status")
        assert (done.code, done.err) == (0, "")
        assert re.search(r"^shop/web +ready +2/2 +web:v1 +http://", done.out, re.MULTILINE), done.out


async def test_status_omits_deployments_deleted_since_the_listing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop())
        listed = api.deployments.list()
        ended = msgspec.structs.replace(listed[0], name="ended")
        monkeypatch.setattr(api.deployments, "list", lambda: [ended, *listed])
        done = await api.zlayer("status")
        assert (done.code, "shop/web " in done.out, "ended" in done.out) == (0, True, False), done


async def test_status_exits_with_1_if_a_service_is_not_ready(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deploy(shop().replace("/web:", "/stuck:"))
        await api.until(lambda: api.deployments.service("shop", "web").running_replicas > 0)
        done = await api.zlayer("status", "shop")
        assert (done.code, "connection refused" in done.out) == (1, True), done


async def test_status_of_a_deployment_shows_every_replica_and_address(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop())
        out = (await api.zlayer("status", "shop")).out
        assert out.startswith("shop revision 1: ready\n")
        assert "http: http://127.0.0.1/shop" in out
        assert len(re.findall(r"^shop/web/\d ", out, re.MULTILINE)) == 2


async def test_status_as_json_contains_node_and_deployments(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop())
        found = json.loads((await api.zlayer("status", "-o", "json")).out)
        assert found["node"]["node"] == "node-1"
        assert found["deployments"] == [(await api.get("/api/v1/deployments/shop/status")).json]
        assert (await api.zlayer("status", "-o", "name")).out == "shop\n"


async def test_status_names_services_whose_volumes_are_not_backed_up(tmp_path: Path) -> None:
    note = "data backups: 0 of 1 good; not backed up: shop/web. Add `backup: {}` to the deployment file"
    async with serving(tmp_path) as api:
        await api.deployed(shop(replicas=1))
        assert note not in (await api.zlayer("status")).out
        await api.deployed(shop(replicas=1) + "    volumes: [{name: data, target: /data}]\n")
        assert note in (await api.zlayer("status")).out.splitlines()
        others = "".join(
            f"  db{n}: {{image: {{name: registry.test/db}}, volumes: [{{name: db{n}, target: /data}}]}}\n"
            for n in range(4)
        )
        await api.deploy(shop(replicas=1) + "    volumes: [{name: data, target: /data}]\n" + others)
        assert "not backed up: shop/db0, shop/db1, shop/db2 and 2 more. " in (await api.zlayer("status")).out


async def test_status_of_a_stopped_service_exits_with_0(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop())
        assert (await api.zlayer("stop", "shop/web")).code == 0
        assert (await api.zlayer("status", "shop")).code == 0


@pytest.mark.parametrize(
    "argv",
    [
        ("status", "nope"),
        ("get", "services", "nope"),
        ("get", "replicas", "nope/web"),
        ("logs", "nope/web"),
        ("logs", "nope/web", "-f"),
        ("exec", "nope/web", "--", "ls"),
        ("scale", "nope/web", "1"),
        ("stop", "nope/web"),
        ("down", "nope"),
    ],
)
async def test_an_unknown_name_exits_with_1_and_advice_on_stderr(tmp_path: Path, argv: tuple[str, ...]) -> None:
    async with serving(tmp_path, controllers=False) as api:
        done = await api.zlayer(*argv)
        assert (done.code, done.out) == (1, "")
        assert done.err.startswith("zlayer: there is no deployment nope")
        assert "  try: " in done.err


async def test_an_unknown_time_zone_stops_only_its_own_cron_and_is_reported(tmp_path: Path) -> None:
    """An upgrade of the operating system can remove time zones that existed at the deploy."""
    cron = 'rtype: cron, schedule: "* * * * * *", concurrency: allow, image: {name: registry.test/web:v1}'
    async with serving(tmp_path) as api:
        await api.deployed(f"version: v1\ndeployment: shop\nservices:\n  a: {{{cron}}}\n  b: {{{cron}}}\n")
        record = (await api.tables.deployments.get("shop")).value
        assert record is not None
        moved = msgspec.structs.replace(record.spec.services["a"], timezone="US/Nowhere")
        spec = msgspec.structs.replace(record.spec, services={**record.spec.services, "a": moved})
        await api.tables.deployments.put(("shop",), msgspec.structs.replace(record, spec=spec))
        before = api.jobs.newest("shop", "b")
        await api.until(lambda: api.jobs.newest("shop", "b") > before + 1)
        shown = (await api.zlayer("cron", "ls")).out.splitlines()
        assert ["unknown time zone US/Nowhere" in line for line in shown] == [False, True, False]
        status = await api.zlayer("status", "shop")
        assert (status.code, "a: ready, cron" in status.out, "US/Nowhere" in status.out) == (1, True, True)
        why = (await api.zlayer("why", "shop")).out
        assert why.startswith("the schedule of shop/a starts no runs: unknown time zone US/Nowhere")


# -- writes ------------------------------------------------------------------------------------------------------------


async def test_scale_waits_until_the_replicas_run(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop(replicas=1))
        done = await api.zlayer("scale", "shop/web", "3")
        assert (done.code, done.out) == (0, "shop/web: 3 replicas run\n")
        assert api.deployments.service("shop", "web").replicas == 3
        assert not ANSI.search(done.err)


async def test_scale_after_a_roll_back_returns_when_the_replicas_run(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop(replicas=1))
        record = (await api.tables.rollouts.get("shop", "web")).value
        assert record is not None
        await api.tables.rollouts.put(("shop", "web"), msgspec.structs.replace(record, state="rolled-back"))
        done = await api.zlayer("scale", "shop/web", "2", "--timeout", "3s")
        assert (done.code, done.out) == (0, "shop/web: 2 replicas run\n"), done.err


async def test_a_deployment_with_a_cron_is_stopped_and_started_as_a_whole(tmp_path: Path) -> None:
    cron = "  a-cron: {rtype: cron, schedule: 0 0 1 1 *, image: {name: registry.test/web:v1}}\n"
    async with serving(tmp_path) as api:
        await api.deployed(shop(replicas=1) + cron)
        stopped = await api.zlayer("stop", "shop")
        assert (stopped.code, stopped.out) == (0, "shop/web is stopped\n"), stopped.err
        assert api.deployments.service("shop", "web").replicas == 0
        started = await api.zlayer("start", "shop")
        assert (started.code, started.out) == (0, "shop/web runs\n"), started.err
        assert api.deployments.service("shop", "web").replicas == 1


async def test_requests_of_a_service_are_paused_and_resumed(tmp_path: Path) -> None:
    async with serving(tmp_path, controllers=False) as api:
        await api.deploy(shop())
        assert (await api.zlayer("proxy", "pause", "shop/web", "--hold", "20s")).out == (
            "shop/web: requests wait, up to 20 s each\n"
        )
        assert "paused" in (await api.zlayer("events", "shop")).out
        for _ in range(2):  # repeating the command changes nothing
            done = await api.zlayer("proxy", "resume", "shop/web")
            assert (done.out, done.err) == ("shop/web: requests are served again\n", "")
        assert (await api.zlayer("proxy", "pause", "shop/nope")).code == 1
        tcp = shop("mail", expose="internal").replace("protocol: http", "protocol: tcp").replace(", path: /mail", "")
        assert (await api.deploy(tcp)).status == 201
        assert (await api.zlayer("proxy", "pause", "mail/web")).code == 0
        udp = shop("names", expose="internal").replace("protocol: http", "protocol: udp").replace(", path: /names", "")
        assert (await api.deploy(udp)).status == 201
        refused = await api.zlayer("proxy", "pause", "names/web")
        assert (refused.code, "zlayer stop names/web" in refused.err) == (1, True), refused.err


async def test_a_replica_is_frozen_and_thawed_while_the_service_stays_ready(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop(replicas=2))
        assert (await api.zlayer("freeze", "shop/web/2")).out == "shop/web/2 is frozen\n"
        response = await api.get("/api/v1/deployments/shop/services/web")
        seen = [
            (replica["replica"], replica["is_frozen"], replica["is_ready"]) for replica in response.json["instances"]
        ]
        assert seen == [(1, False, True), (2, True, False)]
        assert (response.json["status"], response.json["message"]) == (
            "ready",
            "1 of 2 replicas are frozen; to undo: zlayer thaw shop/web",
        )
        assert re.search(r"^shop/web/2 +1 +frozen ", (await api.zlayer("status", "shop")).out, re.MULTILINE)
        assert (await api.zlayer("thaw", "shop/web")).out == "shop/web runs\n"
        missing = await api.zlayer("freeze", "shop/web/3")
        assert (missing.code, "has no replica 3" in missing.err) == (1, True)


async def test_checkpoint_is_refused_with_alternatives(tmp_path: Path) -> None:
    async with serving(tmp_path, controllers=False) as api:
        await api.deploy(shop())
        done = await api.zlayer("checkpoint", "shop/web")
        assert done.code != 0
        for words in ("cannot be checkpointed", "connections", "zlayer freeze shop/web", "volume"):
            assert words in done.err


async def test_scale_without_waiting_reports_the_desired_number(tmp_path: Path) -> None:
    async with serving(tmp_path, controllers=False) as api:
        await api.deploy(shop())
        assert (await api.zlayer("scale", "shop/web", "1", "--no-wait")).out == "shop/web: 1 replica wanted\n"


async def test_a_wait_that_times_out_exits_with_124(tmp_path: Path) -> None:
    async with serving(tmp_path, controllers=False) as api:
        await api.deploy(shop())
        done = await api.zlayer("scale", "shop/web", "3", "--timeout", "1s")
        assert done.code == 124
        assert "shop/web does not have the desired replicas after 1 s" in done.err


async def test_a_write_for_another_revision_is_refused(tmp_path: Path) -> None:
    async with serving(tmp_path, controllers=False) as api:
        await api.deploy(shop())
        for argv in (("scale", "shop/web", "1"), ("down", "shop")):
            done = await api.zlayer(*argv, "--if-revision", "7")
            assert (done.code, "is at revision 1, not 7" in done.err) == (1, True)


async def test_an_impossible_number_is_refused_with_the_servers_reason(tmp_path: Path) -> None:
    async with serving(tmp_path, controllers=False) as api:
        await api.deploy(shop())
        done = await api.zlayer("scale", "shop/web", "20000")
        assert (done.code, "10000" in done.err) == (1, True), done


async def test_down_waits_until_the_deployment_is_removed(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop())
        done = await api.zlayer("down", "shop")
        assert (done.code, done.out) == (0, "shop is deleted\n")
        assert api.deployments.list() == []


async def test_a_wait_continues_after_a_restart_of_the_server(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop(replicas=1))
        api.runtime.fail_start = "not now"
        async with spawned(api, "scale", "shop/web", "2") as child:
            assert child.stderr is not None
            await asyncio.wait_for(child.stderr.readline(), DEADLINE_S)  # the command follows the deployment now
            await restart(api)
            api.runtime.fail_start = ""
            out, err = await asyncio.wait_for(child.communicate(), DEADLINE_S)
            assert (child.returncode, out) == (0, b"shop/web: 2 replicas run\n"), err


async def restart(api: ControlPlane) -> None:
    """Stop the API and start it again on the same socket."""
    assert api.api is not None
    api.api.cancel()
    await asyncio.gather(api.api, return_exceptions=True)
    api.socket.unlink()
    await asyncio.to_thread(time.sleep, 0.3)  # the API is unreachable meanwhile
    api.renew_app()
    api.api = asyncio.create_task(serve_app(api.app, bind_unix(api.socket), api.config.api))


# -- logs and exec -----------------------------------------------------------------------------------------------------


async def test_logs_are_printed_as_the_api_sends_them(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop())
        for replica in api.deployments.service("shop", "web").instances:
            api.runtime.print_line(replica.container, f"größe {replica.replica}")
        assert (await api.zlayer("logs", "shop/web")).out == "web.1 | größe 1\nweb.2 | größe 2\n"
        assert (await api.zlayer("logs", "shop/web/2")).out == "größe 2\n"
        assert (await api.zlayer("logs", "shop.web.2", "-n", "0")).out == ""


@contextlib.asynccontextmanager
async def spawned(api: ControlPlane, *argv: str) -> AsyncIterator[asyncio.subprocess.Process]:
    """Run a command in the background."""
    child = await api.spawn(*argv)
    try:
        yield child
    finally:
        with contextlib.suppress(ProcessLookupError):
            child.kill()
        await child.communicate()


@contextlib.asynccontextmanager
async def following(api: ControlPlane, *argv: str) -> AsyncIterator[asyncio.subprocess.Process]:
    """Run a command that follows a stream, after reading its first line."""
    async with spawned(api, *argv) as child:
        assert child.stdout is not None
        assert await asyncio.wait_for(child.stdout.readline(), DEADLINE_S)
        yield child


async def test_ctrl_c_stops_followed_logs_at_once_with_130(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop(replicas=1))
        api.runtime.print_line(api.deployments.service("shop", "web").instances[0].container, "first")
        async with following(api, "logs", "shop/web", "-f") as child:
            child.send_signal(signal.SIGINT)
            _, err = await asyncio.wait_for(child.communicate(), DEADLINE_S)
            assert (child.returncode, err.strip()) == (130, b"")


async def test_followed_logs_wait_for_a_killed_server(tmp_path: Path) -> None:
    """tests/e2e/daemon/test_e2e_instance.py tests that they continue when the server returns."""
    async with serving(tmp_path) as api:
        await api.deployed(shop(replicas=1))
        api.runtime.print_line(api.deployments.service("shop", "web").instances[0].container, "first")
        async with following(api, "logs", "shop/web", "-f") as child:
            assert child.stderr is not None
            api.abort_connections()
            said = await asyncio.wait_for(child.stderr.readline(), DEADLINE_S)
            assert said == b"the server does not answer; trying again for up to 30 s\n"
            child.send_signal(signal.SIGINT)
            assert await asyncio.wait_for(child.wait(), DEADLINE_S) == 130


async def test_an_interrupted_wait_exits_with_130(tmp_path: Path) -> None:
    async with serving(tmp_path, controllers=False) as api:
        await api.deploy(shop())
        async with spawned(api, "-v", "down", "shop") as child:
            assert child.stderr is not None
            while (line := await asyncio.wait_for(child.stderr.readline(), DEADLINE_S)) and b"/watch: 200" not in line:
                pass
            child.send_signal(signal.SIGINT)
            _, err = await asyncio.wait_for(child.communicate(), DEADLINE_S)
            assert (child.returncode, b"Traceback" in err) == (130, False), err
            assert err.strip() == b"the deletion of shop continues anyway: zlayer status shop"


async def test_an_interrupted_deploy_reports_that_the_rollout_continues(tmp_path: Path) -> None:
    file = tmp_path / "shop.yaml"
    file.write_text(shop().replace("/web:", "/stuck:"))
    async with serving(tmp_path) as api, spawned(api, "deploy", str(file)) as child:
        assert child.stderr is not None
        assert await asyncio.wait_for(child.stderr.readline(), DEADLINE_S)
        child.send_signal(signal.SIGINT)
        _, err = await asyncio.wait_for(child.communicate(), DEADLINE_S)
        assert (child.returncode, b"shop continues anyway: zlayer status shop" in err) == (130, True), err


async def test_exec_exits_with_the_code_of_the_command(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop())
        seen = []

        def run(container: str, argv: tuple[str, ...]) -> ExecResult:
            seen.append(argv)
            return ExecResult(7, b"out\n", b"err\n")

        api.runtime.on_exec = run
        done = await api.zlayer("exec", "shop/web/1", "--", "sh", "-c", "exit 7", "--debug")
        assert (done.code, done.out, done.err) == (7, "out\n", "err\n")
        assert seen == [("sh", "-c", "exit 7", "--debug")]


# -- deploy ------------------------------------------------------------------------------------------------------------


async def test_deploy_waits_until_the_deployment_is_ready(tmp_path: Path) -> None:
    (tmp_path / "shop.yaml").write_text(shop())
    async with serving(tmp_path) as api:
        done = await api.zlayer("deploy", str(tmp_path / "shop.yaml"))
        assert done.code == 0
        assert done.out.splitlines() == ["web/http: http://127.0.0.1/shop", "shop revision 1 is ready"]
        assert "shop/web/1 r1: ready" in done.err
        assert not ANSI.search(done.err)


async def test_deploy_with_a_timeout_of_zero_exits_with_124_at_once(tmp_path: Path) -> None:
    (tmp_path / "shop.yaml").write_text(shop())
    async with serving(tmp_path, controllers=False) as api:
        assert (await api.zlayer("deploy", str(tmp_path / "shop.yaml"), "--timeout", "0s")).code == 124


async def test_deploy_of_an_invalid_file_shows_every_mistake_and_exits_with_1(tmp_path: Path) -> None:
    file = tmp_path / "shop.yaml"
    file.write_text(shop().replace("replicas: 2", "replicas: -2") + "    nonsense: 1\n")
    async with serving(tmp_path, controllers=False) as api:
        done = await api.zlayer("deploy", str(file))
        assert (done.code, done.out) == (1, "")
        assert len(re.findall(rf"^{re.escape(str(file))}:\d+:\d+: ", done.err, re.MULTILINE)) == 2


# -- at a terminal -----------------------------------------------------------------------------------------------------


async def run_at_terminal(api: ControlPlane, *argv: str, typed: str = "", **env: str) -> tuple[int, str]:
    """Run the command line at a pseudo terminal. Return exit code and output."""
    ours, theirs = pty.openpty()
    child = await asyncio.create_subprocess_exec(
        sys.executable,
        "-m",
        "zlayer",
        *argv,
        stdin=theirs,
        stdout=theirs,
        stderr=theirs,
        cwd=ROOT,
        env={**os.environ, "ZLAYER_SOCKET": str(api.socket), "TERM": "xterm-256color", "COLUMNS": "120", **env},
    )
    os.close(theirs)
    os.write(ours, typed.encode())
    reading = asyncio.create_task(asyncio.to_thread(_read_all, ours))
    code = await asyncio.wait_for(child.wait(), DEADLINE_S)
    shown = await reading
    os.close(ours)
    return code, shown


def _read_all(descriptor: int) -> str:
    found = b""
    with contextlib.suppress(OSError):  # EIO: the other side is closed
        while chunk := os.read(descriptor, 65536):
            found += chunk
    return found.decode()


async def test_progress_is_redrawn_in_place_at_a_terminal(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop(replicas=1))
        code, shown = await run_at_terminal(api, "scale", "shop/web", "2")
        assert code == 0
        assert ANSI.search(shown)
        assert "shop/web/2" in shown
        assert "\n\r\x1b[2K" in shown
        assert not re.search(r"[^\n]\r\x1b\[2K", shown)  # typed input keeps its own line


async def test_down_asks_at_a_terminal(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop(replicas=1) + "    volumes: [{name: data, target: /data}]\n")
        code, shown = await run_at_terminal(api, "down", "shop", typed="n\n")
        assert (code, "Its volumes stay: shop/data." in shown) == (1, True), shown
        assert api.deployments.get("shop").status == "ready"
        code, shown = await run_at_terminal(api, "down", "shop", typed="y\n")
        assert (code, "shop is deleted" in shown) == (0, True), shown


async def test_a_deploy_at_a_terminal_ends_with_its_addresses(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        (tmp_path / "shop.yaml").write_text(shop(replicas=1))
        _, shown = await run_at_terminal(api, "deploy", str(tmp_path / "shop.yaml"), NO_COLOR="1")
        assert re.search(r"✔ shop revision 1 is live after \d+ s\r\n  web  1/1 ready  http://127.0.0.1/shop\r\n", shown)


async def test_no_color_disables_colours(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop(replicas=1))
        _, shown = await run_at_terminal(api, "scale", "shop/web", "2", NO_COLOR="1")
        assert not re.search(r"\x1b\[[0-9;]*3[0-7]m", shown), shown


async def test_a_message_with_brackets_is_printed_unchanged(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        api.agent.message = "[/red] [bold]exit 3[/bold]"
        await api.deploy(shop().replace("/web:", "/stuck:"))
        code, shown = await run_at_terminal(api, "scale", "shop/web", "1", "--timeout", "2s")
        assert (code, "[bold]exit 3[/bold]" in shown) == (124, True), shown


# -- completion --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("line", "wanted"),
    [
        ("zlayer st", {"start", "status", "stop"}),
        ("zlayer get ", {"deployments", "services", "replicas", "names", "node", "--help"}),
        ("zlayer --debug get re", {"replicas"}),
        ("zlayer scale --no", {"--no-wait"}),
        ("zlayer spec validate --h", {"--help"}),
        ("zlayer deploy examples/", set()),
        ("zlayer deploy ", set()),
        ("zlayer deploy --t", {"--timeout"}),
    ],
)
@pytest.mark.long
async def test_bash_completes_commands_and_options(line: str, wanted: set[str]) -> None:
    words = line.split(" ")
    script = "\n".join(
        [
            f'eval "$({sys.executable} -m zlayer completion bash)"',
            f"COMP_WORDS=({' '.join(repr(word) for word in words)}); COMP_CWORD={len(words) - 1}",
            '_zlayer; printf "%s\\n" "${COMPREPLY[@]}"',
        ]
    )
    child = await asyncio.create_subprocess_exec(
        "bash", "-c", script, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.PIPE, cwd=ROOT
    )
    out, err = await asyncio.wait_for(child.communicate(), DEADLINE_S)
    assert err == b""
    assert set(out.decode().split()) == wanted


def test_every_supported_shell_has_a_completion_script() -> None:
    assert list(completion.params[0].type.choices) == ["bash", "zsh", "fish"]


async def test_a_deploy_with_zero_replicas_succeeds(tmp_path: Path) -> None:
    file = tmp_path / "shop.yaml"
    file.write_text(shop(replicas=0))
    async with serving(tmp_path) as api:
        for _ in range(2):
            done = await api.zlayer("deploy", str(file), "--timeout", "3s")
            assert (done.code, "shop revision 1 is deployed, with no replicas" in done.out) == (0, True), done.err
