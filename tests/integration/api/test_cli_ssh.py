"""A node that is reached only by ssh: a real sshd, and ssh's forwarding of the unix socket."""

import asyncio
import contextlib
import os
import select
import signal
import sys
from asyncio.subprocess import PIPE, Process
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest
from rig.cli.sshd import NAME, Sshd
from rig.control.control_plane import ROOT, ControlPlane, Ended, serving, shop
from rig.waiting import DEADLINE_S

from zlayer.base import system_calls

pytestmark = pytest.mark.root
END_LOGINS = "import sys; from zlayer.client.ssh_transport import end_logins; end_logins(sys.argv[1])"


@pytest.fixture(scope="module")
def sshd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Sshd]:
    with Sshd(tmp_path_factory.mktemp("ssh")) as running:
        yield running


async def start_command(sshd: Sshd, api: ControlPlane, *argv: str, program: Sequence[str] = ()) -> Process:
    """Start a command on a machine that can only use ssh."""
    command = [sys.executable, *(program or ("-m", "zlayer", "--host", f"ssh://{NAME}{api.socket}", *argv))]
    env = {**os.environ, "XDG_CONFIG_HOME": str(api.socket.parent), "XDG_RUNTIME_DIR": "/run", "PYTHONPATH": str(ROOT)}
    return await asyncio.create_subprocess_exec(
        *sshd.space.enter(command), stdin=PIPE, stdout=PIPE, stderr=PIPE, env=env
    )


async def zlayer(sshd: Sshd, api: ControlPlane, *argv: str, program: Sequence[str] = ()) -> Ended:
    child = await start_command(sshd, api, *argv, program=program)
    out, err = await asyncio.wait_for(child.communicate(), DEADLINE_S)
    assert child.returncode is not None
    return Ended(child.returncode, out.decode(), err.decode())


async def wait_for_end(pids: Sequence[int]) -> None:
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            process = system_calls.pidfd_open(pid)
            ended, _, _ = await asyncio.to_thread(select.select, [process], [], [], DEADLINE_S)
            os.close(process)
            assert ended, "ssh goes on"


async def count_logins(sshd: Sshd, api: ControlPlane, *argv: str) -> int:
    """Run a command, whose pipes must end with it, and return how often it has logged in."""
    before = sshd.sessions()
    done = await zlayer(sshd, api, *(argv or ("get", "deployments")))
    assert done.code == 0, done
    return sshd.sessions() - before


@pytest.mark.parametrize("settings", ["", "AllowTcpForwarding no"])
async def test_commands_share_one_login_until_the_context_is_removed(tmp_path: Path, settings: str) -> None:
    (file := tmp_path / "shop.yaml").write_text(shop())
    (tmp_path / "ssh").mkdir()
    with Sshd(tmp_path / "ssh", f"SetEnv HOME={tmp_path}\n{settings}") as own:
        async with serving(tmp_path) as api:
            assert await count_logins(own, api, "ctx", "add", "lab", f"ssh://{NAME}{api.socket}") == 1
            assert await count_logins(own, api, "deploy", str(file)) == 0
            assert api.deployments.get("shop").status == "ready"
            assert await count_logins(own, api, "ctx", "rm", "lab") == 0
            for logins in (1, 0):  # `status` sends its requests before it knows whether sshd forwards them
                assert await count_logins(own, api, "status", "shop") == logins
            assert (await zlayer(own, api, program=("-c", END_LOGINS, f"ssh://{NAME}{api.socket}"))).code == 0
        await wait_for_end(own.clients())


@pytest.mark.long
@pytest.mark.parametrize("settings", ["", "AllowTcpForwarding no"])
@pytest.mark.parametrize("fault", ["silent server", "killed master"])
async def test_a_dead_login_is_replaced(tmp_path: Path, settings: str, fault: str) -> None:
    (tmp_path / "ssh").mkdir()
    with Sshd(tmp_path / "ssh", f"SetEnv HOME={tmp_path}\n{settings}") as own:
        async with serving(tmp_path, controllers=False) as api:
            assert await count_logins(own, api) == 1
            if fault == "killed master":
                os.kill(master := own.clients()[0], signal.SIGKILL)
                await wait_for_end([master])
            else:  # as after a change of the network: the connection is open, but nothing arrives
                for pid in own.connections():
                    os.kill(pid, signal.SIGSTOP)
            assert [await count_logins(own, api) for _ in range(2)] == [1, 0]


@pytest.mark.long
async def test_another_key_or_setting_needs_a_new_login(tmp_path: Path, sshd: Sshd) -> None:
    async with serving(tmp_path, controllers=False) as api:
        assert await count_logins(sshd, api) == 1
        os.utime(sshd.folder / "user")
        assert await count_logins(sshd, api) == 1
        with sshd.client_setting("Compression yes"):
            assert await count_logins(sshd, api) == 1


@pytest.mark.parametrize("setting", ["ControlPersist no", pytest.param("ControlPath none", marks=pytest.mark.long)])
async def test_the_users_settings_can_end_the_login_with_its_command(tmp_path: Path, sshd: Sshd, setting: str) -> None:
    others = set(sshd.clients())
    async with serving(tmp_path, controllers=False) as api:
        with sshd.client_setting(setting):
            assert await count_logins(sshd, api) == 1
    await wait_for_end([*set(sshd.clients()) - others])


@pytest.mark.long
async def test_a_login_that_is_not_kept_ends_after_a_killed_command(tmp_path: Path, sshd: Sshd) -> None:
    others = set(sshd.clients())
    async with serving(tmp_path) as api:
        await api.deployed(shop())
        with sshd.client_setting("ControlPersist no"):
            forwarding = await start_command(sshd, api, "port-forward", "shop/web", "0:80")
            assert forwarding.stdout is not None
            assert await asyncio.wait_for(forwarding.stdout.readline(), DEADLINE_S)
        own = [*set(sshd.clients()) - others]
        assert own
        forwarding.kill()
        await forwarding.communicate()
        await wait_for_end(own)


RECONNECT = """
import sys
from zlayer.client.api_client import ApiClient
from zlayer.client.ssh_transport import SshTransport, end_logins
client = ApiClient(SshTransport(sys.argv[1]))
client.raw("GET", "/livez")
end_logins(sys.argv[1])
list(client.lines("/livez"))  # on a new connection
client.close()
"""


async def test_a_program_logs_in_again_when_its_login_has_ended(tmp_path: Path, sshd: Sshd) -> None:
    before = sshd.sessions()
    async with serving(tmp_path, controllers=False) as api:
        done = await zlayer(sshd, api, program=["-c", RECONNECT, f"ssh://{NAME}{api.socket}"])
    assert (done.code, sshd.sessions() - before) == (0, 2), done


@pytest.mark.long
async def test_a_missing_node_is_reported_with_the_message_of_ssh(tmp_path: Path, sshd: Sshd) -> None:
    async with serving(tmp_path, controllers=False) as api:
        api.socket.unlink()
        done = await zlayer(sshd, api, "status")
    assert (done.code, "zlayer does not answer" in done.err, "No such file" in done.err) == (1, True, True), done


async def test_a_host_with_another_key_gets_no_request(tmp_path: Path, sshd: Sshd) -> None:
    async with serving(tmp_path, controllers=False) as api:
        await count_logins(sshd, api)
        with sshd.replaced():
            done = await zlayer(sshd, api, "status")
    assert (done.code, "ssh cannot log in" in done.err, "verification failed" in done.err) == (1, True, True), done


async def test_a_context_turns_to_the_next_server_and_stays_there(tmp_path: Path, sshd: Sshd) -> None:
    async with serving(tmp_path, controllers=False) as api:

        async def run(*argv: str) -> Ended:
            return await zlayer(sshd, api, program=("-m", "zlayer", *argv))

        dead = [f"ssh://{NAME}:9", f"ssh://{NAME}{tmp_path}/stopped.sock"]  # no sshd; no zlayer
        assert (await run("ctx", "add", "prod", *dead, f"ssh://{NAME}{api.socket}")).code == 0
        assert (await run("get", "deployments")).code == 0
        before = sshd.sessions()
        assert ((await run("get", "deployments")).code, sshd.sessions()) == (0, before)
        failed = await run("--host", ",".join(dead), "get", "deployments")
        assert (failed.code, [f"{url}: " in failed.err for url in dead]) == (1, [True, True]), failed
        assert "mixes kinds" in (await run("ctx", "add", "mixed", dead[0], "https://127.0.0.1:9")).err
        assert (await run("ctx", "rm", "prod")).code == 0
