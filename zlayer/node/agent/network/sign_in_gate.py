"""Runs the gate of this node (zlayer.security.gate.gate) while endpoints have `auth: {oidc: …}`.

The gate outlives this process, so that people reach their applications during an upgrade. Another release replaces it.
"""

import contextlib
import logging
import os
import socket
import sys
from collections.abc import Mapping
from pathlib import Path

import msgspec

from zlayer import __version__
from zlayer.base import system_calls
from zlayer.base.files import write_atomically
from zlayer.base.process import network_environment
from zlayer.model.deployment import Timeouts
from zlayer.model.edge.http_rules import GATE, MACHINE, OidcAuth
from zlayer.model.edge.routing import Backend, Listener, Route, Routing
from zlayer.model.ids import AllocationId
from zlayer.model.security.certificates import NodeCertificates
from zlayer.node.runtime import ProcessRef, is_alive, start_ticks
from zlayer.security.gate import GateConfig, Policy, make_policy, policy_id, session_key

log = logging.getLogger(__name__)

_PORT = 65535  # at the address of the DNS service, where nothing else listens on it. Containers cannot reach it
_SOCKET_FD = 3


class SignInGate:
    """The gate of one node. `path`: its settings. They contain client secrets, so the file must be in memory.
    `log_path`: where the gate writes who signed in."""

    def __init__(self, path: Path, log_path: Path) -> None:
        self._path = path
        self._log_path = log_path
        self._pid = 0  # of the gate, if this process has started it
        self._config: GateConfig | None = None
        with contextlib.suppress(FileNotFoundError, msgspec.MsgspecError):
            self._config = msgspec.msgpack.decode(path.read_bytes(), type=GateConfig)
        # The data plane asks for the former policies until it has the new routing
        self._former: Mapping[str, Policy] = self._config.policies if self._config is not None else {}

    @property
    def is_down(self) -> bool:
        """Whether the gate is needed and does not run."""
        return self._config is not None and not self._is_running(self._config)

    def complete(self, routing: Routing, certificates: NodeCertificates, address: str) -> Routing:
        """Return the routing with the gate, which is started if necessary. `address`: where the data plane may listen.

        Nobody enters an endpoint whose provider was removed. Raises OSError.
        """
        providers = {provider.record.name: provider for provider in certificates.providers}
        policies: dict[str, Policy] = {}

        def complete(route: Route) -> Route:
            auth = route.rules.auth
            if not isinstance(auth, OidcAuth) or auth.provider not in providers:
                return route
            policy = make_policy(providers[auth.provider], auth.users, route.path, auth.users_since)
            name = policy_id(policy)
            policies[name] = policy
            auth = msgspec.structs.replace(auth, gate_path=f"/{name}", session_keys=keys)
            return msgspec.structs.replace(route, rules=msgspec.structs.replace(route.rules, auth=auth))

        tickets = certificates.tickets
        if not providers or tickets is None:
            self._stop()
            return routing
        keys = tuple(session_key(key) for key in (tickets.current, tickets.previous, tickets.next) if key is not None)
        listeners = tuple(
            msgspec.structs.replace(listener, routes=tuple(map(complete, listener.routes)))
            for listener in routing.listeners
        )
        if not policies:
            self._stop()
            return routing
        port = self._run(keys, policies)
        return msgspec.structs.replace(routing, listeners=(*listeners, _gate_listener(address, port)))

    def _run(self, keys: tuple[bytes, ...], policies: Mapping[str, Policy]) -> int:
        """Give the gate its settings, and return its port."""
        config = self._config
        if config is None or config.release != __version__ or not self._is_running(config):
            port, self._pid = _start_gate(self._path, config.port if config is not None else 0)
            ticks = start_ticks(self._pid) or 0
            config = GateConfig(
                port=port, pid=self._pid, start_ticks=ticks, release=__version__, keys=keys, policies={}
            )
            log.info("sign-in process started", extra={"pid": self._pid, "port": port})
        self._config = msgspec.structs.replace(
            config, keys=keys, policies={**self._former, **policies}, log=str(self._log_path)
        )
        self._former = policies
        write_atomically(self._path, msgspec.msgpack.encode(self._config), is_durable=False)
        return config.port

    def _is_running(self, config: GateConfig) -> bool:
        if self._pid and os.waitpid(self._pid, os.WNOHANG) != (0, 0):
            self._pid = 0
        return is_alive(ProcessRef(config.pid, config.start_ticks))

    def _stop(self) -> None:
        if self._config is not None:
            self._path.unlink(missing_ok=True)  # the gate exits
            self._config = None


def _start_gate(path: Path, port: int) -> tuple[int, int]:
    """Start a process that outlives this one. Return its port, if possible the given one, and its pid."""
    with socket.socket() as listener:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            listener.bind(("127.0.0.1", port))
        except OSError:  # in use, perhaps by the gate of another release
            listener.bind(("127.0.0.1", 0))
        listener.listen(1024)
        files = (
            *((os.POSIX_SPAWN_OPEN, fd, os.devnull, os.O_RDWR, 0) for fd in (0, 1, 2)),
            (os.POSIX_SPAWN_DUP2, listener.fileno(), _SOCKET_FD),
        )
        argv = [sys.executable, "-I", "-m", "zlayer.security.gate.gate", str(path)]
        pid = system_calls.spawn_in_new_session(argv, network_environment(), files)
        return listener.getsockname()[1], pid


def _gate_listener(address: str, port: int) -> Listener:
    """Return a listener whose endpoint leads to the gate: the data plane asks endpoints only."""
    backend = Backend(allocation=AllocationId("machine-sign-in"), address4="127.0.0.1", address6="", port=port)
    route = Route(
        deployment=MACHINE,
        service=MACHINE,
        endpoint=GATE.rpartition("/")[2],
        hosts=(),
        path="/",
        strip_prefix=False,
        lb="round_robin",
        retries=1,
        timeouts=Timeouts(),
        max_body_bytes=None,
        backends=(backend,),
    )
    return Listener(address=address, port=_PORT, internal=True, routes=(route,))
