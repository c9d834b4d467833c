"""Finds the ports on which a container listens. A compose file need not name them, and a worker often has the image,
and so the EXPOSE, of a server."""

import asyncio
import contextlib
from collections.abc import Callable
from pathlib import Path

from zlayer.base.clock import Clock
from zlayer.errors import NetworkError
from zlayer.node.agent.health.docker_health_core import LISTEN_WAIT_S, list_listeners
from zlayer.node.network import list_reachable_ports

_KERNEL_S = 5.0
_MAX_PORTS = 4  # each takes one of the proxy's listeners
_FIRST_RANDOM_PORT = 32768  # the default of ip_local_port_range: the next replica would get another one
_GRPC_PORT = 50051  # in that range, but the port of all examples of gRPC
_PAUSES_S = (0.25, 300.0)  # polled, more rarely as the container ages: the kernel has no event for a new listener


def read_ports(pid: int) -> set[int]:
    """Return the TCP ports at which other containers reach the process' network namespace."""
    with contextlib.suppress(OSError, NetworkError), Path(f"/proc/{pid}/ns/net").open("rb") as namespace:
        return list_reachable_ports(namespace.fileno(), _KERNEL_S)
    ports = set[int]()  # without the module tcp_diag. Slow: each read walks the connection table of the whole machine
    for name in ("tcp", "tcp6"):  # listening sockets come first
        with contextlib.suppress(OSError), Path(f"/proc/{pid}/net/{name}").open() as table:
            ports |= list_listeners(table.read(1 << 16))
    return ports


async def watch_ports(
    pid: int, started_at: float, known: tuple[int, ...] | None, clock: Clock, note: Callable[[tuple[int, ...]], None]
) -> None:
    """Call `note` with each new value of `AllocationStatus.ports`; never returns."""
    while True:
        found = sorted(await asyncio.to_thread(read_ports, pid))
        ports = tuple(port for port in found if port < _FIRST_RANDOM_PORT or port == _GRPC_PORT)[:_MAX_PORTS]
        age_s = abs(clock.now() - started_at)
        if ports != known and (ports or (known is None and age_s >= LISTEN_WAIT_S)):
            note(known := ports)
        await clock.sleep(min(max(age_s / (16 if known is None else 1), _PAUSES_S[0]), _PAUSES_S[1]))
