"""`zlayer deploy` sends the pages in the folders that a file names."""

import os
from pathlib import Path

import pytest

from zlayer.cli.ship.deployment_file import Source
from zlayer.config import SpecLimits
from zlayer.errors import DeployFailedError
from zlayer.spec import parse

FILE = """version: v1
deployment: shop
services:
  web:
    image: {name: nginx}
    env: {error_pages: none}
    endpoints: [{name: a, protocol: http, port: 80, expose: public, error_pages: pages}]
"""


def test_a_folders_pages_become_a_part_of_the_deployment(tmp_path: Path) -> None:
    (tmp_path / "pages").mkdir()
    (tmp_path / "pages" / "404.html").write_bytes(b"\xef\xbb\xbf<h1>No</h1>\r\n")
    for other in ("5xx.html", "logo.png", "200.html"):
        (tmp_path / "pages" / other).write_text(other)
    request = Source(tmp_path / "a.yaml", FILE).request(is_remote=True)
    parsed = parse(request.spec, source="a.yaml", limits=SpecLimits(), error_pages=request.error_pages)
    pages = parsed.require().services["web"].endpoints[0].error_pages
    assert pages == {"404": "<h1>No</h1>\n", "5xx": "5xx.html"}


@pytest.mark.parametrize(("name", "why"), [("logo.png", "has no error pages"), ("404.html", "not UTF-8 text")])
def test_a_folder_without_readable_pages_is_refused(tmp_path: Path, name: str, why: str) -> None:
    with pytest.raises(DeployFailedError, match=f"cannot read {tmp_path}/pages"):
        Source(tmp_path / "a.yaml", FILE).request(is_remote=False)
    (tmp_path / "pages").mkdir()
    (tmp_path / "pages" / name).write_bytes(b"\xe4")
    with pytest.raises(DeployFailedError, match=why) as caught:
        Source(tmp_path / "a.yaml", FILE).request(is_remote=False)
    assert caught.value.where == "error_pages in line 7"


def test_a_page_is_read_only_up_to_its_limit(tmp_path: Path) -> None:
    (tmp_path / "pages").mkdir()
    page = tmp_path / "pages" / "5xx.html"
    page.write_text("x" * (256 << 10), encoding="utf-16")
    request = Source(tmp_path / "a.yaml", FILE).request(is_remote=True)
    assert parse(request.spec, source="a.yaml", limits=SpecLimits(), error_pages=request.error_pages).errors == ()
    os.truncate(page, 1 << 40)  # sparse
    with pytest.raises(DeployFailedError, match=r"5xx\.html has more than 262144 bytes"):
        Source(tmp_path / "a.yaml", FILE).request(is_remote=True)
