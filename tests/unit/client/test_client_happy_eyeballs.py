"""Connecting to the fastest of several addresses."""

import socket
from collections.abc import Iterator
from contextlib import ExitStack, closing

import pytest

from zlayer.client.happy_eyeballs import connect_to_any

LOOPBACK = "127.0.0.1"


@pytest.fixture
def answering() -> Iterator[tuple[str, int]]:
    with socket.create_server((LOOPBACK, 0)) as listener:
        yield listener.getsockname()


@pytest.fixture
def silent() -> Iterator[tuple[str, int]]:
    """An address whose accept queue is full, so that the kernel does not answer."""
    with ExitStack() as opened:
        listener = opened.enter_context(socket.create_server((LOOPBACK, 0), backlog=0))
        for _ in range(3):
            waiting = opened.enter_context(socket.socket())
            waiting.setblocking(False)
            waiting.connect_ex(listener.getsockname())
        yield listener.getsockname()


@pytest.fixture
def closed() -> Iterator[tuple[str, int]]:
    with socket.socket() as bound:  # and not listening
        bound.bind((LOOPBACK, 0))
        yield bound.getsockname()


def test_an_address_that_does_not_answer_delays_no_other(silent: tuple[str, int], answering: tuple[str, int]) -> None:
    problems: list[str] = []
    with closing(connect_to_any([silent, answering], 1000.0, problems)) as connections, next(connections) as connection:
        assert connection.getpeername() == answering
        assert connection.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
    assert problems == []


def test_each_unreachable_address_is_reported_with_its_reason(silent: tuple[str, int], closed: tuple[str, int]) -> None:
    problems: list[str] = []
    assert list(connect_to_any([closed, silent], 1.0, problems)) == []
    assert problems == [
        f"{LOOPBACK} port {closed[1]}: Connection refused",
        f"{LOOPBACK} port {silent[1]}: no answer in 1 s",
    ]
