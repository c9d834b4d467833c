"""npm's http-cache-tests (https://cache-tests.fyi) against the proxy. Its server listens on all addresses, so
everything runs in a network namespace of the test."""

import json
import re
import shutil
import subprocess
from pathlib import Path

import pytest
from rig.namespaces import Namespaces
from rig.node.dataplane.cache import cached
from rig.node.dataplane.proxy import backend, running_plane

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(900)]

BUILD = Path(__file__).parents[5] / "build"
SUITE = BUILD / "http-cache-tests" / "node_modules" / "http-cache-tests"
MISSING = "http-cache-tests is missing: install npm or micromamba, then `make setup-long`"
ORIGIN_PORT = 8000
LIST_TESTS = "console.log(JSON.stringify((await import('./tests/index.mjs')).default.flatMap(suite => suite.tests)))"
RERUNS_MAX = 30
EXPECTED_FAILURES = (
    "age-parse-.*",  # the package is older than RFC 9111, which changed how an invalid Age is read
    "stale-close-.*",  # these take the proxy's own 502 for a stale response
    "status-(299|303|400|499|500|502|503|504|599)-(stale|must-understand)",  # such statuses are never stored
    "headers-store-Set-Cookie",  # responses with cookies are never stored
    "304-etag-update-response-Set-Cookie",
    "headers-store-Transfer-Encoding",  # the proxy answers an unknown transfer coding with 502
)


class Suite:
    """Runs the package's programs in the namespace."""

    def __init__(self, space: Namespaces, proxy_port: int) -> None:
        self._space = space
        self._proxy_port = proxy_port
        self._node = shutil.which("node", path=BUILD / "oidc-provider" / "bin") or shutil.which("node")
        assert self._node is not None, MISSING
        assert SUITE.exists(), MISSING

    def command(self, *argv: str, **settings: object) -> list[str]:
        variables = (f"npm_config_{name}={value}" for name, value in settings.items())
        start = ("env", "-C", str(SUITE), "npm_package_config_id=", *variables)
        return self._space.enter([*start, self._node, "--no-warnings", *argv])

    def run(self, *argv: str, **settings: object) -> str:
        command = self.command(*argv, base=f"http://127.0.0.1:{self._proxy_port}", **settings)
        return subprocess.run(command, capture_output=True, text=True, timeout=400, check=True).stdout


def test_more_tests_pass_than_with_any_published_cache(tmp_path: Path) -> None:
    space = Namespaces()
    try:
        with running_plane(before=tuple(space.enter([]))) as plane:
            plane.serve(cached(backend(ORIGIN_PORT)))
            suite = Suite(space, plane.port)
            command = suite.command("server/server.mjs", protocol="http", port=ORIGIN_PORT, pidfile=tmp_path / "pid")
            with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server:
                try:
                    assert server.stdout.readline().startswith("Listening")
                    listed = json.loads(suite.run("--input-type=module", "-e", LIST_TESTS))
                    tests = {test["id"]: test for test in listed if not test.get("browser_only")}
                    results = json.loads(suite.run("cli.mjs"))
                    # Lifetimes of a few seconds end too early on a busy machine, so such tests run again alone.
                    for name in [name for name in tests if may_be_late(tests[name], results)][:RERUNS_MAX]:
                        results[name] = "✅" in suite.run("cli.mjs", id=name) or results[name]
                finally:
                    server.kill()
            assert "how=2" not in plane.log()  # no worker was killed by a signal
    finally:
        space.close()

    def passes(name: str) -> bool:
        return results.get(name) is True and all(map(passes, tests[name].get("depends_on", ())))

    required, optimal = ([name for name in tests if kind_of(tests[name]) == kind] for kind in ("required", "optimal"))
    for kind, names in (("required", required), ("optimal", optimal)):
        print(f"{kind}: {sum(map(passes, names))} of {len(names)}")
        print("".join(f"  {name}: {results[name]}\n" for name in names if not passes(name)))
    assert [name for name in required if not passes(name) and not is_expected_to_fail(name)] == []
    assert sum(map(passes, required)) >= 130  # the best published results: 120 required, and 177 in all
    assert sum(map(passes, optimal)) >= 53


def kind_of(test: dict) -> str:
    return test.get("kind", "required")


def is_expected_to_fail(name: str) -> bool:
    return any(re.fullmatch(pattern, name) for pattern in EXPECTED_FAILURES)


def may_be_late(test: dict, results: dict) -> bool:
    is_failed = results[test["id"]] is not True and not is_expected_to_fail(test["id"])
    return is_failed and kind_of(test) == "required"
