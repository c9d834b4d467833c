"""An upgrade of a library cannot break the release unnoticed.

The archive lacks parts of libraries (packaging/release/unused.txt), and `dns_zones` uses private parts of dns-lexicon.
"""

import os
import re
import subprocess
import sys
import sysconfig
import tomllib
from importlib.metadata import version
from pathlib import Path

import pytest
from lexicon._private.discovery import load_provider_module
from packaging.requirements import Requirement
from packaging.version import Version

from zlayer.control.dns_zones.provider_child import describe_provider

ROOT = Path(__file__).parents[3]
RELEASE = ROOT / "packaging" / "release"
PACKAGES = Path(sysconfig.get_path("purelib"))
UNUSED = [line for line in (RELEASE / "unused.txt").read_text().splitlines() if line and not line.startswith("#")]
PINS = dict(re.findall(r"^([\w-]+)==(\S+) (?:;.*)?\\", (RELEASE / "release.lock").read_text(), re.MULTILINE))

# Runs check.py; the paths in $MISSING cannot be imported.
CHECK_WITHOUT = """
import os, runpy, sys
from importlib.machinery import PathFinder
missing = tuple(path + "/" for path in os.environ["MISSING"].split())
find_spec = PathFinder.find_spec
def find_remaining(name, path=None, target=None):
    spec = find_spec(name, path, target)
    return None if spec and f"{spec.origin}/".startswith(missing) else spec
PathFinder.find_spec = find_remaining
runpy.run_path(sys.argv[1])
"""


def check_without(patterns: list[str]) -> subprocess.CompletedProcess[str]:
    missing = " ".join(str(path) for pattern in patterns for path in PACKAGES.glob(pattern))
    argv = [sys.executable, "-c", CHECK_WITHOUT, str(RELEASE / "check.py")]
    return subprocess.run(argv, env=os.environ | {"MISSING": missing}, capture_output=True, text=True, timeout=110)


def test_the_tests_use_the_versions_of_the_release() -> None:
    needed = {name: pin for name, pin in PINS.items() if name != "backports-zstd" or sys.version_info < (3, 14)}
    assert {name: version(name) for name in needed} == needed


@pytest.mark.parametrize("pattern", UNUSED)
def test_each_unused_part_exists(pattern: str) -> None:
    assert list(PACKAGES.glob(pattern))


@pytest.mark.long
def test_zlayer_works_without_the_unused_parts() -> None:
    done = check_without(UNUSED)
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.long
def test_the_check_fails_without_a_part_that_litestar_needs() -> None:
    done = check_without([*UNUSED, "multipart*", "multidict"])
    assert done.returncode == 1
    assert "No module named 'multi" in done.stderr


def test_no_untested_minor_version_of_dns_lexicon_is_installed() -> None:
    dependencies = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    [lexicon] = [Requirement(text) for text in dependencies if text.startswith("dns-lexicon")]
    tested = Version(PINS["dns-lexicon"])
    assert f"{tested.major}.{tested.minor + 1}.0" not in lexicon.specifier


@pytest.mark.long
def test_the_modules_of_dns_lexicon_have_the_private_parts_that_zlayer_uses() -> None:
    """Replacing a method that a module no longer has would raise nothing, and correct nothing."""
    providers = describe_provider("").providers
    assert {"cloudflare", "desec", "gandi", "hetzner", "powerdns", "route53"} <= set(providers)
    for name in providers:
        provider = load_provider_module(name).Provider
        assert describe_provider(name).providers == (), name
        assert all(callable(getattr(provider, method)) for method in ("_get", "_post", "_put", "_patch")), name
    powerdns = load_provider_module("powerdns").Provider
    assert callable(powerdns._clean_content)
    assert callable(powerdns._unclean_content)
