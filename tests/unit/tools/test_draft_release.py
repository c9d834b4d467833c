"""Which files `make draft-release` uploads, and when it refuses. The real `gh` sends its requests to a unix socket."""

import json
import os
import shutil
import socketserver
import subprocess
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, urlsplit

import pytest

from zlayer import __version__

ROOT = Path(__file__).parents[3]
TAG = f"v{__version__}"
API = "https://api.github.test/repos/acme/zlayer/releases/1"
FILES = (
    "install.sh",
    "release.json",
    f"zlayer-{__version__}-linux-amd64.tar.xz",
    f"zlayer-{__version__}-linux-arm64.tar.xz",
    f"zlayer_client-{__version__}-py3-none-any.whl",
)


class GitHub(socketserver.ThreadingUnixStreamServer):
    """One repository with the tag, and at most one release (docs.github.com/rest/releases)."""

    def __init__(self, path: Path) -> None:
        super().__init__(str(path), Handler)
        self.release: dict[str, Any] = {}
        self.uploads: list[str] = []

    def respond(self, method: str, url: str, body: bytes) -> tuple[int, object]:
        path = urlsplit(url).path
        if path.endswith("/graphql") and b"qualifiedName" in body:
            return 200, {"data": {"repository": {"ref": {"id": "1"}}}}
        if path.endswith("/graphql"):  # only this API finds a draft by its tag
            found = {"databaseId": 1, "isDraft": self.release["draft"]} if self.release else None
            return 200, {"data": {"repository": {"release": found}}}
        if path.endswith("/assets"):
            self.uploads += parse_qs(urlsplit(url).query)["name"]
            return 201, {}
        if method == "POST":
            self.release = json.loads(body) | {"id": 1, "url": API, "upload_url": f"{API}/assets{{?name,label}}"}
            return 201, self.release
        is_visible = self.release and (path.endswith("/1") or not self.release["draft"])
        return (200, self.release) if is_visible else (404, {})


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        status, value = self.server.respond(self.command, self.path, body)
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(value).encode())

    do_POST = do_GET  # noqa: N815

    def log_message(self, *_: object) -> None:
        pass


@pytest.fixture
def github(tmp_path: Path) -> Iterator[GitHub]:
    (tmp_path / "config.yml").write_text(f"version: 1\nhttp_unix_socket: {tmp_path}/s\n")
    for name in FILES:
        (tmp_path / name).write_text(name)
    with GitHub(tmp_path / "s") as server:
        thread = threading.Thread(target=server.serve_forever, args=[0.05])
        thread.start()
        yield server
        server.shutdown()
        thread.join()


def draft(folder: Path, tag: str = TAG) -> subprocess.CompletedProcess[str]:
    env = {"PATH": f"{ROOT}/build/github/bin:{os.environ['PATH']}", "HOME": str(folder), "GH_CONFIG_DIR": str(folder)}
    env |= {"GH_REPO": "github.test/acme/zlayer", "GH_ENTERPRISE_TOKEN": "for-this-test", "DO_NOT_TRACK": "1"}
    argv = ["make", "-s", "draft-release", f"TAG={tag}", f"DIST={folder}"]
    return subprocess.run(argv, cwd=ROOT, env=env, capture_output=True, text=True, timeout=60)


@pytest.mark.long
def test_a_draft_gets_all_files_again_until_it_is_published(github: GitHub, tmp_path: Path) -> None:
    has_gh = shutil.which("gh") or shutil.which("gh", path=ROOT / "build/github/bin")
    assert has_gh, "gh is missing: install micromamba, and type `make setup-long`"
    for count in (1, 2):
        done = draft(tmp_path)
        assert (done.returncode, sorted(github.uploads)) == (0, sorted(FILES * count)), done.stderr
    notes = github.release["body"]
    assert (github.release["draft"], bool(notes.strip()), "\n## " in notes) == (True, True, False)
    github.release["draft"] = False
    assert ("is published" in draft(tmp_path).stderr, len(github.uploads)) == (True, 2 * len(FILES))


def test_a_wrong_tag_or_a_missing_file_is_refused(github: GitHub, tmp_path: Path) -> None:
    assert f"Use TAG={TAG}" in draft(tmp_path, "v0.0.1").stderr
    (tmp_path / FILES[3]).unlink()
    assert (f"{FILES[3]}. Type: make release" in draft(tmp_path).stderr, github.release) == (True, {})
