"""Knows the new releases that break an app whose requirements were written before them."""

import re
from collections.abc import Iterator
from typing import NamedTuple

from zlayer.convert.apps.project import Project
from zlayer.convert.apps.python.packages import Requirements, find_pin


class _Break(NamedTuple):
    """A release of `package` that breaks the apps that have a package of each group in `needs`."""

    package: str
    release: tuple[int, ...]
    needs: tuple[set[str], ...]
    unless: str = ""  # a package with which the release works


_BREAKS = (
    # passlib tests bcrypt with a long password, which 5.0 refuses. The app starts, and each sign-up and login fails
    _Break("bcrypt", (5,), ({"passlib"}, {"bcrypt"})),
    # 2.1 takes psycopg 3 as the driver for postgresql://
    _Break(
        "sqlalchemy",
        (2, 1),
        ({"sqlalchemy", "flask-sqlalchemy", "sqlmodel"}, {"psycopg2", "psycopg2-binary"}),
        unless="psycopg",
    ),
)


def list_limits(requirements: Requirements) -> Iterator[str]:
    """Yield requirements such as `bcrypt<5`. A lock file, a pin, and a wish for the new release all take precedence."""
    if not requirements.command.startswith("uv pip install"):  # a lock file, or Poetry's or Pipenv's own syntax
        return
    packages = requirements.packages
    for row in _BREAKS:
        is_affected = all(group & packages for group in row.needs) and row.unless not in packages
        if is_affected and not any(_decides_release(line, row) for line in requirements.lines):
            yield f"{row.package}<{'.'.join(map(str, row.release))}"


def breaks_with_root_path(project: Project, requirements: Requirements) -> bool:
    """Since 0.26, uvicorn puts its root path before each request's path. Starlette removes it only since 0.35, which
    FastAPI has since 0.109."""
    fastapi, starlette, uvicorn = (
        find_pin(project, requirements, name) for name in ("fastapi", "starlette", "uvicorn")
    )
    is_old_framework = () < fastapi < (0, 109) or () < starlette < (0, 35)
    return is_old_framework and not () < uvicorn < (0, 26)


def _decides_release(line: str, row: _Break) -> bool:
    match = re.match(rf"(?i)\s*{row.package}(?![\w.-])([^#;]*)", line)
    if match is None:
        return False
    least = re.search(r">=? *(\d{1,4}(?:\.\d{1,4})*)", match[1])
    wants_new = least is not None and tuple(map(int, least[1].split("."))) >= row.release
    return wants_new or re.search(r"==|~=|<|@", match[1]) is not None
