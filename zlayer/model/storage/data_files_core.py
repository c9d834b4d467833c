"""The rules for which files of a container are data, by their names. Pure.

A wrong "no" deletes a user's file, and a wrong "yes" costs one line in `disposable`. So only well-known names of
caches, logs and generated files are exempt.
"""

import fnmatch
import posixpath
import re
from collections.abc import Iterable, Sequence
from typing import Literal, Self, TypeAlias

# What in a folder can be data: nothing, only databases, all but compiled code, or all files
FolderRule: TypeAlias = Literal["nothing", "databases", "no-code", "all"]

SQLITE_SUFFIXES = (".db", ".db3", ".sqlite", ".sqlite3")
SQLITE_JOURNALS = ("-wal", "-journal")  # they belong to the database before the suffix

_SCRATCH_NAME = re.compile(
    r"\.?(tmp|temp|caches?)|\..*[_-]cache|(flask|django)_cache|run|node_modules|__pycache__|site-packages|dist-packages"
    r"|\.(npm|yarn|pnpm-store|bun|node-gyp|pm2|pki|gunicorn|turbo|vite|nuxt|svelte-kit)"
)
_SCRATCH_PATH = re.compile(
    r"/(dev|proc|sys|s?bin|lib(64)?|var/lock|var/lib/(apt|dpkg|nginx|php/sessions))"
    r"|/usr(/local)?/(s?bin|lib(64|exec)?|include|share/(doc|man|locale|zoneinfo))"
    r"|.*/\.next/(server|static)"  # pages that Next.js renders again
    r"|.*/storage/framework/views"  # Laravel's compiled templates
)
_SETTINGS_OR_LOGS = re.compile(r"(/usr/local)?/etc|.*/(logs?|staticfiles)")  # entry points write them at each start
_BUILD_OUTPUT = re.compile(r"dist|build|out|\.output|\.next")
_SCRATCH_FILE = re.compile(
    r"\.(log([.-][\d._-]+)?(\.gz)?|py[co]|pid|sock|lock|te?mp|sw[op]|cache|tsbuildinfo)$|-shm$"
    r"|^(nohup\.out|core(\.\d+)?|celerybeat-schedule.*|\.\w+_history|\.(viminfo|lesshst|wget-hsts|rnd|erlang\.cookie))$"
)
# Frameworks write these again at each start
_GENERATED_FILE = re.compile(r"schema\.(gql|graphql)|(openapi|swagger)\.json|sitemap.*\.xml")
_CODE_FILE = re.compile(
    r"\.(py|go|rb|php|pl|exs?|sh|[cm]?[jt]sx?|jar|class|dll|so|wasm|map|vue|svelte|prisma|sql|s?css|html?"
    r"|ejs|pug|hbs|njk|erb|jinja2?|tmpl)$|^package\.json$"
)
_PLACEHOLDER = re.compile(r"\.(git)?keep|\.gitignore|\.placeholder|README(\.\w+)?")
# Folders for many purposes: a later image may put code there
_GENERAL_FOLDER = re.compile(
    r"/(srv|opt|mnt|app|code|var/(lib|www|spool|opt|local)|usr/(src|share|local))"
    r"|.*/(public|static|assets|src|dist|build|\.config|\.local(/share)?)"
)
_SYSTEM_FOLDER = re.compile(r"/(|etc|usr|var|home|root|var/lib|usr/local)")
_GENERATED_NAME = re.compile(r"\d{8}|[0-9a-f]{12}")
_STORE_SUFFIXES = (*SQLITE_SUFFIXES, ".json")


def choose_rule(folder: str, parent_rule: FolderRule) -> FolderRule:
    """Return what can be data in a folder, given by its absolute path."""
    name = posixpath.basename(folder)
    if _SCRATCH_NAME.fullmatch(name) or _SCRATCH_PATH.fullmatch(folder):
        return "nothing"
    if parent_rule == "databases" or _SETTINGS_OR_LOGS.fullmatch(folder):
        return "databases"
    return "no-code" if _BUILD_OUTPUT.fullmatch(name) else parent_rule


def may_be_data(name: str, rule: FolderRule) -> bool:
    """Return whether a written file with this name counts in a folder with this rule."""
    if rule == "nothing" or _SCRATCH_FILE.search(name) or _GENERATED_FILE.fullmatch(name):
        return False
    if rule == "databases":
        return name.endswith(SQLITE_SUFFIXES)
    return rule == "all" or not is_code(name)


def name_database(name: str) -> str:
    """Return the name of the database whose journal a file would be; for other files, their own name."""
    return name.rpartition("-")[0] or name if name.endswith(SQLITE_JOURNALS) else name


def is_code(name: str) -> bool:
    """Return whether a file's name is that of a program, a template or a style sheet."""
    return _CODE_FILE.search(name) is not None


def is_placeholder(name: str) -> bool:
    """Return whether a file only makes git keep its folder."""
    return _PLACEHOLDER.fullmatch(name) is not None


def is_general_folder(folder: str) -> bool:
    """Return whether a volume should rather be at a folder inside this one."""
    return is_system_folder(folder) or _GENERAL_FOLDER.fullmatch(folder) is not None


def is_system_folder(folder: str) -> bool:
    """Return whether the folder must never become a volume."""
    return _SYSTEM_FOLDER.fullmatch(folder) is not None


def is_store(name: str) -> bool:
    """Return whether the file is of a kind that apps change under a fixed name, so that a link can keep it."""
    return name.endswith(_STORE_SUFFIXES)


def has_generated_name(path: str) -> bool:
    """Return whether the file's name has a time or an ID, as uploads have. Each new one would need a link."""
    return _GENERATED_NAME.search(posixpath.basename(path)) is not None


def make_printable(path: str) -> str:
    """Return the path with `*` for each character that a message or a YAML file cannot contain."""
    return path if path.isprintable() else "".join(char if char.isprintable() else "*" for char in path)


def is_inside(path: str, folder: str) -> bool:
    """Return whether the path is the folder, or below it. Both are normalized."""
    return f"{path}/".startswith(f"{folder.rstrip('/')}/")


def is_carried_by_link(resolved: str, volume: str) -> bool:
    """Return whether a new volume gets the file or folder whose path is a link to `resolved` in the new image."""
    return volume in (resolved, posixpath.dirname(resolved))


class PathPatterns:
    """The paths of `disposable`, as seen from one folder. `*` stands for any characters within a name."""

    def __init__(self, remaining: Sequence[tuple[str, ...]]) -> None:
        self._remaining = remaining

    @classmethod
    def at_root(cls, paths: Iterable[str]) -> Self:
        """Return the patterns for the folder `/`."""
        escaped = (re.sub(r"[?\[]", r"[\g<0>]", path) for path in paths)
        return cls([tuple(filter(None, path.split("/"))) for path in escaped])

    @property
    def covers_all(self) -> bool:
        """Whether a pattern names this folder or file, or a folder above it."""
        return () in self._remaining

    def covers(self, path: str) -> bool:
        """Return whether a pattern names the path, which starts at this folder, or a folder above it."""
        patterns = self
        for name in filter(None, path.split("/")):
            patterns = patterns.enter(name)
        return patterns.covers_all

    def enter(self, name: str) -> Self:
        """Return the patterns for an entry of the folder."""
        if not self._remaining or self.covers_all:
            return self
        return type(self)([names[1:] for names in self._remaining if fnmatch.fnmatchcase(name, names[0])])
