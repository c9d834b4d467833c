"""Checks the address of a repository, the name of a branch, and paths in a checkout. Pure."""

import re
from pathlib import PurePosixPath
from typing import Literal
from urllib.parse import urlsplit

import msgspec

from zlayer.errors import InvalidError

MAX_CHARS = 500
_FORMS = "write it as git@HOST:OWNER/NAME.git, ssh://USER@HOST:PORT/PATH or https://HOST/OWNER/NAME.git"
_HOST = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]*|[0-9A-Fa-f:.]*:[0-9A-Fa-f:.]*")
_USER = re.compile(r"(?:[A-Za-z0-9_][A-Za-z0-9_.+%-]*)?")
_SCP_FORM = re.compile(r"(?:(?P<user>[^@/:]+)@)?(?:\[(?P<ipv6>[^]]+)\]|(?P<host>[^@/:\[\]]+)):(?!:|//)(?P<path>.*)")
_PASSWORD = re.compile(r"(?:[^/]*//)?+[^/@:]*:[^@]*@")
_TOKEN_AS_USER = re.compile(r"gh[a-z]_.*|github_pat_.*|gl[a-z]+-.*|[A-Za-z0-9_-]{32,}")
# git-check-ref-format(1)
_BAD_BRANCH = re.compile(r"[\x00-\x20\x7f~^:?*\[\\]|\.\.|@\{|//|^[-/]|(^|/)\.|\.lock(/|$)|[./]$|^@$")


class Address(msgspec.Struct, frozen=True, kw_only=True):
    """The parts of a repository's address."""

    scheme: Literal["ssh", "https"]
    user: str
    host: str
    port: int | None
    path: str

    @property
    def name(self) -> str:
        """The name of the folder that `git clone` would make."""
        return self.path.rstrip("/").removesuffix("/.git").removesuffix(".git").rpartition("/")[2]

    @property
    def authority(self) -> str:
        """The host with its port, as in a URL."""
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{host}:{self.port}" if self.port else host

    @property
    def place(self) -> tuple[str, str]:
        """Equal for the addresses of one repository by ssh and by HTTPS."""
        return self.host.lower(), self.path.strip("/").removesuffix(".git").lower()


def parse_address(text: str) -> Address:
    """Return the parts of an ssh or https address. Raises InvalidError, which never repeats the address."""
    if _PASSWORD.match(text):
        raise _refuse_secret("a password")
    if len(text) > MAX_CHARS or not text.isprintable() or " " in text:
        raise _refuse(f"it has a space, a control character, or more than {MAX_CHARS} characters")
    address = _parse_url(text) if "://" in text else _parse_scp_form(text)
    if address.scheme == "https" and _TOKEN_AS_USER.fullmatch(address.user):
        raise _refuse_secret("a token")
    if not _HOST.fullmatch(address.host) or not _USER.fullmatch(address.user):
        raise _refuse("its host or user is no valid name")
    if not address.name or address.path.lstrip("/").startswith("-"):
        raise _refuse("it names no repository")
    return address


def check_branch(name: str) -> None:
    """Raise InvalidError unless git allows a branch of this name."""
    if not name or len(name) > MAX_CHARS or not name.isprintable() or _BAD_BRANCH.search(name):
        raise InvalidError(f"{name[:60]!r} is not the name of a branch", fix="name one that `git branch` lists")


def is_inner_path(path: str) -> bool:
    """Return whether a path stays in a checkout, and outside of git's own folder."""
    parts = PurePosixPath(path).parts
    is_plain = path.isprintable() and "\\" not in path and not path.startswith("/")
    return is_plain and len(path) <= MAX_CHARS and not any(part.lower() in ("..", ".git") for part in parts)


def _parse_url(text: str) -> Address:
    try:
        parts = urlsplit(text)
        port = parts.port
    except ValueError:
        raise _refuse("its host or port is not valid") from None
    if parts.scheme not in ("ssh", "https") or not text.startswith(parts.scheme):
        raise _refuse("only ssh and https protect the code on its way")
    if "?" in text or "#" in text:
        raise _refuse("it has a query or a fragment, like the address of a page")
    scheme: Literal["ssh", "https"] = "ssh" if parts.scheme == "ssh" else "https"
    return Address(scheme=scheme, user=parts.username or "", host=parts.hostname or "", port=port, path=parts.path)


def _parse_scp_form(text: str) -> Address:
    match = _SCP_FORM.fullmatch(text)
    if match is None:
        raise _refuse("it is neither an ssh nor an https address")
    host = match["ipv6"] or match["host"]
    return Address(scheme="ssh", user=match["user"] or "", host=host, port=None, path=match["path"])


def _refuse(why: str) -> InvalidError:
    return InvalidError("this is not the address of a repository", why=why, fix=_FORMS)


def _refuse_secret(what: str) -> InvalidError:
    return InvalidError(
        f"the address of the repository contains {what}",
        why="every reader of the cluster would see it",
        fix="leave it out, and add --token, which asks for it",
    )
