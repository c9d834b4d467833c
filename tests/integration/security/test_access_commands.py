"""`zlayer access` and `devctl token` against the real API."""

import asyncio
import json
import os
import stat
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest
from rig.api.remote import Remote, reached
from rig.control.control_plane import ROOT, ControlPlane, serving, shop
from rig.waiting import DEADLINE_S

from zlayer.api import WriteLog, bind_unix
from zlayer.api.auth import audit
from zlayer.api.listeners import tcp_listener
from zlayer.base.clock import WallClock
from zlayer.config import Config
from zlayer.daemon.build import build
from zlayer.errors import ConfigError
from zlayer.model.ids import NodeId
from zlayer.model.node import NodeRecord
from zlayer.model.security.access import WriteEntry
from zlayer.security.access import Access

LIST = "/api/v1/deployments"
SECRET = "gE7vYq2pTz9wXk4mRb8nLc5sHd1fJa6u"


@pytest.fixture
async def plane(tmp_path: Path) -> AsyncIterator[ControlPlane]:
    async with serving(tmp_path) as plane:
        yield plane


@pytest.mark.parametrize(("ttl", "is_shortened"), [("300d", True), ("1h", False)])
async def test_a_token_that_ends_with_its_key_is_created_with_a_warning(plane: ControlPlane, ttl, is_shortened) -> None:
    async with reached(plane) as remote:
        key = await plane.zlayer("access", "key", "create", "laptop", "--role", "admin", "--ttl", "2d")
        place = {"ZLAYER_HOST": f"https://127.0.0.1:{remote.port}", "ZLAYER_CA": remote.authority_pem}
        words = ("access", "token", "create", "--ttl", ttl)
        made = await plane.zlayer(*words, **place, ZLAYER_SOCKET="", ZLAYER_TOKEN=key.out.strip())
        assert (made.code, "zlayer access key create" in made.err) == (0, is_shortened), made.err


async def test_tokens_and_keys_are_created_and_revoked(plane: ControlPlane) -> None:
    async with reached(plane) as remote:
        made = await plane.zlayer("access", "token", "create", "--role", "reader", "--ttl", "1h", "--name", "ada")
        assert made.code == 0, made.err
        assert "For ada: reader of everything, until" in made.err
        token = made.out.strip()
        assert (await remote.get(LIST, token)).status == 200
        assert (await plane.zlayer("access", "revoke", "-", stdin=token.encode())).code == 0
        assert (await remote.get(LIST, token)).status == 401

        made = await plane.zlayer("access", "key", "create", "ci", "--role", "deployer", "--deployment", "shop")
        key = made.out.strip()
        assert key.startswith("zlk_")
        assert (await remote.request("POST", LIST, {"spec": shop()}, token=key)).status == 201
        (known,) = json.loads((await plane.zlayer("access", "key", "ls", "-o", "json")).out)
        assert (known["name"], known["deployments"]) == ("ci", ["shop"])
        assert key not in str(known)
        assert (await plane.zlayer("access", "key", "rm", known["id"])).code == 0
        assert (await remote.get(LIST, key)).status == 401

        assert (await plane.zlayer("access", "rotate", "--revoke-all")).code == 0
        shown = json.loads((await plane.zlayer("access", "log", "-o", "json")).out)
        assert [(one["action"], one["caller"]) for one in shown[:4]] == [
            ("create-access-token", "root"),
            ("revoke-access-token", "root"),
            ("create-api-key", "root"),
            ("deploy", "ci"),
        ]
        assert "create-api-key" in (await plane.zlayer("access", "log")).out


async def devctl(*argv: str, **env: str) -> tuple[int, str, str]:
    child = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "zlayer.cli.devctl.devctl", *argv),
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
        cwd=ROOT,
        env={**os.environ, **env},
    )
    out, err = await child.communicate()
    assert child.returncode is not None
    return child.returncode, out.decode(), err.decode()


async def test_a_server_accepts_devctl_tokens_signed_with_its_shared_secret(plane: ControlPlane) -> None:
    state = (plane.tables, plane.cache, plane.certificates.sealer, WallClock())
    plane.access = Access(*state, shared_secret=SECRET.encode())
    plane.renew_app()
    async with reached(plane) as remote:
        code, token, _ = await devctl(
            "token", "create", "-s", "dev", "-r", "reader", "--quiet", ZLAYER_JWT_SECRET=SECRET
        )
        assert code == 0
        who = (await remote.get("/api/v1/auth/verify", token.strip())).json
        assert (who["name"], who["roles"]) == ("dev", ["reader"])
        _, shown, _ = await devctl("token", "decode", token.strip(), "--json")
        assert json.loads(shown)["claims"]["sub"] == "dev"
        _, shown, _ = await devctl("token", "decode", token.strip())
        assert "Expires in 23h 59m" in shown
        code, _, said = await devctl("token", "create", ZLAYER_JWT_SECRET="CHANGE_ME_IN_PRODUCTION")
        assert code != 0
        assert "a well-known default" in said
        assert "operator" in (await devctl("token", "info"))[1]


def test_a_server_does_not_start_with_a_weak_secret(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ZLAYER_JWT_SECRET", "CHANGE_ME_IN_PRODUCTION")
    record = NodeRecord(id=NodeId("n1"), name="node-1", version="0", cpu_millicores=1000, memory_bytes=2**30)
    config = Config(data_dir=str(tmp_path), run_dir=str(tmp_path / "run"), api_listen="127.0.0.1:3669")
    with pytest.raises(ConfigError, match="a well-known default"):
        build(config, record)


async def test_the_certificate_is_renewed_while_the_api_listens(
    plane: ControlPlane, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tcp_listener, "RENEW_S", 0.05)

    async def serial(remote: Remote) -> str:
        async with remote.connected(b"") as (_, writer):
            return str(writer.get_extra_info("peercert")["serialNumber"])

    async with reached(plane) as remote, asyncio.timeout(DEADLINE_S):
        first = await serial(remote)
        while await serial(remote) == first:
            pass


def test_the_socket_belongs_to_the_zlayer_group_if_it_exists(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("grp.getgrnam", lambda name: SimpleNamespace(gr_gid={"zlayer": 4711}[name]))
    bind_unix(tmp_path / "s").close()
    file_status = (tmp_path / "s").stat()
    assert (file_status.st_gid, stat.S_IMODE(file_status.st_mode)) == (
        4711 if os.geteuid() == 0 else file_status.st_gid,
        0o660,
    )


async def test_the_write_log_is_read_after_a_restart(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(audit, "FILE_BYTES", 1000)
    entry = WriteEntry(
        at=1.0, action="deploy", deployment="shop", caller="ada", origin="::1", status=201, request_id=""
    )
    writes = WriteLog(tmp_path / "writes.log")
    for number in range(12):
        writes.note(msgspec.structs.replace(entry, request_id=str(number)))
        await writes.flush()
    with (tmp_path / "writes.log").open("ab") as file:
        file.write(b'{"at": 1.0, "acti')  # a line truncated by a power cut
    found = [one.request_id for one in await WriteLog(tmp_path / "writes.log").read(8)]
    assert found == [str(number) for number in range(12)][-len(found) :]
    assert len(found) >= 7
    assert sum(len(writes._path.with_suffix(end).read_bytes()) for end in (".log", ".log.1")) < 2500
