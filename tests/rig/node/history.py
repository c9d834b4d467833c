"""A shop with a path that can fail, and a client that counts its own requests."""

import http.client
import json
from collections import Counter
from collections.abc import Iterable
from typing import Any

from rig.instance import Instance
from rig.specs import deployment, service

APP = """
import os, socketserver, time
class App(socketserver.StreamRequestHandler):
    def handle(self):
        for line in self.rfile:
            while self.rfile.readline().strip(): pass
            path = line.split()[1].decode()
            status = 404 if path.endswith(".php") else 503 if path == os.environ["CLOSED"] else 200
            if path.partition("?")[0] in (os.environ["BROKEN"], "/never") or "%00" in path: status = 500
            if path.startswith("/report"): time.sleep(0.2)
            os.write(1, f"{'PaymentError' if status == 500 else 'served'} {path}\\n".encode())
            self.wfile.write(b"HTTP/1.1 %d X\\r\\nContent-Length: 0\\r\\n\\r\\n" % status)
socketserver.ThreadingTCPServer(("", 8080), App).serve_forever()
"""


def shop_service(broken: str = "-", closed: str = "-", **more: Any) -> dict[str, object]:
    """Return a service that answers the path `broken` with 500, and `closed` with 503. It logs each request."""
    command = {"entrypoint": ["python3", "-c", APP]}
    return service(command=command, env={"BROKEN": broken, "CLOSED": closed}, stop={"grace": "100ms"}, **more)


def shop(broken: str = "-", closed: str = "-") -> str:
    """Return `shop` with that service as `web`."""
    return deployment("shop", web=shop_service(broken, closed))


def visit(node: Instance, targets: Iterable[str]) -> Counter[int]:
    """Request the targets through the node's proxy, on one connection; return how often each status came."""
    connection, statuses = http.client.HTTPConnection("localhost"), Counter[int]()
    connection.sock, connection.auto_open = node.space.connect("127.0.0.1", 8080, timeout_s=30), 0
    try:
        for target in targets:
            connection.request("GET", target)
            with connection.getresponse() as answer:
                answer.read()
                statuses[answer.status] += 1
    finally:
        connection.close()
    return statuses


def history_of(node: Instance) -> Any:
    """Return the last hour of `shop`, as the API does."""
    answer = node.api("GET", "/api/v1/deployments/shop/history")
    assert answer.status == 200, answer.body
    return json.loads(answer.body)
