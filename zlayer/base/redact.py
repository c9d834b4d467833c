"""Removes from texts what messages, events, logs and pages must not show: secrets, and control characters."""

import re
from collections.abc import Iterable

HIDDEN = "…"

_WORDS = frozenset({"pass", "passwd", "pwd", "pw", "auth", "credential", "credentials", "cookie", "salt", "dsn", "pat"})
_ENDS = ("password", "passphrase", "secret", "secrets", "token", "tokens", "key", "keys", "pass", "pwd", "auth")
_PLACES = frozenset({"file", "path", "dir"})  # POSTGRES_PASSWORD_FILE names a file, not a password
_CONTROL = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f]")
_PART = re.compile(r"[A-Z]+(?![a-z])|[A-Z]?[a-z]+")
_USERINFO = re.compile(r"(://[^/\s:@\"']*):[^/\s\"']+@")
_QUERY = re.compile(r"([?&][\w.-]*(?:signature|token|secret|password|credential)=)[^&\s\"']+", re.IGNORECASE)
_OPTION = re.compile(
    r"(?<!\S)(--?[\w-]*(?:password|passwd|passphrase|secret|token|api-?key|requirepass)[= ])\S+", re.IGNORECASE
)
# `NAME=`, `"NAME":` and `NAME: `, but not `HOST:PORT`
_FIELD = re.compile(r"""(?<![\w.-])([\w.-]+)(?:\\?["'] *: *|: +| *=>? *)""")
_VALUE = re.compile(r""""(?:\\.|[^"\\])*"?|'[^']*'?|\[[^\]]*\]?|[^\s;&{][^\s;&]*""")


def is_secret_name(name: str) -> bool:
    """Whether a variable's name implies a secret value: DB_PASSWORD, apiKey, AUTH."""
    words = [word.lower() for word in _PART.findall(name)]
    if not words or words[-1] in _PLACES or words == ["pwd"]:  # PWD is the working directory
        return False
    # The URL of another service's webhook has a key in its path; a plain WEBHOOK_URL is the app's own address
    is_webhook = words[0] != "webhook" and (words[-1] == "webhook" or words[-2:] == ["webhook", "url"])
    has_secret = is_webhook or any(word in _WORDS or word.endswith(_ENDS) for word in words)
    return has_secret and words[0] != "public"


def hide_passwords(text: str) -> str:
    """Replace passwords in URLs: `postgres://shop:…@db`, `?X-Amz-Signature=…`."""
    if "://" not in text:
        return text
    return _QUERY.sub(rf"\1{HIDDEN}", _USERINFO.sub(rf"\1:{HIDDEN}@", text))


def hide_fields(text: str) -> str:
    """Replace the values of fields with secret names in a setting: JSON, YAML, `Server=db;Password=…`."""
    parts, start, position = [], 0, 0
    while field := _FIELD.search(text, position):
        position = field.end()
        if is_secret_name(field[1]) and (value := _VALUE.match(text, position)):
            parts.append(text[start:position] + HIDDEN)
            start = position = value.end()
    return "".join(parts) + text[start:]


def hide_values(text: str, values: Iterable[str]) -> str:
    """Replace the values, the longest first, because one may contain another."""
    for value in sorted(values, key=len, reverse=True):
        text = text.replace(value, HIDDEN)
    return text


def without_controls(text: str) -> str:
    """Replace the characters that control a terminal by blanks. Line breaks and tabs stay."""
    return _CONTROL.sub(" ", text)


def hide_options(text: str) -> str:
    """Replace the values of `--password` and similar options in a command line."""
    return hide_passwords(_OPTION.sub(rf"\1{HIDDEN}", text))
