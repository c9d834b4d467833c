"""A link that fails during an upload is not blamed on the server."""

import socket
from types import SimpleNamespace

import pytest

from zlayer.client.api_client import ApiClient
from zlayer.errors import UnreachableError


def test_the_error_names_the_lost_connection():
    near, far = socket.socketpair()
    link = SimpleNamespace(
        host="node", where="ssh://node", is_remote=True, open=lambda _: near, headers=dict, advice=str
    )

    def read_pieces():
        yield b"first"
        far.close()
        yield b"second"

    with near, far, pytest.raises(UnreachableError, match="the connection was lost during an upload"):
        ApiClient(link).upload("/api/v1/content/a", read_pieces())
