"""Lines of `_redirects` and `_headers` that get a warning. Their effects are tested in tests/native."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from zlayer.cli.ship.static.site_rules_core import translate_rules


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("/old", "no path or URL"),
        ("/store id=:id /blog/:id 301", "queries"),
        ("/a https://example.com:splat", "no path or URL"),
        ("https://old.example.com/* /:splat", "hosts"),
        ("/admin/* /admin/:splat 200! Role=admin", "`auth`"),
        ("/ /de Language=de", "conditions"),
        ("/a /b 410", "status"),
        ("/api/* https://example.com/:splat 200", "other servers"),
        ("/blog /blog/ 301!", "own path"),
        ("/*/a/* /b", "wildcard"),
        ("/a%0A /b", "control"),
    ],
)
def test_a_redirect_without_an_equivalent_is_named(line: str, reason: str) -> None:
    rules = translate_rules(f"\ufeff# comment\r\n\r\n{line}\r\n", "")
    (warning,) = rules.warnings
    assert (rules.content, warning.startswith("line 3 of _redirects"), reason in warning) == (b"", True, True)


def test_headers_of_a_refused_path_go_to_no_other() -> None:
    rules = translate_rules("", "/a\n  A: 1\n  Content-Length: 5\n  ! B\nhttps://example.com/*\n  C: 2\n")
    assert (rules.content, len(rules.warnings)) == (b"h\ta\tA: 1\n", 4)


@given(st.lists(st.sampled_from([*"/*:!# \t\r\n\x01%aé", "%09", ":splat", " /", "200", "A: b", "\udcff"])).map("".join))
def test_each_rule_has_three_columns(text: str) -> None:
    assert {line.count(b"\t") for line in translate_rules(text, text).content.split(b"\n")[:-1]} <= {2}
