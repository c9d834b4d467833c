"""A registry on the loopback address that writes what `docker push` sends into an OCI layout.

With Docker's own image store, `docker save` exports all layers; `docker push` skips those that the registry has. This
implements only the push of the OCI distribution specification. Other users of the machine can connect, too: nothing can
be downloaded, and each file is named by the digest of its content.
"""

import contextlib
import hashlib
import http.server
import json
import os
import re
import secrets
import socket
import socketserver
import threading
import zlib
from collections.abc import Iterator
from http import HTTPStatus
from pathlib import Path

READ_BYTES = 1 << 20
IDLE_S = 300.0  # Docker keeps a connection open while it reads a layer from its store
_PORTS = range(20000, 32768)  # below the ephemeral ports
_STOP_POLL_S = 0.02
_TLS_HANDSHAKE = b"\x16"
_BLOB = re.compile(r"/v2/.+/blobs/sha256:([0-9a-f]{64})")
_UPLOAD = re.compile(r"/v2/.+/blobs/uploads/([0-9a-f]{32})(?:\?.*)?")
_MANIFEST = re.compile(r"/v2/.+/manifests/[^/]+")


@contextlib.contextmanager
def serve_layout(layout: Path, key: str) -> Iterator[str]:
    """Yield the address of a registry that has the blobs of the layout, and adds further ones. Raises OSError.

    The same `key` gets the same port, if that is free: for a new address, Docker compresses each layer of up to 10 MiB
    again.
    """
    for folder in ("blobs/sha256", "uploads"):
        (layout / folder).mkdir(parents=True, exist_ok=True)
    try:
        server = _Server(layout, _PORTS[zlib.crc32(os.fsencode(key)) % len(_PORTS)])
    except OSError:
        server = _Server(layout, 0)
    with server:
        thread = threading.Thread(target=server.serve_forever, args=(_STOP_POLL_S,), name="registry")
        thread.start()
        try:
            yield f"127.0.0.1:{server.server_address[1]}"
        finally:
            server.shutdown()
            thread.join()


def write_index(layout: Path, digest: str) -> None:
    """Make the pushed manifest with this digest the layout's image. Raises OSError."""
    manifest = (layout / "blobs" / digest.replace(":", "/")).read_bytes()
    entry = {"mediaType": json.loads(manifest).get("mediaType", ""), "digest": digest, "size": len(manifest)}
    (layout / "index.json").write_text(json.dumps({"schemaVersion": 2, "manifests": [entry]}))


class _Server(socketserver.ThreadingTCPServer):
    daemon_threads = True
    allow_reuse_address = True

    def __init__(self, layout: Path, port: int) -> None:
        super().__init__(("127.0.0.1", port), _Handler)
        self.blobs = layout / "blobs" / "sha256"
        self.uploads = layout / "uploads"


class _Handler(http.server.BaseHTTPRequestHandler):
    server: _Server
    timeout = IDLE_S

    def handle(self) -> None:
        """Answer one request. After an error, the closed connection makes the push fail."""
        with contextlib.suppress(OSError, ValueError):
            if self.connection.recv(1, socket.MSG_PEEK) != _TLS_HANDSHAKE:  # Docker tries HTTPS first
                super().handle()

    def log_message(self, *_: object, **__: object) -> None:
        """Log nothing."""

    def do_GET(self) -> None:
        """Answer the check of the API's version."""
        self._answer(HTTPStatus.OK if self.path == "/v2/" else HTTPStatus.NOT_FOUND)

    def do_HEAD(self) -> None:
        """Report whether a blob exists, and its size."""
        match = _BLOB.fullmatch(self.path)
        if match is None or not (blob := self.server.blobs / match[1]).exists():
            self._answer(HTTPStatus.NOT_FOUND)
            return
        headers = {"Docker-Content-Digest": f"sha256:{match[1]}", "Content-Length": str(blob.stat().st_size)}
        self._answer(HTTPStatus.OK, headers)

    def do_POST(self) -> None:
        """Start an upload."""
        self._answer(HTTPStatus.ACCEPTED, {"Location": self.path.partition("?")[0] + secrets.token_hex(16)})

    def do_PATCH(self) -> None:
        """Continue an upload."""
        match = _UPLOAD.fullmatch(self.path)
        if match is None:
            self._answer(HTTPStatus.NOT_FOUND)
            return
        size_bytes = self._append_body(match[1]).stat().st_size
        self._answer(HTTPStatus.ACCEPTED, {"Location": self.path, "Range": f"0-{max(0, size_bytes - 1)}"})

    def do_PUT(self) -> None:
        """Finish an upload, or store a manifest."""
        match = _UPLOAD.fullmatch(self.path)
        if match is None and not _MANIFEST.fullmatch(self.path):
            self._answer(HTTPStatus.NOT_FOUND)
            return
        upload = self._append_body(match[1] if match else secrets.token_hex(16))
        with upload.open("rb") as file:
            name = hashlib.file_digest(file, "sha256").hexdigest()
        upload.replace(self.server.blobs / name)
        self._answer(HTTPStatus.CREATED, {"Docker-Content-Digest": f"sha256:{name}"})

    def _append_body(self, name: str) -> Path:
        """Append the request's body to the upload's file, and return that file. Raises OSError, ValueError."""
        upload = self.server.uploads / name
        with upload.open("ab") as file:
            if "Transfer-Encoding" not in self.headers:
                file.writelines(self._read_pieces(int(self.headers.get("Content-Length", 0))))
                return upload
            while size_bytes := int(self.rfile.readline(READ_BYTES), 16):  # RFC 9112 section 7.1
                file.writelines(self._read_pieces(size_bytes))
                self.rfile.read(2)
            self.rfile.read(2)
        return upload

    def _read_pieces(self, left_bytes: int) -> Iterator[bytes]:
        while left_bytes > 0:
            piece = self.rfile.read(min(left_bytes, READ_BYTES))
            if not piece:
                raise ConnectionError("the body is incomplete")
            left_bytes -= len(piece)
            yield piece

    def _answer(self, status: HTTPStatus, headers: dict[str, str] | None = None) -> None:
        self.send_response(status)
        for name, value in ({"Content-Length": "0"} | (headers or {})).items():
            self.send_header(name, value)
        self.end_headers()
