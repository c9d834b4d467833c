"""Reads an app's `.env` as its libraries do, and decides which of its values are only meant for a laptop."""

import re
from collections.abc import Callable

from zlayer.convert.apps.variables import LOCAL_ADDRESS, NEVER_COPIED, is_remote_database
from zlayer.convert.dotenv import Substitution, read_env_file

# Bundlers replace these in the code for the browser. `PUBLIC_` and `NUXT_PUBLIC_` may also be read at run time.
BUILD_VARIABLE = re.compile(r"(?:VITE|REACT_APP|VUE_APP|NG_APP|GATSBY|NEXT_PUBLIC|EXPO_PUBLIC)_\w+")
HOW_TO_BUILD = (
    "write NAME: VALUE below image.build.args in zlayer.yaml, and `ARG NAME` before the build's RUN in the Dockerfile; "
    "then type zlayer ship"
)
_QUOTED_OR_DOLLAR = re.compile(
    r"""(?:^|(?<=\r))[ \t]*(?:export[ \t]+)?[\w.-]+[ \t]*[=:][ \t]*"""
    r"""(?P<quote>["'])(?:\\.|(?!(?P=quote))[^\\])*(?P=quote)"""
    r"|\$(?!\{)",
    re.MULTILINE | re.DOTALL,
)
_DEBUG = re.compile(r"(\w+_)?DEBUG(_MODE)?")
_FALSE = ("false", "0", "no", "off")
_PUBLIC_NAME = re.compile(r"[\w-]\.[A-Za-z]{2,}")


def read_dotenv(
    text: str, source: str, on_substitution: Callable[[Substitution], None] = lambda _: None
) -> dict[str, str]:
    """Return the variables of the file. Raises SpecError, whose text has no value."""
    # Most libraries for .env keep a $ without braces, which is common in passwords
    escaped = _QUOTED_OR_DOLLAR.sub(_hide_dollars, text.removeprefix("\ufeff"))
    pairs = read_env_file(escaped, None, source, on_substitution, has_bare_comments=True).items()
    return {name: re.sub("\\\\?\0", "$", value or "") for name, value in pairs}


def _hide_dollars(match: re.Match[str]) -> str:
    """The text between single quotes stays as it is."""
    return match[0] if match["quote"] == "'" else re.sub(r"\$(?!\{)", "\0", match[0])


def why_not_copied(name: str, value: str) -> str:
    """Return why a server gets a line of `.env` only if a user names it; empty: it may be copied."""
    if not value:
        return "no value"
    if NEVER_COPIED.fullmatch(name) and not (_DEBUG.fullmatch(name) and value.lower() in _FALSE):
        return "a setting for development, or one that the image makes"
    if BUILD_VARIABLE.fullmatch(name):
        return f"only a build reads it: {HOW_TO_BUILD}"
    if LOCAL_ADDRESS.search(value) and not _lists_public_host(value):
        return "an address on your own machine"
    return "the address of an existing database" if is_remote_database(name, value) else ""


def _lists_public_host(value: str) -> bool:
    """Return whether a list of hosts or origins has a public one, as `shop.example.com,localhost` does."""
    items = (item.strip("[]\"'") for item in re.split(r"[,\s]+", value))
    return any(_PUBLIC_NAME.search(one) and "=" not in one and not LOCAL_ADDRESS.search(one) for one in items)
