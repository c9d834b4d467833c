"""Chooses the tag of a base image by a range of versions, as npm, pip and Poetry write them."""

import re
from collections.abc import Sequence

from zlayer.errors import InvalidError

_BOUND = re.compile(r"([<>=!~^]{0,3}) ?v?(\d{1,4}(?:\.\d{1,4}){0,2})")


def choose_version(wish: str, tags: Sequence[str], origin: str) -> str:
    """Return the first tag within the range, or else one that the range names. Raises InvalidError."""
    depth, wish = tags[0].count(".") + 1, re.sub(r"(\S+) - ", r">=\1 <=", wish[:200])
    named = [".".join(version.split(".")[:depth]) for _, version in _BOUND.findall(wish)]
    for tag in (*tags, *named):
        if any(all(_allows(sign, bound, tag) for sign, bound in _BOUND.findall(part)) for part in wish.split("||")):
            return tag
    raise InvalidError(f"no version fits {wish!r}", where=origin, fix=f"write a version such as {tags[0]}")


def _allows(sign: str, version: str, tag: str) -> bool:
    whole = [*map(int, version.split("."))]
    have = [*map(int, tag.split("."))][: len(whole)]
    bound = whole[: len(have)]
    if sign == "^" or (sign == "~=" and len(whole) == 2):
        return have[0] == bound[0] and have >= bound
    is_finer = len(whole) > len(have)
    results = {
        ">=": have >= bound,
        ">": have > bound or (is_finer and have == bound),
        "<=": have <= bound,
        "<": have < bound,
        "!=": is_finer or have != bound,
    }
    return results.get(sign, have == bound)
