"""The API's unix socket: its permissions, which files it replaces, and which it never changes."""

import asyncio
import re
import stat
from pathlib import Path

import pytest
from rig.control.control_plane import serving

from zlayer.api import bind_unix
from zlayer.errors import AlreadyRunningError


async def test_only_owner_and_group_can_use_the_socket(tmp_path: Path) -> None:
    async with serving(tmp_path, controllers=False) as api:
        assert stat.S_IMODE(api.socket.stat().st_mode) == 0o660


def test_the_socket_of_a_dead_process_is_replaced(tmp_path: Path) -> None:
    bind_unix(tmp_path / "s").close()
    bind_unix(tmp_path / "s").close()


def test_a_file_that_is_no_socket_is_left_unchanged(tmp_path: Path) -> None:
    (tmp_path / "s").write_text("precious")
    with pytest.raises(AlreadyRunningError, match="not a socket"):
        bind_unix(tmp_path / "s")
    assert (tmp_path / "s").read_text() == "precious"


def test_a_missing_folder_is_named(tmp_path: Path) -> None:
    with pytest.raises(AlreadyRunningError) as raised:
        bind_unix(tmp_path / "none" / "s")
    assert str(tmp_path / "none" / "s") in str(raised.value)


async def test_one_connection_serves_many_requests(tmp_path: Path) -> None:
    """Tests keep-alive and the order of pipelined requests."""
    async with serving(tmp_path, controllers=False) as api:
        heads = [f"GET {path} HTTP/1.1\r\nHost: x\r\n" for path in ("/livez", "/nope", "/readyz")]
        data = ("\r\n".join(heads) + "Connection: close\r\n\r\n").encode()
        assert re.findall(rb"HTTP/1.1 (\d+)", await api.raw(data)) == [b"200", b"404", b"200"]


async def test_silent_clients_do_not_delay_others(tmp_path: Path) -> None:
    async with serving(tmp_path, controllers=False) as api, asyncio.TaskGroup() as group:
        for _ in range(50):
            reader, writer = await asyncio.open_unix_connection(str(api.socket))
            group.create_task(_close(writer))
            del reader
        assert (await api.get("/livez")).status == 200


async def _close(writer: asyncio.StreamWriter) -> None:
    writer.close()
    await writer.wait_closed()


async def test_a_request_without_a_host_is_answered(tmp_path: Path) -> None:
    async with serving(tmp_path, controllers=False) as api:
        assert (await api.raw(b"GET /livez HTTP/1.1\r\nConnection: close\r\n\r\n")).startswith(b"HTTP/1.1 200 ")


async def test_an_unknown_upgrade_with_a_body_gets_one_response(tmp_path: Path) -> None:
    hidden = b"GET /readyz HTTP/1.1\r\nHost: x\r\n\r\n"
    head = b"GET /nope HTTP/1.1\r\nHost: x\r\nConnection: upgrade\r\nUpgrade: h2c\r\nContent-Length: %d\r\n\r\n"
    async with serving(tmp_path, controllers=False) as api:
        assert re.findall(rb"HTTP/1.1 (\d+)", await api.raw(head % len(hidden) + hidden)) == [b"404"]
