"""A node that is reached only by ssh: a real sshd, and ssh's forwarding of the unix socket."""

import asyncio
import os
import select
import sys
from asyncio.subprocess import PIPE, Process
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest
from rig.cli.sshd import NAME, Sshd
from rig.control.control_plane import ROOT, ControlPlane, Ended, serving, shop
from rig.waiting import DEADLINE_S

pytestmark = pytest.mark.root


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


async def test_a_deploy_logs_in_once_and_leaves_no_ssh_process(tmp_path: Path, sshd: Sshd) -> None:
    file = tmp_path / "shop.yaml"
    file.write_text(shop())
    async with serving(tmp_path) as api:
        before = sshd.sessions()
        done = await zlayer(sshd, api, "deploy", str(file))
        assert (done.code, api.deployments.get("shop").status) == (0, "ready"), done
        assert (sshd.sessions(), sshd.clients()) == (before + 1, [])


async def test_a_killed_command_ends_its_ssh_process(tmp_path: Path, sshd: Sshd) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop())
        forwarding = await start_command(sshd, api, "port-forward", "shop/web", "0:80")
        assert forwarding.stdout is not None
        assert await asyncio.wait_for(forwarding.stdout.readline(), DEADLINE_S)
        [ssh] = map(os.pidfd_open, sshd.clients())
        forwarding.kill()
        await forwarding.communicate()
        assert (await asyncio.to_thread(select.select, [ssh], [], [], DEADLINE_S))[0], "ssh goes on"
        os.close(ssh)


RECONNECT = """
import sys
from zlayer.client.api_client import ApiClient
from zlayer.client.ssh_transport import SshTransport
transport = SshTransport(sys.argv[1])
client = ApiClient(transport)
client.raw("GET", "/livez")
transport._ssh.kill()
transport._ssh.wait()
client.raw("GET", "/livez")
client.close()
"""


async def test_a_broken_ssh_connection_is_opened_again(tmp_path: Path, sshd: Sshd) -> None:
    async with serving(tmp_path, controllers=False) as api:
        done = await zlayer(sshd, api, program=["-c", RECONNECT, f"ssh://{NAME}{api.socket}"])
    assert (done.code, sshd.clients()) == (0, []), done


async def test_a_missing_node_is_reported_with_the_message_of_ssh(tmp_path: Path, sshd: Sshd) -> None:
    async with serving(tmp_path, controllers=False) as api:
        api.socket.unlink()
        done = await zlayer(sshd, api, "status")
    assert (done.code, "zlayer does not answer" in done.err, "No such file" in done.err) == (1, True, True), done


async def test_a_host_with_another_key_gets_no_request(tmp_path: Path, sshd: Sshd) -> None:
    async with serving(tmp_path, controllers=False) as api:
        with sshd.replaced():
            done = await zlayer(sshd, api, "status")
    assert (done.code, "ssh cannot log in" in done.err, "verification failed" in done.err) == (1, True, True), done


async def test_a_server_that_forwards_nothing_is_reached_by_the_same_login(tmp_path: Path) -> None:
    (file := tmp_path / "shop.yaml").write_text(shop())
    (tmp_path / "ssh").mkdir()
    with Sshd(tmp_path / "ssh", "AllowTcpForwarding no") as hardened:
        async with serving(tmp_path) as api:
            done = await zlayer(hardened, api, "deploy", str(file))
            assert (done.code, api.deployments.get("shop").status) == (0, "ready"), done
        assert (hardened.sessions(), hardened.clients()) == (1, [])
