"""Containers do not inherit the umask and ignored signals of the shell that starts `zlayer serve`."""

import contextlib
import os
import signal
from collections.abc import Iterator

import pytest
from rig.instance import Instance

pytestmark = pytest.mark.root

SPEC = """\
version: v1
deployment: shop
services:
  web:
    image: {name: 127.0.0.1:3675/zlayer/web:v1}
    user: "1000:1001"
    files: [{target: /run/secrets/key, content: words, mode: "0400"}]
    command: {entrypoint: [sh, -c, "umask; grep SigIgn /proc/self/status; cat /run/secrets/key; exec sleep 1000"]}
"""

NUMBERS = (signal.SIGINT, signal.SIGQUIT, signal.SIGHUP)


@contextlib.contextmanager
def started_in_the_background_of_a_hardened_server() -> Iterator[None]:
    """Start children with umask 077 and the ignored signals of `nohup` and of a script's `&`."""
    handlers = {number: signal.signal(number, signal.SIG_IGN) for number in NUMBERS}
    umask = os.umask(0o077)
    try:
        yield
    finally:
        os.umask(umask)
        for number, handler in handlers.items():
            signal.signal(number, handler)


@pytest.mark.long
def test_containers_inherit_neither_umask_nor_ignored_signals(instance: Instance) -> None:
    with started_in_the_background_of_a_hardened_server():
        instance.start(warm=False)
    instance.deploy(SPEC)
    umask, ignored, words = [line.split()[-1] for line in instance.zlayer("logs", "shop/web").stdout.splitlines()]
    assert (umask, words) == ("0022", "words")
    assert not [number.name for number in NUMBERS if int(ignored, 16) >> (number - 1) & 1]
