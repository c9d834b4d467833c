"""A real ACME server (pebble) and its DNS server (pebble-challtestsrv), on loopback or in the namespaces of a test."""

import contextlib
import json
import os
import secrets
import shutil
import socket
import subprocess
import tempfile
import time
from collections import deque
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from rig.namespaces import need
from zlayer.security.keys import Authority, create_authority

READY_S = 45.0
PORT_TRIES = 5


_recent_ports: deque[int] = deque(maxlen=1000)  # a test may choose the ports of several servers before any binds them


def free_ports(count: int) -> list[int]:
    """Return random free ports below the ephemeral range."""
    found: list[int] = []
    while len(found) < count:
        port = 20_000 + secrets.randbelow(10_000)
        if port in found or port in _recent_ports:
            continue
        with contextlib.closing(socket.socket()) as probe, contextlib.suppress(OSError):
            probe.bind(("127.0.0.1", port))
            found.append(port)
    _recent_ports.extend(found)
    return found


class PortTakenError(AssertionError):
    """Another process took one of the ports first."""


class Pebble:
    """Use as a context manager. `enter` runs both programs in other namespaces; `http` and `tls` are the ports on which
    pebble validates challenges."""

    def __init__(
        self,
        *,
        enter: Any = None,
        http: int = 0,
        tls: int = 0,
        nonce_reject: int = 5,
        always_valid: bool = False,
        external: dict[str, str] | None = None,
        ocsp_url: str = "",
        name_server: str = "",
        more_names: Sequence[str] = (),
    ) -> None:
        self._names = ["localhost", "127.0.0.1", *more_names]  # of pebble's own TLS certificate
        self._name_server = name_server  # ADDRESS:PORT; empty: the test DNS server
        self._pebble = need("pebble", "pebble")
        self._dns = need("pebble-challtestsrv", "pebble")
        self._enter = enter or (lambda argv: argv)
        self.folder = Path(tempfile.mkdtemp(prefix="zt-pebble-"))
        self._fixed_ports = (http, tls)
        self._settings = {
            "ocspResponderURL": ocsp_url,
            "externalAccountBindingRequired": external is not None,
            "externalAccountMACKeys": external or {},
        }
        self._children: list[subprocess.Popen[bytes]] = []
        self._env = {
            "PEBBLE_VA_NOSLEEP": "1",
            "PEBBLE_WFE_NONCEREJECT": str(nonce_reject),
            "PEBBLE_AUTHZREUSE": "0",
            **({"PEBBLE_VA_ALWAYS_VALID": "1"} if always_valid else {}),
        }
        self.log = self.folder / "pebble.log"

    def __enter__(self) -> "Pebble":
        try:
            for tries_left in reversed(range(PORT_TRIES)):
                self._configure()
                try:
                    self._start_dns()
                    self.start()
                    if self._children[0].poll() is not None:
                        raise PortTakenError((self.folder / "dns.log").read_text())
                    return self
                except PortTakenError:
                    self._end()
                    if not tries_left:
                        raise
            raise AssertionError("the last try returns or raises")
        except BaseException:
            self._end()
            shutil.rmtree(self.folder)
            raise

    def __exit__(self, *error: object) -> None:
        if error[0] is not None and self.log.exists():
            print(f"--- pebble\n{self.log.read_text()[-6000:]}")
        self._end()
        shutil.rmtree(self.folder)

    def _configure(self) -> None:
        """Choose ports and write pebble's configuration. Its TLS certificate is signed by a CA that only the test
        knows."""
        port, management, dns, dns_management, free_http, free_tls = free_ports(6)
        self.http, self.tls = self._fixed_ports[0] or free_http, self._fixed_ports[1] or free_tls
        self.directory = f"https://127.0.0.1:{port}/dir"
        self._management, self._dns_management = management, dns_management
        self._dns_address = f"127.0.0.1:{dns}"
        now = time.time()
        certificate, key = create_authority("test web CA", now)
        leaf = Authority(certificate, key).issue(self._names, now=now, life_s=7 * 86400)
        self.ca_bundle = self._write("web-ca.pem", certificate)
        config = {
            "listenAddress": f"127.0.0.1:{port}",
            "managementListenAddress": f"127.0.0.1:{management}",
            "certificate": self._write("web.pem", leaf.chain_pem),
            "privateKey": self._write("web.key", leaf.key_pem.decode()),
            "httpPort": self.http,
            "tlsPort": self.tls,
            **self._settings,
        }
        self._config = self._write("pebble.json", json.dumps({"pebble": config}))

    def _start_dns(self) -> None:
        answers = ("-defaultIPv4", "127.0.0.1", "-defaultIPv6", "", "-dns01", self._dns_address)
        others = ("-http01", "", "-https01", "", "-tlsalpn01", "", "-management", f"127.0.0.1:{self._dns_management}")
        self._spawn([self._dns, *answers, *others], "dns.log")

    def _end(self) -> None:
        while self._children:
            child = self._children.pop()
            child.kill()
            child.wait()

    def start(self) -> None:
        """Start pebble. It keeps no state, and its CA is a new one each time."""
        child = self._spawn(
            [self._pebble, "-config", self._config, "-dnsserver", self._name_server or self._dns_address], "pebble.log"
        )
        deadline = time.monotonic() + READY_S
        while True:
            if child.poll() is not None:
                log = self.log.read_text()
                raise (PortTakenError if "address already in use" in log else AssertionError)(log)
            with contextlib.suppress(OSError, AssertionError):
                self.root_pem()
                return
            assert time.monotonic() < deadline, f"pebble does not answer\n{self.log.read_text()}"
            time.sleep(0.05)

    def kill(self) -> None:
        """Send SIGKILL to pebble alone."""
        child = self._children.pop()
        child.kill()
        child.wait()

    def root_pem(self) -> str:
        return self._ask("roots/0")

    def intermediate_pem(self) -> str:
        return self._ask("intermediates/0")

    def intermediate_key_pem(self) -> str:
        return self._ask("intermediate-keys/0")

    def status_of(self, serial: str) -> str:
        """Return "Valid" or "Revoked"."""
        return str(json.loads(self._ask(f"cert-status-by-serial/{serial}"))["Status"])

    def orders(self) -> int:
        """Return the number of orders since pebble's start."""
        return self.log.read_text().count("Added order ")

    def issued(self) -> int:
        """Return the number of issued certificates since pebble's start."""
        return self.log.read_text().count("Issued certificate serial ")

    def _ask(self, path: str) -> str:
        """Request a path of pebble's management API with curl, which also works inside other namespaces."""
        url = f"https://127.0.0.1:{self._management}/{path}"
        argv = self._enter(["curl", "-sS", "--fail", "--max-time", "5", "--cacert", self.ca_bundle, url])
        done = subprocess.run(argv, capture_output=True, text=True, timeout=10)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def _spawn(self, argv: Sequence[str], log: str) -> subprocess.Popen[bytes]:
        with (self.folder / log).open("ab") as output:
            child = subprocess.Popen(
                self._enter(list(argv)),
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                env={**os.environ, **self._env},
                start_new_session=True,
            )
        self._children.append(child)
        return child

    def _write(self, name: str, text: str) -> str:
        path = self.folder / name
        path.write_text(text)
        return str(path)
