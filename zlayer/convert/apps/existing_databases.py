"""Stops an app that would start without its database, or with one whose address is in the code."""

import re

from zlayer.convert.apps.findings import Runtime, Variables
from zlayer.convert.apps.project import Project
from zlayer.convert.apps.storage import find_hosted_driver
from zlayer.convert.apps.variables import DATABASE_NAME, DATABASE_URL, LOCAL_ADDRESS, name_secret
from zlayer.errors import InvalidError

_MONGODB_DRIVERS = frozenset({"mongoose", "mongodb", "pymongo", "motor", "mongoengine", "prisma:mongodb"})
_CONFIGURATION = (
    r"^(Procfile|alembic\.ini|(config/)?(ormconfig|config|database|default|production)\.(json|ya?ml|toml|ini))$"
)
_IN_URL = rf"""{DATABASE_URL}[^\s"'@{{$<]+@[\w-]+\.[\w.-]+"""
_HOST, _DATABASE = r"""\bhost["']? *[:=] *["'][\w-]+\.[\w.-]+["']""", r"""\b(?:database|dbname)["']? *[:=]"""
_ADDRESS = re.compile(rf"{_IN_URL}|{_HOST}[^}})]{{0,200}}{_DATABASE}|{_DATABASE}[^{{}})]{{0,200}}{_HOST}")


def check_databases(project: Project, runtime: Runtime, variables: Variables, deployment: str) -> None:
    """Raises InvalidError."""
    addresses = {name: value for name, value in variables.env.items() if DATABASE_NAME.search(name)}
    drivers = _MONGODB_DRIVERS & runtime.packages
    lacking = [name for name in variables.unset if re.search(r"(MONGO|ATLAS|DB|DATABASE)\w*(UR[IL]|STRING)", name)]
    if drivers and lacking and all(value.startswith("${") for value in addresses.values()):
        raise InvalidError(
            f"{lacking[0]} is not set",
            why=f"the app uses MongoDB ({min(drivers)}), which `zlayer ship` does not add",
            fix=f"zlayer secret set {name_secret(deployment, lacking[0])} --grant {deployment}",
        )
    if lacking and (driver := find_hosted_driver(project)) and not addresses:
        raise InvalidError(
            f"{lacking[0]} is not set",
            why=f"{driver} reaches only its provider's databases, so the app gets no new one",
            fix=f"use the driver pg in its place; or keep the provider: zlayer secret set "
            f"{name_secret(deployment, lacking[0])} --grant {deployment}",
        )
    texts = {
        name: re.sub(r"(?m)^ *[#;].*|^.{500,}", "", project.read_start(name)) for name in project.match(_CONFIGURATION)
    }
    for file, match in (
        (file, one) for file, text in (texts | project.code).items() for one in _ADDRESS.finditer(text)
    ):
        other = "${URL:db" if match[1] in ("redis", "amqp") else "${URL:redis"
        is_replaced = any(name in project.code.get(file, "") for name, value in addresses.items() if other not in value)
        is_replaced |= bool(runtime.settings) and "settings" in file and match[1] in ("postgres", "mysql")
        if not is_replaced and not LOCAL_ADDRESS.search(match[0]) and "example." not in match[0]:
            raise InvalidError(
                f"{file} has the address of an existing database",
                why="the new app, its workers and its migrations would change that database",
                fix="let the code read the address from a variable, such as DATABASE_URL",
            )
