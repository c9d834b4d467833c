"""The example files are valid, and parsing is fast for any file."""

import subprocess
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest
from rig.growth import assert_linear

from zlayer.config import SpecLimits
from zlayer.model.deployment import FixedScale, HttpCheck
from zlayer.spec import check_served, parse

EXAMPLES = Path(__file__).parents[3] / "examples"
LIMITS = SpecLimits()


@pytest.mark.parametrize("name", ["simple", "full-service", "tcp-udp"])
def test_an_example_is_valid_without_warnings(name: str) -> None:
    parsed = parse((EXAMPLES / f"{name}.yaml").read_bytes(), source=name, limits=LIMITS)
    assert parsed.errors == parsed.warnings == ()


def test_the_simple_example_is_supported() -> None:
    parsed = parse((EXAMPLES / "simple.yaml").read_bytes(), source="simple", limits=LIMITS)
    assert check_served(parsed)[0] == ()
    deployment = parsed.require()
    web = deployment.services["web"]
    assert (deployment.name, web.image.name) == ("my-simple-app", "127.0.0.1:3675/zlayer/web:v1")
    assert (web.endpoints[0].port, web.endpoints[0].is_public, web.scale) == (8080, True, FixedScale(replicas=2))
    assert isinstance(web.health.check, HttpCheck)
    assert (web.health.check.port, web.health.check.target) == (8080, "/")


def test_the_example_of_layer_4_is_supported() -> None:
    parsed = parse((EXAMPLES / "tcp-udp.yaml").read_bytes(), source="tcp-udp", limits=LIMITS)
    assert check_served(parsed)[0] == ()


def test_the_full_example_is_supported() -> None:
    parsed = parse((EXAMPLES / "full-service.yaml").read_bytes(), source="full", limits=LIMITS)
    assert check_served(parsed) == ((), ())


def test_a_file_with_a_hundred_services_is_parsed_quickly() -> None:
    one = (
        "  web-{}:\n    image: {{name: nginx}}\n    env: {{A: 1, B: $E:B}}\n    scale: {{mode: fixed, replicas: 2}}\n"
        "    endpoints:\n      - {{name: http, protocol: http, port: 8080, host: h{}.x, expose: public}}\n"
        "    health: {{interval: 5s, check: {{type: http, url: http://localhost:8080/}}}}\n"
    )

    def prepare(count: int) -> Callable[[], None]:
        text = "version: v1\ndeployment: big\nservices:\n" + "".join(one.format(n, n) for n in range(count))

        def parse_valid() -> None:
            assert parse(text, source="big", limits=LIMITS).errors == ()

        return parse_valid

    assert_linear(prepare, 100)


HEAD = "version: v1\ndeployment: shop\nservices:\n  a:\n    image: {name: n}\n"
HOSTS = "    endpoints: [{name: a, protocol: http, port: 1, host: [%s]}]"
ENDPOINT = "    - {name: a, protocol: http, port: 80, expose: public}\n"
CRON = "  c%d: {rtype: cron, image: {name: n}, schedule: '0 0 */31 * 1#5'}\n"


def write_alias(level: int) -> str:
    """Return a list that is nine times as large as that of the level before."""
    return f"a{level}: &a{level} [{','.join([f'*a{level - 1}'] * 9)}]\n"


@pytest.mark.parametrize(
    ("write", "size"),
    [
        (lambda size: "[" * size, 10**6),
        (lambda size: "- " * size, 500_000),
        (lambda size: "? " * size, 500_000),
        (lambda size: "k: {" * size, 250_000),
        (lambda size: "a: " + "x " * size, 500_000),
        (lambda size: "".join(f"k{number}: 1\n" for number in range(size)), 40_000),
        (lambda size: HEAD + HOSTS % ",".join(f"h{n}.x" for n in range(size)), 40_000),
        (lambda size: HEAD + "    endpoints:\n" + ENDPOINT * size, 10_000),
        (lambda size: HEAD + "".join(CRON % n for n in range(size)), 5_000),
        (lambda size: HEAD + "    env: {a: [" + "1s " * size + "]}", 300_000),
        (lambda size: "a0: &a0 [x,x,x,x,x,x,x,x,x]\n" + "".join(map(write_alias, range(1, size + 1))), 70),
    ],
    ids=["flow", "block", "keys", "nested", "words", "unknown", "hosts", "endpoints", "crons", "long", "aliases"],
)
def test_no_file_within_the_size_limit_is_slow_to_parse(write: Callable[[int], str], size: int) -> None:
    assert_linear(lambda count: partial(parse, write(count)[: LIMITS.max_bytes], source="f", limits=LIMITS), size)


def test_importing_the_package_loads_no_slow_library() -> None:
    dear = {"yaml", "cronsim", "difflib", "zoneinfo", "asyncio"}
    code = f"import sys, zlayer.spec; print(sorted({dear} & set(sys.modules)))"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout.strip() == "[]"
