"""Finds the scripts and styles that a browser blocks on an HTTPS page. Pure."""

from html.parser import HTMLParser
from urllib.parse import urlsplit


def find_blocked_address(page: bytes, host: str) -> str:
    """Return the first script or style sheet that the page loads by http:// from this host, or nothing."""
    parser = _Loads()
    try:
        parser.feed(page.decode(errors="replace"))
    except AssertionError:  # how Python before 3.13 reports an unknown marked section, such as <![x
        parser.reset()
    return next((address for address in parser.addresses if _is_plain_at(address, host)), "")


def _is_plain_at(address: str, host: str) -> bool:
    try:
        parts = urlsplit(address)
    except ValueError:
        return False
    return parts.scheme == "http" and parts.hostname == host


class _Loads(HTMLParser):
    """Collects the addresses of scripts and style sheets."""

    def __init__(self) -> None:
        super().__init__()
        self.addresses: list[str] = []

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        values = {name: (value or "").strip() for name, value in attrs}
        if tag == "script":
            self.addresses.append(values.get("src", ""))
        elif tag == "link" and "stylesheet" in values.get("rel", "").lower().split():
            self.addresses.append(values.get("href", ""))
