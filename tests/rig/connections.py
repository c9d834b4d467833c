"""A server that reports what it sees of its clients, and a client that counts its failures; both run in containers."""

import json
import socket

from rig.instance import Instance
from rig.specs import service

# Answers each line and each datagram with the client's address and $VERSION. Listens after $START_S seconds.
SERVER = """
import os, signal, socketserver, sys, threading, time
port, version = int(os.environ.get("PORT", 7000)), os.environ.get("VERSION", "1")
signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
time.sleep(float(os.environ.get("START_S", 0)))
class Lines(socketserver.StreamRequestHandler):
    def handle(self):
        for _ in self.rfile:
            self.wfile.write(f"{self.client_address[0]} {version}\\n".encode())
class Datagrams(socketserver.DatagramRequestHandler):
    def handle(self):
        self.wfile.write(f"{self.client_address[0]} {version}\\n".encode())
socketserver.ThreadingTCPServer.request_queue_size = 1024
threading.Thread(target=socketserver.UDPServer(("", port), Datagrams).serve_forever).start()
socketserver.ThreadingTCPServer(("", port), Lines).serve_forever()
"""
ASK = """
import socket, sys
kind = socket.SOCK_DGRAM if sys.argv[3] == "udp" else socket.SOCK_STREAM
try:
    family, *_, address = socket.getaddrinfo(sys.argv[1], sys.argv[2], type=kind)[0]
    with socket.socket(family, kind) as client:
        client.settimeout(float(sys.argv[4]))
        client.connect(address)
        client.send(b"?\\n")
        print(client.recv(100).decode().split()[0])
except OSError as exc:
    print(type(exc).__name__)
"""
# Uses each of $TARGETS (KIND:HOST:PORT) all the time, and reports its counts to whoever connects to port 9000.
CLIENT = """
import http.client, json, os, signal, socket, threading, time
signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
counts = {target: {"ok": 0, "lost": 0, "failed": [], "seen": ""} for target in os.environ["TARGETS"].split()}
def ask(client):
    client.sendall(b"?\\n")
    return client.recv(100).decode() or client.getpeername()[99]
def answers(kind, host, port):
    if kind == "new":
        while True:
            with socket.create_connection((host, port), 60) as client:
                yield ask(client)
    elif kind == "http":
        client = http.client.HTTPConnection(host, port, timeout=60)
        while True:
            client.request("GET", "/")
            answer = client.getresponse()
            answer.read()
            assert answer.status == 200, answer.status
            yield ""
    with socket.socket(type=socket.SOCK_DGRAM if kind == "udp" else socket.SOCK_STREAM) as client:
        client.settimeout(2 if kind == "udp" else 600)
        client.connect((host, port))
        while True:
            try:
                yield ask(client)
            except TimeoutError:  # a lost datagram: the next one comes from the same port
                counts[f"{kind}:{host}:{port}"]["lost"] += 1
            if kind == "waits":
                client.recv(1)
def run(target):
    kind, host, port = target.split(":")
    while True:
        try:
            for seen in answers(kind, host, int(port)):
                counts[target]["ok"] += 1
                counts[target]["seen"] = seen.strip()
                time.sleep(0.02)
        except Exception as exc:
            counts[target]["failed"].append(repr(exc))
            time.sleep(0.02)
for target in counts:
    threading.Thread(target=run, args=(target,), daemon=True).start()
with socket.create_server(("", 9000)) as reports:
    while True:
        with reports.accept()[0] as reader:
            try:
                reader.sendall(json.dumps(counts).encode())
            except OSError:
                pass
"""


def program(code: str) -> dict[str, object]:
    """Return the `command` of a service that runs Python code."""
    return {"entrypoint": ["/usr/bin/python3", "-c", code], "args": []}


def server(port: int = 7000, env: dict[str, str] | None = None, **more: object) -> dict[str, object]:
    """Return a service with SERVER and internal endpoints for TCP and UDP; `more` as for `service`."""
    fields: dict[str, object] = {
        "command": program(SERVER),
        "env": {"PORT": str(port), **(env or {})},
        "endpoints": ports(port),
        "health": {"interval": "200ms", "retries": 100, "check": {"type": "tcp", "port": port}},
    }
    return service() | fields | more


def ports(port: int = 7000, **more: object) -> list[dict[str, object]]:
    """Return the endpoints of `server` with more fields."""
    return [{"name": kind, "protocol": kind, "port": port, **more} for kind in ("tcp", "udp")]


def client(*targets: str, **more: object) -> dict[str, object]:
    """Return a service with CLIENT. Kinds of targets: `new` connections; one `open` connection; one that `waits` for a
    second answer; one `udp` socket; one `http` connection with keep-alive."""
    health = {"interval": "1s", "check": {"type": "tcp", "port": 9000}}
    depends = [{"service": name, "condition": "ready"} for name in sorted({one.split(":")[1] for one in targets})]
    fields = {"command": program(CLIENT), "env": {"TARGETS": " ".join(targets)}, "endpoints": [], "health": health}
    return service() | fields | {"depends": depends} | more


class Counts:
    """What a replica of `client` has counted so far. `node`: where it runs; `admin`: a server."""

    def __init__(self, node: Instance, name: str, admin: Instance | None = None) -> None:
        self._node = node
        self.address: str = (admin or node).replicas(name)[0]["address4"]

    def read(self) -> dict[str, dict[str, object]]:
        """Return `ok`, `lost` (datagrams), `failed` and the last answer (`seen`) of each target."""
        with self._node.space.connect(self.address, 9000) as reports, reports.makefile("rb") as text:
            counts: dict[str, dict[str, object]] = json.load(text)
            return counts

    def failures(self) -> dict[str, object]:
        """Wait until each target has answered again, then return the errors of those that had any."""
        before = {target: counts["ok"] for target, counts in self.read().items() if not target.startswith("waits")}
        self._node.wait(lambda: all(self.read()[key]["ok"] != ok for key, ok in before.items()), "more answers")
        return {target: counts["failed"] for target, counts in self.read().items() if counts["failed"]}

    def wait_to_see(self, target: str, answer: str) -> None:
        """Wait until the target's answer starts with this text."""
        self._node.wait(lambda: str(self.read()[target]["seen"]).startswith(answer), f"{target}: {answer}")


def seen_from_container(
    node: Instance, replica: str, host: str, port: int, kind: str = "tcp", wait_s: float = 10
) -> str:
    """Return the address that SERVER sees of a replica, or the name of the client's error."""
    return node.zlayer(
        "exec", replica, "--", "/usr/bin/python3", "-c", ASK, host, str(port), kind, str(wait_s)
    ).stdout.strip()


def ask_line(connection: socket.socket) -> list[str]:
    """Return the address that SERVER sees on this connection, and its version."""
    connection.sendall(b"?\n")
    return connection.recv(100).decode().split()
