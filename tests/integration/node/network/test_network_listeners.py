"""The ports on which a network namespace listens."""

import contextlib
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from rig.namespaces import CLONE_NEWNET, unshare

from zlayer.node.network import list_reachable_ports

pytestmark = pytest.mark.root

IP_FREEBIND = 15


def test_listeners_on_loopback_are_left_out() -> None:
    def find() -> set[int]:
        unshare(CLONE_NEWNET)
        with contextlib.ExitStack() as stack, Path(f"/proc/{threading.get_native_id()}/ns/net").open("rb") as namespace:
            for port, address in enumerate(("", "::", "192.0.2.127", "127.0.0.11", "::1", "::ffff:127.0.0.1"), 8001):
                one = stack.enter_context(socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET))
                one.setsockopt(socket.SOL_IP, IP_FREEBIND, 1)
                one.bind((address, port))
                one.listen()
            return list_reachable_ports(namespace.fileno(), 5)

    with ThreadPoolExecutor(1) as thread:
        assert thread.submit(find).result() == {8001, 8002, 8003}
