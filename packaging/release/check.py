"""Finds what `assemble.sh` removed by mistake, and exits with 1 then.

Imports every module that the product may load, and lets Litestar work, because it imports some modules only then.
Usage, with the Python of the archive: `python3 -BI check.py`.
"""

import ast
import asyncio
import importlib
import inspect
import pkgutil
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

LOADED_BY_NAME = ("apprise.plugins", "lexicon._private.providers")
EXTRAS = ("mcp",)  # optional packages of the client, which the archive does not contain
OTHER_ZSTD = "backports" if sys.version_info >= (3, 14) else "compression"  # imported by other versions of Python
MODULES = ("anyio._backends._asyncio", "boto3", "bz2", "ctypes", "hashlib", "lzma", "sqlite3", "ssl")


def modules_of(package: str) -> Iterator[str]:
    """Yield all modules of a package."""
    for module in pkgutil.walk_packages(importlib.import_module(package).__path__, f"{package}."):
        if not module.name.endswith("__main__"):
            yield module.name


def imports_of(module: str) -> Iterator[str]:
    """Yield what a module imports, also within its functions."""
    source = inspect.getsourcefile(importlib.import_module(module)) or ""
    if source.endswith(".py"):
        for node in ast.walk(ast.parse(Path(source).read_bytes())):
            if isinstance(node, ast.ImportFrom):
                yield node.module or ""
            elif isinstance(node, ast.Import):
                yield from (alias.name for alias in node.names)


async def use_litestar() -> None:
    """Describe the API, and answer a valid request, an invalid one, and one for an unknown path."""
    from litestar import Litestar, post

    from zlayer.api.app import DOCUMENT

    @post("/")
    async def echo(data: dict[str, int]) -> dict[str, int]:
        return data

    async def ask(path: str, body: bytes) -> int:
        received, sent = asyncio.Queue[Any](), asyncio.Queue[Any]()
        received.put_nowait({"type": "http.request", "body": body})
        scope = {"type": "http", "method": "POST", "path": path, "query_string": b"", "headers": [], "state": {}}
        await asyncio.wait_for(Litestar([echo], logging_config=None)(scope, received.get, sent.put), 30)
        return sent.get_nowait()["status"]

    DOCUMENT.render()
    statuses = [await ask("/", b'{"a": 1}'), await ask("/", b'{"a": ""}'), await ask("/unknown", b"")]
    if statuses != [201, 400, 404]:
        sys.exit(f"Litestar answered with {statuses} instead of 201, 400 and 404")


own = list(modules_of("zlayer"))
needed = {*own, *MODULES, *(name for module in own for name in imports_of(module))}
for package in LOADED_BY_NAME:
    needed.update(modules_of(package))
failures = []
for name in sorted(name for name in needed if name.partition(".")[0] not in (*EXTRAS, OTHER_ZSTD)):
    try:
        importlib.import_module(name)
    except ImportError as exc:
        failures.append(f"{name}: {exc}")
if failures:
    sys.exit("\n".join(failures))
asyncio.run(use_litestar())
