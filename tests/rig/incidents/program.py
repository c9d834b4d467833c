"""The program of the shop's containers: `serve`, `work`, or `sql STATEMENT`. It needs only Python's standard library,
so it speaks the simple query protocol of PostgreSQL itself.

`POST /MODE` at a replica makes it misbehave. The file /tmp/broken makes its next start fail.
"""

import http.server
import os
import socket
import struct
import sys
import time
import urllib.request
from pathlib import Path

BROKEN = Path("/tmp/broken")


def query(statement: str, timeout_s: float | None = 1.0) -> None:
    """Run one statement. Raises OSError."""
    with socket.create_connection(("db", 5432), timeout_s) as connection, connection.makefile("rb") as answers:
        login = struct.pack("!i", 3 << 16) + b"user\0postgres\0\0"
        text = statement.encode() + b"\0"
        for message in (struct.pack("!i", len(login) + 4) + login, b"Q" + struct.pack("!i", len(text) + 4) + text):
            connection.sendall(message)
            while (head := answers.read(5))[:1] != b"Z":
                if len(head) < 5:
                    raise OSError("the database has closed the connection")
                body = answers.read(struct.unpack("!i", head[1:])[0] - 4)
                if head[:1] == b"E":
                    raise OSError(body.replace(b"\0", b" ").decode())
            answers.read(1)  # the state of the transaction
        connection.sendall(b"X\0\0\0\4")


class App(http.server.BaseHTTPRequestHandler):
    mode = "ok"

    def do_POST(self) -> None:
        App.mode = self.path[1:]
        self.answer(200)
        hoard = []
        while App.mode == "leak":
            hoard.append(b"x" * 2**23)
        if App.mode == "break":
            BROKEN.touch()
        if App.mode in ("break", "exit"):
            os._exit(1)

    def do_GET(self) -> None:
        while App.mode == "hang":
            time.sleep(0.2)
        try:
            self.answer(self.find_status())
        except OSError as exc:
            print(f"{self.path} failed: {exc}", flush=True)
            self.answer(500)

    def find_status(self) -> int:
        if App.mode == "fail":
            raise OSError("a bug")
        if self.path == "/books":
            query("set lock_timeout = 50; insert into visits select repeat('x', 1000)")
            urllib.request.urlopen(os.environ["API_URL"], timeout=0.7).close()
        elif self.path == "/orders":
            time.sleep(3 if App.mode == "slow" else 0)
            query("table " + os.environ["ORDERS"])
        return 200 if self.path in ("/", "/books", "/orders") else 404

    def answer(self, status: int) -> None:
        self.wfile.write(b"HTTP/1.0 %d X\r\nContent-Length: 0\r\n\r\n" % status)


def load_settings() -> None:
    if BROKEN.exists() or "BROKEN" in os.environ:
        raise TypeError("the setting PORT is no number")


def main(command: str, *arguments: str) -> None:
    try:
        load_settings()
    except TypeError as exc:  # as with gunicorn, the last lines do not name the error
        sys.exit(f"TypeError: {exc}\n" + "the worker failed to boot\n" * 25)
    if command == "sql":
        query(arguments[0], None)
    elif command == "work":
        time.sleep(99999)
    else:
        time.sleep(float(os.environ.get("START_S", "0")))
        socket.getfqdn = str
        http.server.ThreadingHTTPServer.handle_error = lambda *_: None
        http.server.ThreadingHTTPServer(("", 8080), App).serve_forever()


if __name__ == "__main__":
    main(*sys.argv[1:])
