"""Finds the address of a database server that has no line such as `postgres: 17`, because a compose file declares it.

Only services with the key `like_docker` count, which `convert` writes. Releases without that key gave `tcp://db:5432`
for such a server, and their files keep this value.
"""

import re

from zlayer.model.databases.recognition import find_place
from zlayer.model.deployment import HTTP_PROTOCOLS, Command, FileSpec, ImageSpec, Service, Volume
from zlayer.model.storage.database_logins import read_requirepass
from zlayer.model.storage.database_ports import ENGINE_PORTS, database_port
from zlayer.model.storage.written_data import Database, find_database
from zlayer.spec.document import Mapping
from zlayer.spec.expand.databases import Address
from zlayer.spec.expand.nodes import child, items_of, text_of

_PORT_VARIABLES = {"postgres": "PGPORT", "mysql": "MYSQL_TCP_PORT"}
_PORT_OPTION = re.compile(r"(?<!\S)(?:-[pP] ?|--port[ =]|-c ?port=)([0-9]{1,5})(?!\S)")


def find_docker_address(name: str, service: Mapping) -> Address | None:
    """Return the address by the variables of the official images; None: the service is no database server."""
    if "like_docker" not in service.entries or text_of(service, "rtype") not in ("", "service"):
        return None
    record = _read_service(name, service)
    engine = ENGINE_PORTS.get(database_port(record.image.name) or 0)
    if engine is not None:
        database: Database | None = Database(service=record, engine=engine, volume="")
    else:  # an image with both an app and its database has the app's URL
        is_app = any(text_of(one, "protocol") in HTTP_PROTOCOLS for one in items_of(service, "endpoints"))
        database = None if is_app or find_place(record).by != "file" else find_database(record)
    if database is None:
        return None
    option = _PORT_OPTION.search(" ".join(record.command.words))
    port = option[1] if option else database.find_variable(_PORT_VARIABLES.get(database.engine, ""))
    user, password, default = _find_login(database)
    return Address(database.engine, name, port or str(database.traits.port), user, password, default)


def _find_login(database: Database) -> tuple[str, str | None, str]:
    """Return user, password and database for applications, as in `Address`."""
    login, find = database.login, database.find_variable
    match database.engine:
        case "postgres":
            is_open = find("POSTGRES_HOST_AUTH_METHOD") == "trust"
            return login.user, find("POSTGRES_PASSWORD") or ("" if is_open else None), login.database
        case "mysql":
            if login.user not in ("", "root"):
                return login.user, find("MYSQL_PASSWORD") or None, login.database
            is_open = bool(find("MYSQL_ALLOW_EMPTY_PASSWORD") or find("MARIADB_ALLOW_EMPTY_ROOT_PASSWORD"))
            return "root", find("MYSQL_ROOT_PASSWORD") or ("" if is_open else None), login.database
        case "mongodb":  # with a database in the URL, clients would search the user there and not in `admin`
            return login.user, find("MONGO_INITDB_ROOT_PASSWORD") or (None if login.user else ""), ""
        case "redis":
            words = (*database.service.command.words, find("REDIS_ARGS"))
            password, variable = read_requirepass(words)
            if password := password or find(variable or "REDIS_PASSWORD"):
                return "default", password, "0"
            return "", None if variable or ".conf" in " ".join(words) else "", "0"


def _read_service(name: str, service: Mapping) -> Service:
    """Return a record with the fields that identify a database and its login. The fields are not checked yet."""
    env = child(service, "env")
    entrypoint, args = (tuple(map(text_of, items_of(service, "command", key))) for key in ("entrypoint", "args"))
    return Service(
        name=name,
        image=ImageSpec(name=text_of(service, "image", "name")),
        command=Command(entrypoint=entrypoint, args=args),
        env={variable: text_of(env, variable) for variable in env.entries} if isinstance(env, Mapping) else {},
        files=tuple(
            FileSpec(target=text_of(one, "target"), secret=text_of(one, "secret"), content=text_of(one, "content"))
            for one in items_of(service, "files")
        ),
        volumes=tuple(
            Volume(target=text_of(one, "target"), read_only=text_of(one, "read_only").lower() == "true")
            for one in items_of(service, "volumes")
        ),
    )
