"""If-Match and ETag: a specific revision, or any."""

from typing import Any

import pytest
from litestar.testing import RequestFactory

from zlayer.api.preconditions import etag, if_match
from zlayer.control import ANY_REVISION
from zlayer.errors import InvalidError


def request(**headers: str) -> Any:
    return RequestFactory().delete("/", headers={key.replace("_", "-"): value for key, value in headers.items()})


def test_if_match_accepts_an_etag() -> None:
    assert if_match(request(If_Match=etag(7))) == 7


@pytest.mark.parametrize(("header", "revision"), [("", None), ("*", ANY_REVISION), (' "3" ', 3), ("3", 3), ('"0"', 0)])
def test_if_match_is_a_revision_or_any(header: str, revision: int | None) -> None:
    assert if_match(request(If_Match=header)) == revision


@pytest.mark.parametrize("header", ["x", '"', '"3', 'W/"3"', '"3","4"', "-1", "1" * 40, '""'])
def test_malformed_if_match_is_refused(header: str) -> None:
    with pytest.raises(InvalidError):
        if_match(request(If_Match=header))


def test_if_none_match_star_requires_that_nothing_exists() -> None:
    assert if_match(request(If_None_Match="*")) == 0


def test_if_match_and_if_none_match_together_are_refused() -> None:
    with pytest.raises(InvalidError):
        if_match(request(If_None_Match="*", If_Match='"1"'))
