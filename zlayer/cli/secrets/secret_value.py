"""Parses a secret's value from a file or pipe. Pure.

Editors and shells add bytes that are not part of a password: a newline at its end, a byte order mark, UTF-16. Those are
removed. Binary data and values with several lines, such as a key in PEM, keep their content.
"""

import codecs

import msgspec

from zlayer.model.security.secrets import without_line_end

_MARKS = ((codecs.BOM_UTF16_LE, "utf-16"), (codecs.BOM_UTF16_BE, "utf-16"), (codecs.BOM_UTF8, "utf-8-sig"))


class Value(msgspec.Struct, frozen=True):
    """Either `text` or `data` is set."""

    text: str | None = None
    data: bytes | None = None
    warning: str = ""  # why the value may differ from what the user meant

    def __repr__(self) -> str:
        return "Value(…)"  # never in a log


def parse_value(raw: bytes, *, is_raw: bool) -> Value:
    """Return the value in the bytes of a file or pipe. `is_raw`: keep every byte."""
    encoding = "utf-8" if is_raw else next((name for mark, name in _MARKS if raw.startswith(mark)), "utf-8")
    try:
        text = raw.decode(encoding)
    except UnicodeDecodeError:
        return Value(data=raw, warning="" if is_raw else "the value is not UTF-8 text, and is kept byte by byte")
    if is_raw or "\0" in text:
        return Value(data=raw)
    line = without_line_end(text)
    if "\n" in line:
        return Value(text)
    return Value(line, warning="the value begins or ends with a blank, which is kept" if line != line.strip() else "")
