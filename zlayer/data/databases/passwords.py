"""Keeps a secret and a database's password equal, so that no client is locked out. See passwords_core.py."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Mapping, Sequence

from zlayer.data.backups.data_places import DataPlaces
from zlayer.data.databases.client_logins_core import find_client_logins
from zlayer.data.databases.logins_core import read_answer
from zlayer.data.databases.passwords_core import advise_recognition, define_account, find_accounts, why_not_changed
from zlayer.data.databases.running import find_running
from zlayer.data.node_calls import run_command
from zlayer.errors import ConflictError, ForbiddenError, HostError
from zlayer.link import Nodes
from zlayer.link.work import (
    FindDatabases,
)
from zlayer.model.allocation import AllocationStatus
from zlayer.model.databases.connections import EXHAUSTED, advise_on_connections, is_exhausted
from zlayer.model.databases.postgres import SET_CLIENT_PASSWORD
from zlayer.model.databases.recognition import with_places_of
from zlayer.model.databases.traits import NEW_VALUE, WANTED_VALUE, Account
from zlayer.model.deployment import Deployment, Service, env_source
from zlayer.model.edge.zone import ZONE
from zlayer.model.ids import NodeId
from zlayer.model.storage.host_folders import folder_keys
from zlayer.model.storage.roles import treatment_of
from zlayer.model.storage.volumes import VolumeKey, bound_volumes
from zlayer.model.storage.written_data import Database, find_database, find_databases, find_unnamed_databases, secret_in
from zlayer.store import Tables, WatchCache

LOGIN_S = 30.0
CONNECTION_TRIES = 15  # while clients hold all connections
CONNECTION_PAUSE_S = 1.0
LISTEN_S = 120.0  # without a health check, a server counts as healthy before it listens
ReadValues = Callable[[str], Awaitable[Mapping[int, bytes]]]  # returns the kept values of a secret, by version


class Passwords:
    """Checks new values of secrets. `Logins` gives them to the databases."""

    def __init__(self, tables: Tables, cache: WatchCache, nodes: Nodes, read_values: ReadValues) -> None:
        self._tables = tables
        self._cache = cache
        self._nodes = nodes
        self._read_values = read_values

    async def check(self, secret: str, value: bytes, *, may_be_stopped: bool = False) -> None:
        """Raise ConflictError if the secret is a password inside a database that does not accept the value, and will
        not get it. Raises UnreachableError. `may_be_stopped`: only healthy databases count."""
        tables, cache = self._tables, self._cache
        records = [record.value for record in cache.snapshot(tables.deployments).values()]
        specs = [one.spec for one in records if not (one.deleting or _is_borrowed_by_preview(one.spec, secret))]
        for deployment in (one for one in specs if treatment_of(one).has_own_settings):
            for spec in deployment.services.values():
                accounts = list(find_accounts(spec, secret))
                if not accounts or not await _has_database(tables, cache, self._nodes, deployment.name, spec):
                    continue
                running = find_running(tables, cache, deployment.name, spec, is_current=False)
                if may_be_stopped and not any(status.is_ready for status in running):
                    continue
                name, why = f"{deployment.name}/{spec.name}", why_not_changed(deployment, spec, secret, value, specs)
                what = f"{secret} was not changed: it is a password inside the database {name}"
                if not why and not running:
                    raise ConflictError(what, why="the database does not run", fix=f"zlayer start {name}")
                values = [value] if why else [*_newest_first(await self._read_values(secret)), value]
                for account in accounts:
                    if not (running and await _accepts_any(self._nodes, running[0], account, values)):
                        start = "" if running else f"zlayer start {name}; "
                        raise ConflictError(
                            what,
                            why=why or "the database refuses the present value",
                            fix=f"change it there first: {start}`zlayer exec -it {name} -- {account.client}`, and "
                            f"type `{account.statement}`. Then store the same value: zlayer secret set {secret}"
                            + advise_recognition(deployment, spec, secret),
                        )

    def find_locked_out(self, secret: str) -> tuple[str, ...]:
        """Return the databases of previews that keep the former value of a secret as their password."""
        specs = (record.value.spec for record in self._cache.snapshot(self._tables.deployments).values())
        return tuple(
            f"{spec.name}/{service.name}"
            for spec in specs
            if _is_borrowed_by_preview(spec, secret)
            for service in spec.services.values()
            if find_database(service) and any(find_accounts(service, secret))
        )


def _is_borrowed_by_preview(spec: Deployment, secret: str) -> bool:
    """The file of a branch is not trusted, so it cannot prevent the change of a secret that is not its own."""
    return bool(spec.branch) and secret not in spec.generated


async def restore_passwords(
    tables: Tables, cache: WatchCache, nodes: Nodes, deployment: str, service: str, read_values: ReadValues
) -> Sequence[str]:
    """After a database has got older data: replace each earlier password by the present one. Return the changed
    secrets whose present value it still refuses, `env.VARIABLE` for a password that the file has as text, and
    `login USER` for another login of a client."""
    record = cache.find(tables.deployments, deployment.lower()).value
    spec = record.spec.services.get(service) if record is not None else None
    running = find_running(tables, cache, deployment, spec, is_current=False) if spec is not None else []
    if record is None or spec is None or not running:
        return ()
    refused, former = [], dict[str, list[str]]()
    databases = filter(None, [find_database(spec)])
    for database, variable, value in ((one, *pair) for one in databases for pair in one.passwords.items()):
        earlier, (kind, text) = find_former_passwords(tables, cache, record.spec, database, variable), env_source(value)
        former.setdefault(secret_in(value), []).extend(earlier)
        if earlier and kind == "text":
            others = await read_passwords(tables, cache, record.spec, earlier, read_values)
            if not await set_password(nodes, running[0], define_account(spec, variable), text.encode(), others):
                refused.append(f"env.{variable}")
    for secret, version in spec.secrets.items():
        accounts, earlier = list(find_accounts(spec, secret)), former.get(secret, [])
        values = await read_values(secret) if accounts else {}
        if version in values and (version > 1 or len(values) > 1 or earlier):
            others = await read_passwords(tables, cache, record.spec, [f"$S:{secret}", *earlier], read_values)
            for account in accounts if await _has_database(tables, cache, nodes, deployment, spec) else ():
                if not await set_password(nodes, running[0], account, values[version], others):
                    refused.append(secret)
    server = find_database(spec)
    if server is not None and server.engine == "postgres":
        for user, password in (await _read_client_logins(record.spec, server, read_values)).items():
            login = {"ROLE": user.encode(), NEW_VALUE: password.encode()}
            if read_answer(await try_script(nodes, running[0], SET_CLIENT_PASSWORD, login)) == "refused":
                refused.append(f"login {user}")
    return refused


async def _read_client_logins(spec: Deployment, server: Database, read_values: ReadValues) -> dict[str, str]:
    """Return the passwords of other users than the server's own. If clients disagree, the present one is not known."""
    name, found = server.service.name, dict[str, set[str]]()
    hosts = (name, f"{name}.service", f"{name}.global", f"{name}.{spec.key}", f"{name}.{spec.key}.{ZONE}")
    for client in (one for one in spec.services.values() if one.name != name):
        values = {secret: (await read_values(secret)).get(version) for secret, version in client.secrets.items()}
        texts = {secret: value.decode(errors="replace") for secret, value in values.items() if value is not None}
        for user, password in find_client_logins(client, texts, hosts):
            found.setdefault(user, set()).add(password)
    return {user: min(known) for user, known in found.items() if len(known) == 1 and user != server.login.user}


def find_former_passwords(
    tables: Tables, cache: WatchCache, spec: Deployment, database: Database, variable: str
) -> list[str]:
    """Return the other passwords that the database's volume has had, as in `env`. Of a text that no kept revision
    has, there is only the hash: PostgreSQL does not need it for a change."""
    written = cache.find(tables.data_written, spec.key, database.volume).value if database.volume else None
    kept = [record.value for key, record in cache.snapshot(tables.revisions).items() if key[0] == spec.key]
    kept.sort(key=lambda one: -one.revision)
    find, name = (
        (find_databases, database.volume) if database.volume else (find_unnamed_databases, database.service.name)
    )
    earlier = (find(with_places_of(one.spec, spec)).get(name) for one in kept)
    values = [one.passwords.get(variable, "") for one in earlier if one]
    values += [one.passwords.get(variable, "") for one in (written.login, *written.former_logins)] if written else []
    present = ("", database.passwords[variable], database.login.passwords[variable])
    return [value for value in dict.fromkeys(values) if value not in present]


async def read_passwords(
    tables: Tables, cache: WatchCache, spec: Deployment, passwords: Sequence[str], read_values: ReadValues
) -> list[bytes]:
    """Return all kept values of passwords as in `env`. The deployment gets only secrets that it may still use."""
    values = []
    for password in passwords:
        kind, text = env_source(password)
        secret = cache.find(tables.secrets, text).value if kind == "secret" else None
        if secret is not None and secret.lets_use(spec.key, spec.grantee.lower() if spec.branch else spec.key):
            values += _newest_first(await read_values(text))
        elif kind == "text":
            values.append(text.encode())
    return values


def _newest_first(values: Mapping[int, bytes]) -> list[bytes]:
    return [values[version] for version in sorted(values, reverse=True)]


async def _accepts_any(nodes: Nodes, replica: AllocationStatus, account: Account, values: Sequence[bytes]) -> bool:
    for value in values:
        if await _can_log_in(nodes, replica, account, value):
            return True
    return False


async def set_password(
    nodes: Nodes, replica: AllocationStatus, account: Account, wanted: bytes, earlier: Sequence[bytes]
) -> bool:
    """Return whether the account has the wanted password, after a change if it had an earlier one."""
    if await _can_log_in(nodes, replica, account, wanted):
        return True
    for value in earlier:
        if await _run(nodes, replica, account.change, {NEW_VALUE: value, WANTED_VALUE: wanted}):
            break
    return await _can_log_in(nodes, replica, account, wanted)  # the leader's loop may have changed it meanwhile


async def _has_database(tables: Tables, cache: WatchCache, nodes: Nodes, deployment: str, spec: Service) -> bool:
    """Return whether the service keeps a database: its clients have the same variables."""
    volumes = cache.snapshot(tables.volumes)
    for key in bound_volumes(spec, deployment, 1, volumes):
        node = volumes[key].value.node if key in volumes else None
        if node is not None and await _finds_database(nodes, node, [key]):
            return True
    if folders := folder_keys(spec, deployment, 1):
        with contextlib.suppress(ConflictError, ForbiddenError):  # the service has never run
            place = DataPlaces(tables, cache).find(deployment, spec.name)[0]
            return await _finds_database(nodes, place.node, folders)
    return False


async def _finds_database(nodes: Nodes, node: NodeId, volumes: Sequence[VolumeKey]) -> bool:
    found = await nodes.ask(node, FindDatabases(volumes=tuple(volumes)))
    return bool(found)


async def _can_log_in(nodes: Nodes, replica: AllocationStatus, account: Account, value: bytes) -> bool:
    return await _run(nodes, replica, account.login, {NEW_VALUE: value})


async def _run(nodes: Nodes, replica: AllocationStatus, script: str, values: Mapping[str, bytes]) -> bool:
    return not await try_script(nodes, replica, script, values)


async def try_script(nodes: Nodes, replica: AllocationStatus, script: str, values: Mapping[str, bytes]) -> str:
    """Run a script with these variables, and the container's address as $1. Return its error; empty: none.

    A server without a free connection has not judged the login. Raises ConflictError if that lasts.
    """
    env = {name: value.decode(errors="replace").replace("\0", "") for name, value in values.items()}
    argv = ("sh", "-c", script, "sh", replica.address4 or "127.0.0.1")
    for _ in range(CONNECTION_TRIES):
        try:
            await run_command(nodes, replica, argv, env, LOGIN_S)
        except HostError as exc:
            if not is_exhausted(exc.why):
                return exc.why or exc.summary
        else:
            return ""
        await asyncio.sleep(CONNECTION_PAUSE_S)
    raise ConflictError(
        "zlayer cannot log in to the database", why=EXHAUSTED, fix=advise_on_connections("the database")
    )
