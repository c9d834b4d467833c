"""ETag, If-Match and If-None-Match for deployments, based on their revision (RFC 9110 §13.1)."""

import re
from typing import Any

from litestar import Request

from zlayer.control import ANY_REVISION
from zlayer.errors import InvalidError

_TAG = re.compile(r'("?)([0-9]{1,9})\1', re.ASCII)  # quotes are optional, because shells remove them easily


def etag(revision: int) -> str:
    """Return a strong entity tag for a deployment's revision."""
    return f'"{revision}"'


def if_match(request: Request[Any, Any, Any]) -> int | None:
    """Return the revision that the caller requires, or None. Raises InvalidError.

    `If-None-Match: *` is 0, no deployment with that name. `If-Match: *` is ANY_REVISION.
    """
    header = request.headers.get("if-match", "").strip()
    if request.headers.get("if-none-match", "").strip() == "*":
        if header:
            raise InvalidError("If-Match and If-None-Match exclude each other", fix="send one of them")
        return 0
    if header in ("", "*"):
        return ANY_REVISION if header else None
    match = _TAG.fullmatch(header)
    if match is None:
        raise InvalidError("If-Match is not a revision", fix='send If-Match: "N" with the N of the ETag')
    return int(match[2])
