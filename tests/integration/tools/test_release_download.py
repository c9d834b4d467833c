"""The laptop downloads a release's archive for a server that cannot, checks it, and keeps it."""

import http.server
import threading
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import msgspec
import pytest
from rig.cli.release import PROCESSOR, write_release
from rig.security.issuer import Issuer

from zlayer.cli.remote import release
from zlayer.cli.remote.release import ReleaseSource
from zlayer.errors import ConfigError, UnreachableError


@pytest.fixture
def server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[http.server.ThreadingHTTPServer]:
    """A release page on loopback, and a command line that belongs to this release."""
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    monkeypatch.setattr(release, "_OWN_FOLDER", tmp_path / "dist")
    handler = partial(http.server.SimpleHTTPRequestHandler, directory=str(tmp_path / "dist"))
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as running:
        write_release(tmp_path / "dist", "1.0.0", url=f"http://127.0.0.1:{running.server_port}")
        threading.Thread(target=running.serve_forever, daemon=True).start()
        yield running
        running.shutdown()


def test_an_archive_is_downloaded_once(tmp_path: Path, server: http.server.ThreadingHTTPServer) -> None:
    source = ReleaseSource(None)
    archive = source.release.archives[PROCESSOR]
    path = source.local_file(archive)
    assert path.read_bytes() == (tmp_path / "dist" / archive.name).read_bytes()
    (tmp_path / "dist" / archive.name).unlink()
    assert source.local_file(archive) == path


def test_a_damaged_or_missing_archive_is_not_kept(tmp_path: Path, server: http.server.ThreadingHTTPServer) -> None:
    source = ReleaseSource(None)
    archive = source.release.archives[PROCESSOR]
    (tmp_path / "dist" / archive.name).write_bytes(b"something else")
    with pytest.raises(UnreachableError, match="is damaged"):
        source.local_file(archive)
    (tmp_path / "dist" / archive.name).unlink()
    with pytest.raises(UnreachableError, match="--from FOLDER"):
        source.local_file(archive)
    assert list((tmp_path / "cache" / "zlayer" / "releases").iterdir()) == []


def test_a_release_without_a_place_of_publication_needs_a_folder(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    archive = write_release(tmp_path / "dist", "1.0.0")
    monkeypatch.setattr(release, "_OWN_FOLDER", tmp_path / "dist")
    with pytest.raises(ConfigError, match="--from FOLDER"):
        ReleaseSource(None)
    source = ReleaseSource(tmp_path / "dist")
    assert source.local_file(source.release.archives[PROCESSOR]) == archive


def test_a_download_accepts_a_certificate_without_a_key_identifier(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    mirror = Issuer(tmp_path)  # has no archive
    monkeypatch.setenv("SSL_CERT_FILE", str(mirror.ca))
    archive = write_release(tmp_path / "dist", "1.0.0")
    source = ReleaseSource(tmp_path / "dist")
    with mirror.serving(), pytest.raises(UnreachableError):
        wanted = msgspec.structs.replace(source.release.archives[PROCESSOR], url=f"{mirror.url}/{archive.name}")
        release._download(wanted, tmp_path / "downloaded")
    assert mirror.requests == [f"/{archive.name}"]
