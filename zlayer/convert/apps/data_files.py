"""Searches the code for SQLite files and folders of uploads. The running app shows those that these patterns miss."""

import posixpath
import re
from collections.abc import Iterator, Mapping

from msgspec.structs import replace

from zlayer.convert.apps.findings import Runtime
from zlayer.convert.apps.project import Project, check_plain, find
from zlayer.convert.apps.storage import CODE_FILE, CONTENT_FILE, DATA, Storage, has_files

_SQLITE_FILE = r"(?:sqlite(?:\+\w+)?:(?:///?)?|file:)?([\w./-]*\w\.(?:db|sqlite3?))(?:\?[\w=&()-]*)?"
_JOINED = r"""((?:["'][\w./-]+["'] *[,/] *){0,4})"""  # the earlier arguments of path.join
_QUOTE = r"""["'`}]"""
_NAMED_UPLOADS = rf"{_JOINED}{_QUOTE}((?:[\w./-]*/)?uploads?)(?:/[\w/]*)?[\"'`${{]"
_ASSIGNED_UPLOADS = (
    rf"(?:UPLOAD\w*_(?:FOLDER|DIR|PATH|DEST)\W* =|upload(?:s?Dir|Path) *[=:]|\bdest(?:ination)?:|\bcb\(null,)"
    rf"[^\n\"']*{_JOINED}[\"']([\w./-]+)[\"'][ ),;}}]*$"
)
_USES_PATH = r"(?i)join\(|resolve\(|path\b|dir|folder|dest|save\(|\.mv\(|open\(|write"
_NAMES_MODULE_OR_URL = r"require\([^)]*upload|import |redirect"
_TAKES_FILES = r"(?i)multer|formidable|busboy|fileupload|multipart|request\.files|(Upload|Form|write)File|FileField"
# A folder before the name of an uploaded file, or as multer's destination
_BEFORE_NAME = rf"""{_JOINED}["']([\w./-]*\w)(?:/?["'] *,|/["'] *\+) *[\w.(]+\.(?:[fF]ile|original|)name\b"""
_IN_CALLBACK = r"""destination[^"']*cb\(null, *()["']([\w./-]+)["']\)"""
_BESIDE_SOURCE = re.compile(r"(?i)__dirname|__file__|import\.meta|base_?dir|root_path")


def find_sqlite(
    project: Project, runtime: Runtime, storage: Storage, env: Mapping[str, str], examples: Mapping[str, str]
) -> tuple[Storage, Mapping[str, str]]:
    """Return the storage and the variables with the app's SQLite files. `examples`: of each variable that it reads."""
    env, origins = dict(env), []
    for name, example in examples.items():
        value = env.get(name, example)
        if not value and name == "DATABASE_URL" and {"prisma:sqlite", "@libsql/client"} & runtime.packages:
            value = "file:app.db"
        if value.startswith("django.db.backends.") and not project.is_established:
            continue  # a module, whose name looks like that of a file
        if name not in env and "db" in storage.databases and not project.keeps_guesses:
            continue  # an address for laptops
        if match := re.fullmatch(_SQLITE_FILE, value):
            storage = replace(storage, has_sqlite=True)
            if name not in env or not storage.keeps(posixpath.join(project.home, match[1])):
                env[name] = f"{value[: match.start(1)]}{DATA}/{name.lower()}.db"
                origins.append(name)
    for file, path in _search_sqlite_paths(project, runtime, storage):
        storage, folder = replace(storage, has_sqlite=True), posixpath.dirname(path)
        if not has_files(project, folder, CONTENT_FILE) and not folder.startswith("/tmp"):  # noqa: S108 - in the container
            storage = storage.with_volume(project, folder, file)
        elif path.startswith(f"{project.home}/") and not storage.keeps(path):
            storage = replace(storage, links={**storage.links, **_link_to_volume(project, runtime, file, path)})
            origins.append(file)
    uses_instance = "flask" in runtime.packages and project.locate("instance_path")
    if uses_instance and not has_files(project, f"{project.home}/instance", CODE_FILE):
        storage = storage.with_volume(project, "instance", "flask")
    if origins:
        storage = storage.with_volume(project, DATA, f"SQLite, {origins[0]}")
    return storage, env


def find_uploads(
    project: Project, storage: Storage, env: Mapping[str, str], examples: Mapping[str, str]
) -> tuple[Storage, Mapping[str, str]]:
    """Return the storage and the variables with the app's folders for uploads. Raises InvalidError."""
    if not project.locate(_TAKES_FILES):
        return storage, env
    env = dict(env)
    for name in filter(re.compile(r"UPLOADS?_(FOLDER|DIR|PATH)").fullmatch, examples):
        storage = storage.with_volume(project, env.setdefault(name, f"{project.home}/uploads"), name)
    for file, path in (*_search_upload_folders(project), *_search_folders_of_files(project)):
        storage = storage.with_volume(project, path, file)
    return storage, env


def _search_sqlite_paths(project: Project, runtime: Runtime, storage: Storage) -> Iterator[tuple[str, str]]:
    for file, match in project.search(r"^.*\.(?:db|sqlite3?)[\"'`?].*"):
        is_default = "db" in storage.databases and re.search("sqlite.*:///|knexfile|config", match[0] + file)
        is_of_django = runtime.settings and re.search("settings|django", file + match[0])
        literal = re.search(rf"{_JOINED}{_QUOTE}{_SQLITE_FILE}[\"'`]", match[0])
        if literal and not (is_default or is_of_django):
            yield file, _resolve(project, file, literal)


def _link_to_volume(project: Project, runtime: Runtime, file: str, path: str) -> dict[str, str]:
    """Libraries differ in the folder at which a bare name starts, so each candidate gets a link."""
    base, home = posixpath.basename(path), project.home
    places = [path, f"{home}/{base}", posixpath.join(home, posixpath.dirname(file), base)]
    if "flask" in runtime.packages:
        places.append(f"{home}/instance/{base}")
    places += [f"{home}/{name}" for name in project.match(rf"/{re.escape(base)}$")]
    return {check_plain(place, file): f"{DATA}/{base}" for place in places}


def _search_upload_folders(project: Project) -> Iterator[tuple[str, str]]:
    for file, line in project.search(r"^.*(?:upload|UPLOAD|dest|cb\(null).*"):
        if "upload" not in line[0].lower() and "multer" not in project.code[file]:
            continue  # build tools have a `dest`, too
        match = assigned = re.search(_ASSIGNED_UPLOADS, line[0])
        if not assigned and re.search(_USES_PATH, line[0]) and not re.search(_NAMES_MODULE_OR_URL, line[0]):
            match = re.search(_NAMED_UPLOADS, line[0])
        if not match:
            continue
        path = _resolve(project, file, match)
        is_folder = path.startswith(f"{project.home}/") and "." not in posixpath.basename(path)
        if is_folder and (assigned or not has_files(project, path, CODE_FILE)):
            yield file, path


def _search_folders_of_files(project: Project) -> Iterator[tuple[str, str]]:
    for file, line in project.search(r"^.*(?:\.[fF]ilename|\.originalname|\.mv\(|cb\(null).*"):
        match = re.search(_BEFORE_NAME, line[0]) or re.search(_IN_CALLBACK, line[0])
        if match and re.search(r"join\(|[sS]ave\w*\(|\.mv\(|destination", line[0]):
            path = _resolve(project, file, match)
            if path.startswith(f"{project.home}/") and not has_files(project, path, CODE_FILE):
                yield file, path


def _resolve(project: Project, file: str, literal: re.Match[str]) -> str:
    """Return the absolute path that a line of code means. The match has the joined folders, and the last part."""
    line = literal.string
    folders = [
        part for part in re.findall(r"[\w.-][\w./-]*", literal[1]) if not part.isupper() and "sqlite" not in part
    ]
    path = "/".join([*(folders or filter(None, [find(r"""\bdir: *["']([\w./-]+)""", line)])), literal[2]])
    if (base := find(r"(?i)\b(\w*base_?dir)\b", line)) and not re.search(rf"\b{base} *=", project.code[file]):
        file = project.locate(rf"\b{base} *=") or file  # a global or imported variable has its own file's folder
    if _BESIDE_SOURCE.search(line) or file.endswith(".prisma"):
        path = f"./{posixpath.dirname(file)}/{'../' * max(0, line.count('.parent') - 1)}{path}"
    elif literal[0].startswith("}") or "cwd()" in line:
        path = f"./{path}"
    return posixpath.normpath(posixpath.join(project.home, path))
