"""How users reach the database of a service: the commands of `zlayer db`, and the application's login."""

import msgspec

from zlayer.data.databases.passwords import LOGIN_S, ReadValues
from zlayer.data.node_calls import run_command
from zlayer.errors import InvalidError
from zlayer.link import Nodes
from zlayer.model.allocation import AllocationStatus
from zlayer.model.deployment import Service
from zlayer.model.storage.data import DatabaseCommands, DatabaseLogin
from zlayer.model.storage.written_data import Database, find_database, secret_in
from zlayer.node.agent import open_prompt, print_dump, print_login


def require_database(deployment: str, service: Service) -> Database:
    """Return the service as a database server. Raises InvalidError."""
    database = find_database(msgspec.structs.replace(service, rtype="service", copy_of="", follows=""))
    if database is None:
        raise InvalidError(
            f"{deployment}/{service.name} is no database server that zlayer knows",
            why="those are PostgreSQL, MySQL, MariaDB, MongoDB, Redis and Valkey, by their images and volumes",
            fix=f"run its own client: zlayer exec -it {deployment}/{service.name} -- COMMAND",
        )
    is_primary = service.rtype == "service" and not service.follows  # only its volume may take a load
    return database if is_primary else msgspec.structs.replace(database, volume="")


def describe_commands(database: Database) -> DatabaseCommands:
    """Return the commands that open a prompt and print a dump."""
    engine, command = database.engine, database.service.command.words
    return DatabaseCommands(engine=engine, shell=open_prompt(engine, command), dump=print_dump(engine, command))


async def read_login(
    nodes: Nodes, database: Database, replica: AllocationStatus, read_values: ReadValues
) -> DatabaseLogin:
    """Return the login of the application. Raises HostError, UnreachableError, TimeoutError."""
    argv = print_login(database.engine, database.service.command.words)
    user, password, name, port, _ = (await run_command(nodes, replica, argv, {}, LOGIN_S)).split("\0")
    variables = database.traits.accounts
    variable = next(iter(variables if user == "root" else reversed(variables)), "")
    if secret := secret_in(database.passwords.get(variable, "")):  # the container has the value of its start
        password = (await read_values(secret)).get(database.service.secrets[secret], password.encode()).decode()
    return DatabaseLogin(user=user, password=password, database=name, port=int(port))
