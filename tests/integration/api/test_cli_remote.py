"""The command line against a remote API: over TLS with a pinned CA, and with contexts."""

import asyncio
import contextlib
import json
import os
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import yaml
from rig.api.tls_front import Front, tls_front
from rig.control.control_plane import ControlPlane, Ended, serving, shop
from rig.node.dataplane.tls import Authority
from rig.waiting import DEADLINE_S

from zlayer.client.api_client import ApiClient
from zlayer.client.invitation import Invitation, write_invitation
from zlayer.client.transport import TlsTransport, parse_api_url


class RemoteClient:
    """A remote machine without a socket, and with its own configuration."""

    def __init__(self, api: ControlPlane, front: Front, folder: Path) -> None:
        self.api = api
        self.front = front
        self.ca = folder / "ca.pem"
        self.env = {"ZLAYER_SOCKET": "", "XDG_CONFIG_HOME": str(folder / "home")}
        self.contexts = folder / "home" / "zlayer" / "contexts.yaml"

    async def zlayer(self, *argv: str, **env: str) -> Ended:
        return await self.api.zlayer(*argv, **{**self.env, **env})


@contextlib.asynccontextmanager
async def remote_client(folder: Path, **front: str) -> AsyncIterator[RemoteClient]:
    authority = Authority()
    (folder / "ca.pem").write_bytes(authority.pem)
    async with serving(folder) as api, tls_front(api.socket, authority, folder, **front) as listening:
        yield RemoteClient(api, listening, folder)


async def test_a_command_uses_the_host_from_the_environment(tmp_path: Path) -> None:
    async with remote_client(tmp_path) as here:
        file = tmp_path / "shop.yaml"
        file.write_text(shop())
        where = {"ZLAYER_HOST": here.front.url, "ZLAYER_CA": here.ca.read_text(), "ZLAYER_TOKEN": "zlk_x"}
        done = await here.zlayer("deploy", str(file), **where)
        assert (done.code, here.api.deployments.get("shop").status) == (0, "ready"), done


async def test_a_context_is_stored_and_used(tmp_path: Path) -> None:
    async with remote_client(tmp_path) as here:
        added = await here.zlayer("ctx", "add", "lab", here.front.url, "--ca", str(here.ca), ZLAYER_TOKEN="zlk_secret")
        shown = await here.zlayer("get", "node", "-o", "name")
        kept = yaml.safe_load(here.contexts.read_text())
        mode = here.contexts.stat().st_mode & 0o777
    assert (added.code, added.out) == (0, "lab: you are root there (admin)\n"), added
    assert shown.out == "node-1\n", shown
    assert (mode, kept["current"], kept["contexts"]["lab"]["token"]) == (0o600, "lab", "zlk_secret")


async def test_a_server_of_another_ca_gets_no_token(tmp_path: Path) -> None:
    async with remote_client(tmp_path) as here:
        here.ca.write_bytes(Authority("another").pem)
        done = await here.zlayer("ctx", "add", "lab", here.front.url, "--ca", str(here.ca))
    assert (done.code, "another server answers" in done.err) == (1, True), done
    assert not here.contexts.exists()


async def test_an_invitations_token_is_not_sent_to_a_server_of_another_ca(tmp_path: Path) -> None:
    async with remote_client(tmp_path) as here:
        place = here.front.url.removeprefix("https://")
        word = write_invitation(Invitation(hosts=(place,), ca_fingerprint="00" * 32, token="zlk_secret"))
        done = await here.zlayer("ctx", "add", "lab", word)
    assert (done.code, "another server answers where the invitation points" in done.err) == (1, True), done
    assert b"GET /api/v1/ca " in here.front.heard
    assert b"zlk_secret" not in here.front.heard
    assert not here.contexts.exists()


async def test_a_certificate_for_another_name_is_refused(tmp_path: Path) -> None:
    """Services of the cluster have certificates of the same CA."""
    async with remote_client(tmp_path, name="shop.example") as here:
        done = await here.zlayer("status", ZLAYER_HOST=here.front.url, ZLAYER_CA=str(here.ca))
    assert (done.code, "another server answers" in done.err) == (1, True), done


async def test_a_foreign_server_at_the_first_address_is_skipped(tmp_path: Path) -> None:
    """In another network, the address may belong to another machine."""
    async with remote_client(tmp_path) as here, tls_front(here.api.socket, Authority("other"), tmp_path) as stranger:
        hosts = [parse_api_url(stranger.url), parse_api_url(here.front.url)]
        client = ApiClient(TlsTransport(hosts, here.ca.read_text(), "zlk_secret"))
        await asyncio.to_thread(client.raw, "GET", "/livez")
        client.close()
        assert (stranger.heard, here.front.taken) == (b"", 1)


async def test_a_command_keeps_using_the_server_that_answered_first(tmp_path: Path) -> None:
    """Only the server that answered first knows the command's sessions."""
    authority = Authority()
    async with (
        serving(tmp_path) as api,
        tls_front(api.socket, authority, tmp_path) as met,
        tls_front(api.socket, authority, tmp_path) as better,
    ):
        hosts = [parse_api_url(met.url)]
        client = ApiClient(TlsTransport(hosts, authority.pem.decode(), ""))
        for _ in range(3):
            await asyncio.to_thread(client.raw, "GET", "/livez")
            await met.cut()
            hosts[:] = [parse_api_url(better.url), parse_api_url(met.url)]
        assert (better.taken, met.taken) == (0, 3)
        client.close()


async def test_invite_is_refused_if_the_api_has_no_tcp_listener(tmp_path: Path) -> None:
    async with serving(tmp_path, controllers=False) as api:
        done = await api.zlayer("ctx", "invite", "lab")
        assert (done.code, done.out, "api_listen: ADDRESS" in done.err) == (1, "", True), done
        assert not api.access.list_keys()


async def test_short_requests_share_a_connection(tmp_path: Path) -> None:
    """Each key pressed in `exec -it` is a request, and a TLS handshake takes three times as long."""
    async with remote_client(tmp_path) as here:
        client = ApiClient(TlsTransport([parse_api_url(here.front.url)], here.ca.read_text(), ""))
        for _ in range(5):
            await asyncio.to_thread(client.raw, "GET", "/livez")
        assert here.front.taken == 1
        await here.front.cut()
        await asyncio.to_thread(client.raw, "GET", "/livez")
        assert here.front.taken == 2
        client.close()


async def test_the_commands_of_the_first_zlayer_still_work(tmp_path: Path) -> None:
    """Tests all commands that were kept; `deploy --dry-run` has separate tests."""
    file = tmp_path / "shop.yaml"
    file.write_text(shop(replicas=1))
    async with serving(tmp_path) as api:
        assert (await api.zlayer("validate", str(file))).out == f"{file}: valid\n"
        await api.deployed(shop(replicas=1))
        told = await api.zlayer("-v", "logs", "web", "-d", "shop", "-i", "1", "-n", "1")
        assert (told.code, "GET /api/v1/deployments/shop/services/web/logs?" in told.err) == (0, True), told
        stopped = await api.zlayer("stop", "shop")
        assert (stopped.code, stopped.out) == (0, "shop/web is stopped\n"), stopped
        assert api.deployments.get("shop").status == "stopped"


async def test_the_commands_of_the_first_devctl_still_work(tmp_path: Path) -> None:
    file = tmp_path / "shop.yaml"
    file.write_text(shop())
    async with serving(tmp_path, controllers=False) as api:
        await api.deploy(shop())
        checked, dumped, shown = [
            await devctl(api, *argv)
            for argv in (
                ("validate", str(file)),
                ("dump-spec", str(file), "-f", "json"),
                ("inspect", "shop", "-f", "yaml"),
            )
        ]
    assert checked.decode() == f"{file}: valid\n"
    assert json.loads(dumped)["services"]["web"]["scale"]["replicas"] == 2
    assert yaml.safe_load(shown)["deployment"]["name"] == "shop"


async def devctl(api: ControlPlane, *argv: str) -> bytes:
    """Run devctl and return its output."""
    child = await asyncio.create_subprocess_exec(
        sys.executable,
        "-m",
        "zlayer.cli.devctl.devctl",
        *argv,
        stdout=asyncio.subprocess.PIPE,
        env={**os.environ, "ZLAYER_SOCKET": str(api.socket)},
    )
    out, _ = await asyncio.wait_for(child.communicate(), DEADLINE_S)
    assert child.returncode == 0
    return out
