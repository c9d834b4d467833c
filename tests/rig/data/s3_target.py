"""A target for backups on loopback: MinIO, which speaks S3."""

import contextlib
import os
import re
import shutil
import signal
import subprocess
import time
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from socket import socket

from rig.namespaces import Namespaces

KEY, SECRET = "AKEXAMPLE", "secret/key+1"
PORT = 19000


def find_program(name: str, folder: str = "targets") -> str:
    """Return the path of a program that Debian does not have. `folder`: its environment of conda-forge, in `build`."""
    path = shutil.which(f"build/{folder}/bin/{name}")
    assert path is not None, f"{name} is missing: install micromamba, and type `make setup-long`"
    return str(Path(path).absolute())


class S3Server:
    """A server in the namespaces of a node. Use as a context manager."""

    address = f"s3:http://127.0.0.1:{PORT}/acme-backups"

    def __init__(self, folder: Path, space: Namespaces) -> None:
        """`folder`: for the stored files."""
        self._folder = folder
        self._space = space
        self._log = folder.parent / "minio.log"

    def __enter__(self) -> "S3Server":
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def start(self, secret: str = SECRET) -> None:
        """Start the server, and wait until it accepts connections."""
        options = ["--quiet", "--address", f"127.0.0.1:{PORT}", "--console-address", f"127.0.0.1:{PORT + 1}"]
        words: Sequence[str] = [find_program("minio"), "server", *options, str(self._folder)]
        environment = {"HOME": str(self._folder.parent), "MINIO_ROOT_USER": KEY, "MINIO_ROOT_PASSWORD": secret}
        environment["MINIO_PROMETHEUS_AUTH_TYPE"] = "public"
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(
                self._space.enter(words), stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=os.environ | environment
            )
        deadline = time.monotonic() + 60
        while not self._answers():
            assert self._process.poll() is None, self._log.read_text()
            assert time.monotonic() < deadline, f"MinIO does not answer\n{self._log.read_text()}"
            with contextlib.suppress(subprocess.TimeoutExpired):
                self._process.wait(0.05)

    def stop(self) -> None:
        """Kill the server; its files stay."""
        self._process.kill()
        self._process.wait()

    def send(self, signal_: signal.Signals) -> None:
        """Send a signal to the server: after SIGSTOP it accepts connections and does not answer."""
        self._process.send_signal(signal_)

    def count_requests(self) -> Counter[str]:
        """Return the number of requests since the start, by S3's name of the operation."""
        with self._space.connect("127.0.0.1", PORT, timeout_s=30) as channel, channel.makefile() as response:
            channel.sendall(b"GET /minio/metrics/v3/api/requests HTTP/1.0\r\nHost: minio\r\n\r\n")
            counters = re.findall(r'^minio_api_requests_total{name="(\w+)".* (\S+)$', response.read(), re.MULTILINE)
        assert counters, "MinIO reports no requests"
        return Counter({name: int(float(count)) for name, count in counters})

    def _answers(self) -> bool:
        try:
            channel: socket = self._space.connect("127.0.0.1", PORT, timeout_s=5)
        except OSError:
            return False
        with channel:
            channel.sendall(b"GET /minio/health/live HTTP/1.0\r\nHost: minio\r\n\r\n")
            return b" 200 " in channel.recv(100)
