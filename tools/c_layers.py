"""Check which C files may use each other: `python tools/c_layers.py [CSRC]`.

Libraries: each folder of csrc is a library. Its files may include headers and call functions of their own library and
of those in its NEEDS (csrc/sources.mk), and use the interfaces in csrc/include.

Folders of csrc/proxy: a file may use its own folder and the folders below it in PROXY_FOLDERS; docs/proxy.md
describes them. Within a folder, at most CYCLE_MAX files may call each other in a cycle (a .c file and its header count
as one), and a header includes at most INCLUDES_MAX others. Every declared function must be defined.
"""

import re
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path

# From top to bottom. Files beside the folders (main.c) are above all of them.
PROXY_FOLDERS = (
    "worker",
    "dns",
    "layer4",
    "quic",
    "client",
    "exchange",
    "supervisor",
    "records",
    "conn",
    "thread",
    "cache",
    "routing",
    "formats",
)

CYCLE_MAX = 4
INCLUDES_MAX = 6

_NOT_CODE = re.compile(r'/\*.*?\*/|"(?:\\.|[^"\\\n])*"', re.DOTALL)
_INCLUDE = re.compile(r'^#include "(\w+/[\w/]+\.h)"', re.MULTILINE)
_FUNCTION = re.compile(r"^(?!static\b)\w[\w *]*?\b(zl_\w+)\([^;{}]*\)\s*\{", re.MULTILINE)
_INLINE = re.compile(r"^static inline\b[\w *]*?\b(zl_\w+)\(", re.MULTILINE)
_DECLARED = re.compile(r"^(?!static\b|typedef\b)\w[\w *]*?\b(zl_\w+)\([^;{}]*\);", re.MULTILINE)
_OBJECT = re.compile(r"^(?!static\b|extern\b)\w[\w *]*?\b(zl_\w+)(?:\[\w*\])? = ", re.MULTILINE)
_NEEDS = re.compile(r"^([A-Z]+)_NEEDS =(.*)$", re.MULTILINE)


def forbidden_libraries(files: Mapping[str, str], needs: Mapping[str, set[str]]) -> Iterator[str]:
    """Yield a message for each use of a library that is not in the NEEDS of the file's own library.

    `files` maps paths below csrc to their text, `needs` each library to the libraries that it may use.
    """
    code = _code(files)
    definitions = _definitions({path: text for path, text in code.items() if not _is_program(path)})
    for path, text in sorted(code.items()):
        library = _folder(path)
        if library not in needs:
            raise SystemExit(f"csrc/{library} has no NEEDS: add the library to csrc/sources.mk")
        allowed = {library, *needs[library]}
        for match in _INCLUDE.finditer(files[path]):
            if _folder(match[1]) not in {*allowed, "zl"}:
                yield _library_message(path, text, match.start(), f"includes {match[1]}", _folder(match[1]))
        for match in re.finditer(r"\b(zl_\w+)\s*\(", text):
            other = _folder(definitions.get(match[1], path))
            if other not in allowed:
                yield _library_message(path, text, match.start(), f"calls {match[1]}", other)


def forbidden_folders(files: Mapping[str, str]) -> Iterator[str]:
    """Yield a message for each use of a higher folder. `files` maps paths below csrc/proxy to their text."""
    code = _code(files)
    definitions = _definitions(code)
    for path, text in sorted(code.items()):
        level = _level(path)
        for match in _INCLUDE.finditer(files[path]):
            header = match[1].removeprefix("proxy/")
            if header != match[1] and _level(header) < level:
                yield f"{path}:{_line(text, match.start())} includes {header} of a higher folder"
        for match in re.finditer(r"\bzl_\w+", text):
            definition = definitions.get(match[0])
            if definition is not None and _level(definition) < level:
                yield f"{path}:{_line(text, match.start())} uses {match[0]} of {definition}, a higher folder"


def entangled_files(files: Mapping[str, str]) -> Iterator[str]:
    """Yield a message for each folder with too large a cycle, and for each header with too many includes."""
    code = _code(files)
    definitions = _definitions(code) | {name: path for path, text in code.items() for name in _INLINE.findall(text)}
    uses: dict[str, dict[str, str]] = {}  # file → used file → one of the names that it uses there
    for path, text in sorted(code.items()):
        used = uses.setdefault(_stem(path), {})
        for name in re.findall(r"\bzl_\w+", text):
            definition = _stem(definitions.get(name, path))
            if definition != _stem(path) and _folder(definition) == _folder(path):
                used[definition] = name
        own_headers = [name for name in _INCLUDE.findall(files[path]) if name.startswith(f"proxy/{_folder(path)}/")]
        if path.endswith(".h") and len(own_headers) > INCLUDES_MAX:
            yield f"{path} includes {len(own_headers)} headers of its own folder; at most {INCLUDES_MAX} are allowed"
    for folder in sorted({_folder(file) for file in uses}):
        cycle = max(_cycles({file: set(used) for file, used in uses.items() if _folder(file) == folder}), key=len)
        if len(cycle) > CYCLE_MAX:
            calls = (f"{a} → {b} ({name})" for a in cycle for b, name in sorted(uses[a].items()) if b in cycle)
            yield f"{len(cycle)} files call each other in a cycle; at most {CYCLE_MAX} may: {', '.join(calls)}"


def undefined_functions(files: Mapping[str, str]) -> Iterator[str]:
    """Yield a message for each function that is declared but not defined."""
    code = _code(files)
    definitions = _definitions(code)
    for path, text in sorted(code.items()):
        for match in _DECLARED.finditer(text):
            if match[1] not in definitions:
                yield f"{path}:{_line(text, match.start())} declares {match[1]}, which no file defines"


def _cycles(uses: Mapping[str, set[str]]) -> list[list[str]]:
    """Return for each file the files that it can reach and that can reach it."""
    reachable = {file: {file} for file in uses}
    while True:
        extended = {file: set().union(found, *(uses[other] for other in found)) for file, found in reachable.items()}
        if extended == reachable:
            return [sorted(other for other in found if file in reachable[other]) for file, found in reachable.items()]
        reachable = extended


def _code(files: Mapping[str, str]) -> dict[str, str]:
    """Return the files without comments and strings. Lines keep their numbers."""
    return {path: _NOT_CODE.sub(lambda match: "\n" * match[0].count("\n"), text) for path, text in files.items()}


def _definitions(code: Mapping[str, str]) -> dict[str, str]:
    """Map each exported name to the file that defines it."""
    return {name: path for path, text in code.items() for name in (*_FUNCTION.findall(text), *_OBJECT.findall(text))}


def _folder(path: str) -> str:
    return path.partition("/")[0]


def _stem(path: str) -> str:
    return path.rpartition(".")[0] or path


def _is_program(path: str) -> bool:
    """Return whether the file is a test, fuzz target or benchmark, which no library contains."""
    return _stem(path).endswith(("_test", "_fuzz", "_bench"))


def _level(path: str) -> int:
    folder, slash, _ = path.partition("/")
    if not slash:
        return -1
    if folder not in PROXY_FOLDERS:
        raise SystemExit(f"csrc/proxy/{folder} has no layer: add it to PROXY_FOLDERS in tools/c_layers.py")
    return PROXY_FOLDERS.index(folder)


def _library_message(path: str, text: str, at: int, use: str, library: str) -> str:
    return f"{path}:{_line(text, at)} {use}, but {library} is not in {_folder(path).upper()}_NEEDS of sources.mk"


def _line(text: str, at: int) -> int:
    return text.count("\n", 0, at) + 1


def _read(folder: Path) -> dict[str, str]:
    paths = (path.relative_to(folder) for path in sorted(folder.rglob("*.[ch]")))
    return {str(path): (folder / path).read_text(encoding="utf-8") for path in paths if path.parts[0] != "build"}


def main(csrc: Path) -> None:
    """Exit with a message for each fault."""
    files = _read(csrc)
    if not files:
        raise SystemExit(f"{csrc} has no C files")
    needs = {match[1].lower(): set(match[2].split()) for match in _NEEDS.finditer((csrc / "sources.mk").read_text())}
    libraries = {path: text for path, text in files.items() if _folder(path) != "include"}
    proxy = {
        path.removeprefix("proxy/"): text
        for path, text in files.items()
        if _folder(path) == "proxy" and not _is_program(path)
    }
    faults = [*forbidden_libraries(libraries, needs), *forbidden_folders(proxy), *entangled_files(proxy)]
    if faults:
        faults.append("Move the function to a lower layer, or pass the value as a parameter; see docs/proxy.md.")
    faults += undefined_functions(proxy)
    if faults:
        raise SystemExit("\n".join(faults))


if __name__ == "__main__":
    main(Path(*sys.argv[1:2] or [Path(__file__).parents[1] / "csrc"]))
