"""`contexts.yaml`: the remote nodes that this user has added, and which of them is in use.

The file contains tokens, so it has mode 0600. It is replaced atomically. Fields that a newer zlayer wrote are kept.
"""

import contextlib
import fcntl
import os
import re
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec

from zlayer.base.files import write_atomically
from zlayer.errors import ConfigError, InvalidError, NotFoundError

LOCAL = "local"  # this machine's own node; it is always available and never in the file
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")
_GROUP_OR_OTHERS = stat.S_IRWXG | stat.S_IRWXO


class Context(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One remote node or cluster, and the credentials for it."""

    # https://ADDRESS:PORT, of which the fastest is used; or ssh://…, which are tried in turn; or a single unix://…
    hosts: tuple[str, ...]
    ca: str = ""  # PEM
    token: str = ""
    expires_at: float | None = None  # Unix seconds, of the token; None: never, or unknown
    is_signed_in: bool = False  # the token is that of a person who signed in with an identity provider
    refresh_token: str = ""  # renews that token; empty: sign in again
    provider: str = ""  # with which the person signed in
    last_host: str = ""  # the ssh://… that answered when another one did not; it is tried first

    def __repr__(self) -> str:
        return f"Context({', '.join(self.hosts)})"  # without the token


class Contexts:
    """The content of the file. Use `edit_contexts` to change it."""

    def __init__(self, document: dict[str, Any], path: Path, warning: str = "") -> None:
        self._document = document
        self._path = path
        self.warning = warning  # what is wrong with the file's permissions

    @property
    def current(self) -> str:
        """The name of the context in use."""
        name = self._document.get("current") or LOCAL
        return str(name)

    @property
    def names(self) -> list[str]:
        """All names except `local`, sorted."""
        return sorted(map(str, self._entries()))

    def get(self, name: str) -> Context:
        """Return one context. Raises NotFoundError, ConfigError."""
        try:
            entry = self._entries()[name]
        except KeyError:
            known = ", ".join(self.names) or "none"
            raise NotFoundError(
                f"there is no context {name!r}", where=str(self._path), why=f"known: {known}", fix="zlayer ctx ls"
            ) from None
        try:
            return msgspec.convert(entry, Context)
        except msgspec.ValidationError as exc:
            raise ConfigError(
                f"the context {name!r} cannot be read",
                where=str(self._path),
                why=str(exc),
                fix=f"zlayer ctx rm {name}, and add it again",
            ) from exc

    def put(self, name: str, context: Context) -> None:
        """Add or replace a context."""
        self._entries()[name] = msgspec.to_builtins(context)

    def use(self, name: str) -> None:
        """Make a context the current one. Raises NotFoundError, ConfigError."""
        if name != LOCAL:
            self.get(name)
        self._document["current"] = name

    def remove(self, name: str) -> None:
        """Remove a context. If it was in use, `local` is in use afterwards. Raises NotFoundError."""
        if name not in self._entries():
            self.get(name)
        del self._entries()[name]
        if self.current == name:
            self._document["current"] = LOCAL

    def text(self) -> str:
        """Return the file's new content."""
        import yaml  # slow to import

        return yaml.safe_dump(self._document, sort_keys=False, allow_unicode=True)

    def _entries(self) -> dict[str, Any]:
        entries = self._document.setdefault("contexts", {})
        if not isinstance(entries, dict):
            raise _unreadable(self._path, "`contexts` is not a mapping")
        return entries


def contexts_path() -> Path:
    """Return the file's path, whether or not it exists (XDG Base Directory Specification)."""
    home = os.environ.get("XDG_CONFIG_HOME", "")
    return Path(home if Path(home).is_absolute() else Path("~/.config").expanduser()) / "zlayer" / "contexts.yaml"


def read_contexts() -> Contexts:
    """Read the file; a missing file has no contexts. Raises ConfigError."""
    path = contexts_path()
    try:
        with path.open("rb") as file:
            mode = os.fstat(file.fileno()).st_mode
            raw = file.read()
    except (FileNotFoundError, NotADirectoryError):
        return Contexts({}, path)
    except OSError as exc:
        raise _unreadable(path, exc.strerror or str(exc), "check its owner: ls -l") from exc
    warning = f"others may read the tokens in {path}: chmod 600 {path}" if mode & _GROUP_OR_OTHERS else ""
    import yaml  # slow to import

    try:
        document = yaml.safe_load(raw)
    except yaml.reader.ReaderError as exc:
        raise _unreadable(path, "it is not text in UTF-8", "save it as UTF-8") from exc
    except yaml.MarkedYAMLError as exc:
        line = f"line {exc.problem_mark.line + 1}: " if exc.problem_mark else ""
        raise _unreadable(path, f"{line}{exc.problem}") from exc
    if document is None:
        document = {}
    if not isinstance(document, dict):
        raise _unreadable(path, "it is not a mapping")
    return Contexts(document, path, warning)


@contextlib.contextmanager
def edit_contexts() -> Iterator[Contexts]:
    """Lock and read the file, and write it when the block ends without an exception. Raises ConfigError."""
    path = contexts_path()
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        folder = os.open(path.parent, os.O_RDONLY)
    except OSError as exc:
        raise _unwritable(path, exc) from exc
    try:
        fcntl.flock(folder, fcntl.LOCK_EX)  # other processes hold the lock for milliseconds only
        contexts = read_contexts()
        yield contexts
        try:
            write_atomically(path.resolve(), contexts.text().encode())  # resolve: keep the file a symbolic link
        except OSError as exc:
            raise _unwritable(path, exc) from exc
    finally:
        os.close(folder)


def store_authority(name: str, before_pem: str, authority_pem: str) -> None:
    """Store the CA that has replaced a context's CA, unless the context has changed meanwhile. Raises nothing: the
    former CA still works, so a file that cannot be written must not fail the command."""
    with contextlib.suppress(ConfigError, NotFoundError), edit_contexts() as contexts:
        if (context := contexts.get(name)).ca == before_pem:
            contexts.put(name, msgspec.structs.replace(context, ca=authority_pem))


def store_last_host(name: str, url: str) -> None:
    """Let later commands try this server first. Raises nothing: without the note, they only take longer."""
    with contextlib.suppress(ConfigError, NotFoundError), edit_contexts() as contexts:
        contexts.put(name, msgspec.structs.replace(contexts.get(name), last_host=url))


def check_name(name: str) -> None:
    """Raise InvalidError if a context cannot have this name."""
    if name == LOCAL:
        raise InvalidError(f"{LOCAL} is always this machine's own node", fix="choose another name")
    if not _NAME.fullmatch(name):
        raise InvalidError(f"{name!r} cannot be a context's name", why="use letters, digits, dots and dashes")


def _unreadable(
    path: Path, why: str, fix: str = "correct it, or move it away and add the contexts again"
) -> ConfigError:
    return ConfigError("the file of contexts cannot be read", where=str(path), why=why, fix=fix)


def _unwritable(path: Path, exc: OSError) -> ConfigError:
    return ConfigError(
        "the file of contexts cannot be written",
        where=str(path),
        why=exc.strerror or str(exc),
        fix="set XDG_CONFIG_HOME to a folder that you may write",
    )
