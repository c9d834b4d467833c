"""What exceeds a limit of docs/limits.md is refused quickly, and what just fits is accepted."""

import json
import os
import random
from collections.abc import Callable
from pathlib import Path

import pytest
from rig.growth import assert_linear

from zlayer.cli.spec.files import read_bytes, read_if_exists
from zlayer.config import SpecLimits
from zlayer.errors import TooLargeError
from zlayer.model.edge.http_rules import Redirect, RedirectTable, redirect_order
from zlayer.spec import parse

HEAD = "version: v1\ndeployment: shop\nservices:\n"
ENDPOINT = {"name": "a", "protocol": "https", "port": 80, "expose": "public", "host": "a.example"}


def errors_of(text: str, pages: dict[str, str] | None = None) -> list[str]:
    parsed = parse(text, source="f.yaml", limits=SpecLimits(), error_pages={"pages": pages or {}})
    assert (parsed.deployment is None) == bool(parsed.errors)
    return [error.text for error in parsed.errors]


def site(name: str = "web", **fields: object) -> str:
    return f"  {name}: {{image: {{name: nginx}}, endpoints: [{json.dumps(ENDPOINT | fields)}]}}\n"


def numbered(pattern: str, count: int) -> list[str]:
    return [pattern.format(number, *divmod(number, 256)) for number in range(count)]


@pytest.mark.parametrize(
    ("limit", "fields"),
    [
        (20_000, lambda count: {"deny": numbered("10.0.{1}.{2}", count)}),
        (5000, lambda count: {"host": numbered("h{0}.example", count)}),
        (1000, lambda count: {"respond": dict.fromkeys(numbered("/{0}", count), "a")}),
        (1000, lambda count: {"auth": {"basic": "s", "except": numbered("/{0}", count)}}),
        (10_000, lambda count: {"auth": {"oidc": "p", "users": numbered("u{0}@a.example", count)}}),
        (1000, lambda count: {"cors": {"origins": "*", "headers": numbered("h{0}", count)}}),
        (200, lambda count: {"cache": {"paths": dict.fromkeys(numbered("/{0}", count), "1s")}}),
        (15, lambda count: {"cache": {"ignore_query": numbered("p{0}", count)}}),
    ],
    ids=["deny", "host", "respond", "except", "users", "cors", "cache-paths", "ignore-query"],
)
def test_a_list_has_its_limit(limit: int, fields: Callable[[int], dict[str, object]]) -> None:
    assert errors_of(HEAD + site(**fields(limit))) == []
    (error,) = errors_of(HEAD + site(**fields(limit + 1)))
    assert f"at most {limit} are allowed" in error


@pytest.mark.parametrize(("source", "target"), [("/a{0}", "/a{0}"), ("/a{0}/*", "/a{0}/b/*")])
def test_a_long_chain_of_redirects_is_checked_quickly(source: str, target: str) -> None:
    def prepare(count: int) -> Callable[[], None]:
        text = HEAD + site(redirects=dict(zip(numbered(source, count), numbered(target, count + 1)[1:], strict=True)))

        def check() -> None:
            assert errors_of(text) == []

        return check

    assert_linear(prepare, 1000)


def test_every_entry_of_a_loop_is_reported() -> None:
    ring = {f"/a{number}": f"/a{(number + 1) % 90}" for number in range(90)}
    assert len(errors_of(HEAD + site(redirects=ring | {"/b": "/c"}))) == 90
    (error,) = errors_of(HEAD + site(redirects={"/a/*": "/b/*", "/b/1": "/a/1"}))
    assert error.startswith("/b/1 is redirected without end")


def test_the_table_finds_the_first_matching_redirect() -> None:
    chance = random.Random(5)
    paths = ["".join(f"/{part}" for part in chance.choices("ab", k=chance.randint(0, 3))) for _ in range(400)]
    for _ in range(50):
        redirects = {path + chance.choice(("/*", "/", "/a")): Redirect(to="/") for path in chance.sample(paths, 5)}
        for path in (f"{start}{end}" for start in paths[:20] for end in ("/", "/a", "/ab")):
            folder = f"{path.rstrip('/')}/"
            matching = (
                source
                for source in redirect_order(redirects)
                if source == path or (source.endswith("*") and folder.startswith(source[:-1]))
            )
            assert RedirectTable(redirects).find(path) == next(matching, None)


def test_a_deployment_that_the_store_cannot_take_is_refused() -> None:
    noise = random.Random(1).randbytes(250_000).hex()
    assert errors_of(HEAD + site(error_pages="pages"), {"404": noise[:250_000]}) == []
    (error,) = errors_of(HEAD + site(error_pages="pages"), {"404": noise[:250_000], "5xx": noise[250_000:]})
    assert "when compressed, at most 262144" in error
    many = "".join(site(f"w{number}", host=f"h{number}.example", error_pages="pages") for number in range(40))
    assert errors_of(HEAD + many, {"404": "x" * 250_000}) == [
        "the error pages of all endpoints have more than 8388608 characters"
    ]


def test_aliases_cannot_repeat_a_long_text_without_limit() -> None:
    env = ", ".join(numbered("A{0}: *long", 5000))
    text = f"{HEAD}  web: {{image: {{name: nginx}}, env: {{B: &long {'x' * 100_000}, {env}}}}}\n"
    assert errors_of(text) == ["aliases repeat more than 16777216 characters"]


def test_a_huge_file_is_not_read_whole(tmp_path: Path) -> None:
    file = tmp_path / "huge"
    file.touch()
    os.truncate(file, 1 << 40)  # sparse
    with pytest.raises(TooLargeError, match="too large for a deployment file"):
        read_bytes(file)
    assert len(read_if_exists(str(file)) or b"") == 16 << 20


@pytest.mark.parametrize(
    ("origin", "is_valid"),
    [
        ("https://*.example.com", True),
        ("http://*.localhost:3000", True),
        ("https://*.com", False),
        ("https://*", False),
        ("https://*example.com", False),
        ("https://a.*.example.com", False),
    ],
)
def test_an_origin_has_its_wildcard_below_a_domain(origin: str, is_valid: bool) -> None:
    assert (errors_of(HEAD + site(cors=origin)) == []) == is_valid


@pytest.mark.parametrize("field", ["env: {A: %s}", "command: {args: [%s]}"])
def test_a_text_with_which_no_program_starts_is_refused(field: str) -> None:
    text = f"{HEAD}  web: {{image: {{name: nginx}}, {field}}}\n"
    assert errors_of(text % ("a" * 130_000)) == []
    assert "Linux allows fewer" in errors_of(text % ("a" * 132_000))[0]
