"""The files for browsers are complete, send no requests to other hosts, and never interpret users' texts as markup."""

import fnmatch
import json
import re
import tomllib
from pathlib import Path

import pytest

from zlayer.api.web import DASHBOARD, REFERENCE, Site
from zlayer.model.storage.data import CREDENTIALS

ROOT = Path(__file__).parents[4]
WEB = ROOT / "zlayer" / "api" / "web"
OWN = sorted(path for folder in ("ui", "setup", "reference") for path in (WEB / folder).iterdir())
SCRIPTS = [path for folder in ("ui", "setup") for path in (WEB / folder).glob("*.js")]
CREATES_MARKUP = re.compile(r"innerHTML|outerHTML|insertAdjacentHTML|document\.write|\beval\b|Function\(|srcdoc")
OTHER_HOST = re.compile(r"(?:https?:)?//[\w.-]+\.\w+")


def first_page(site: Site) -> str:
    page = site.find("")
    assert page is not None
    return page.plain().decode()


@pytest.mark.parametrize("site", [DASHBOARD, REFERENCE], ids=["dashboard", "reference"])
def test_index_refers_to_existing_files(site: Site) -> None:
    named = re.findall(r'(?:src|href)="/[\w-]+/(\w{16}/[^"]+)"', first_page(site))
    assert len(named) >= 3
    for name in named:
        page = site.find(name)
        assert page is not None, name
        assert "immutable" in page.headers["Cache-Control"]


@pytest.mark.parametrize("site", [DASHBOARD, REFERENCE], ids=["dashboard", "reference"])
def test_pages_are_isolated_from_other_origins(site: Site) -> None:
    page = site.find("")
    assert page is not None
    assert page.headers["Cross-Origin-Opener-Policy"] == "same-origin"
    assert page.headers["Cross-Origin-Resource-Policy"] == "same-origin"


def test_every_imported_module_exists() -> None:
    assert len({path.name for path in SCRIPTS}) == len(SCRIPTS)  # the folders are served as one
    for path in SCRIPTS:
        for name in re.findall(r'from "\./([^"]+)"', path.read_text()):
            assert DASHBOARD.find(f"x/{name}") is not None, f"{path.name} imports {name}"


def test_the_settings_ask_for_the_credentials_that_the_command_asks_for() -> None:
    table = (WEB / "setup/settings.js").read_text().partition("const CREDENTIALS = ")[2].partition(";")[0]
    assert json.loads(table) == {scheme: list(map(list, fields)) for scheme, fields in CREDENTIALS.items() if fields}


@pytest.mark.parametrize("path", OWN, ids=lambda path: path.name)
def test_own_files_use_no_other_host_and_create_no_markup(path: Path) -> None:
    text = path.read_text().replace("http://www.w3.org/2000/svg", "").replace("https://shop.example.com/", "")
    assert not OTHER_HOST.findall(text)
    assert not CREATES_MARKUP.findall(text)


def test_a_file_of_an_older_version_must_be_revalidated() -> None:
    page = DASHBOARD.find("0123456789abcdef/main.js")
    assert page is not None
    assert page.headers["Cache-Control"] == "no-cache"


@pytest.mark.parametrize("name", ["main.js", "x/none.js", "../site.py", "x/../site.py", "x/VERSION", "x/LICENSE"])
def test_other_paths_have_no_file(name: str) -> None:
    assert DASHBOARD.find(name) is None
    assert REFERENCE.find(name) is None


def test_the_wheel_has_every_file() -> None:
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text())
    patterns = settings["tool"]["setuptools"]["package-data"]["zlayer.api.web"]
    for path in WEB.rglob("*"):
        if path.is_file() and path.suffix not in (".py", ".pyc"):
            assert any(fnmatch.fnmatch(str(path.relative_to(WEB)), one) for one in patterns), path
