"""Requests to a remote node that are known beforehand take one round trip."""

import contextlib
import socket
import threading
from collections.abc import Iterator
from types import SimpleNamespace

from zlayer.client.api_client import ApiClient


@contextlib.contextmanager
def remote(*batches: tuple[int, bytes]) -> Iterator[ApiClient]:
    """Yield the client of a server that sends each batch of responses only when it has that number of requests."""
    near, far = socket.socketpair()
    near.settimeout(10)

    def serve() -> None:
        with far, far.makefile("rb") as stream:
            for count, responses in batches:
                for _ in range(count):
                    while stream.readline().strip():
                        pass
                far.sendall(responses)

    thread = threading.Thread(target=serve)
    thread.start()
    transport = SimpleNamespace(
        host="a", where="a", is_remote=True, open=lambda _: near, headers=dict, close=near.close
    )
    with contextlib.closing(ApiClient(transport)) as client:
        yield client
    thread.join()


def response(status: int, body: bytes, *, is_head: bool = False) -> bytes:
    return b"HTTP/1.1 %d X\r\nContent-Length: %d\r\n\r\n%s" % (status, len(body), b"" if is_head else body)


def test_each_response_is_used_once_and_an_error_is_requested_again() -> None:
    chunked = b"HTTP/1.1 200 X\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nb\r\n0\r\n\r\n"
    ahead = response(200, b"a") + chunked + response(429, b"{}")
    with (
        remote((3, ahead), (1, response(200, b"c")), (1, response(200, b"new"))) as client,
        client.read_ahead("GET", ["/a", "/b", "/c"]),
    ):
        assert [client.raw("GET", path) for path in ("/b", "/a", "/c", "/a")] == [b"b", b"a", b"c", b"new"]


def test_no_response_outlives_the_block() -> None:
    ahead = response(404, b"{}", is_head=True) + response(404, b"{}", is_head=True)
    with remote((2, ahead), (1, response(200, b"b", is_head=True))) as client:
        with client.read_ahead("HEAD", ["/a", "/b"]):
            assert not client.exists("/a")
        assert client.exists("/b")
