"""Gives the data in a volume the login of its service's new definition, or refuses that definition.

Admission names the service in `unset_logins`. Its clients wait until the leader has logged in as they will. A new
value of a generated secret is named in `unset_passwords`, whether a rotation, an undo or a rollback stored it. Both
names stay until the database accepts the login, so the next process completes an interrupted change.
"""

import asyncio
import contextlib
import itertools
import logging
from functools import partial

import msgspec

from zlayer.base.clock import Clock
from zlayer.control import Admission
from zlayer.control.rollout.deployment_core import find_recovered, last_good
from zlayer.data.databases.logins_core import (
    PRINT_VARIABLE,
    check_clients,
    check_redis_clients,
    describe_names,
    find_new_names,
    read_answer,
    refuse_engine,
    refuse_generated,
    refuse_names,
)
from zlayer.data.databases.passwords import (
    LISTEN_S,
    LOGIN_S,
    ReadValues,
    find_former_passwords,
    read_passwords,
    set_password,
    try_script,
)
from zlayer.data.databases.passwords_core import define_account, find_accounts
from zlayer.data.databases.running import find_running
from zlayer.data.node_calls import run_command
from zlayer.errors import ConflictError, HostError, ZlayerError
from zlayer.link import Nodes
from zlayer.link.work import FindDatabases
from zlayer.model.allocation import AllocationStatus
from zlayer.model.databases.postgres import ADOPT_POSTGRES
from zlayer.model.databases.recognition import with_places_of
from zlayer.model.databases.traits import NEW_VALUE
from zlayer.model.deployment import Deployment, Service
from zlayer.model.ids import NodeId
from zlayer.model.records import Decision, DeploymentRecord, Level
from zlayer.model.storage.stored_passwords import unset_passwords
from zlayer.model.storage.volumes import VolumeKey
from zlayer.model.storage.written_data import (
    PRODUCTS,
    Database,
    find_database,
    find_databases,
    is_used_by_clients,
    pair_new_passwords,
    secret_in,
)
from zlayer.store import Record, Tables, WatchCache, find_written

log = logging.getLogger(__name__)

RETRY_S = 1.0
MAX_REFUSALS = 5  # of a new value by one healthy container; a server that is being stopped refuses, too
REFUSED_RETRY_S = 15.0  # an operator may repair the login by hand
UNSURE = "may not have the login of this revision"
SEARCH_S = 10.0


class _NotListeningError(Exception):
    """The server cannot be asked yet."""


class Logins:
    """Checks deploys, and runs the leader's loop that adapts logins."""

    def __init__(
        self, tables: Tables, cache: WatchCache, clock: Clock, nodes: Nodes, admission: Admission, read: ReadValues
    ) -> None:
        self._tables = tables
        self._cache = cache
        self._clock = clock
        self._nodes = nodes
        self._admission = admission
        self._read_values = read
        self._changed = cache.changed(tables.deployments)
        self._reported: dict[str, int] = {}  # by deployment: the last revision whose wait was reported

    async def check(self, asked: Deployment) -> None:
        """Raise ConflictError if the data in a volume cannot get the login that `asked` has for it."""
        record = self._cache.find(self._tables.deployments, asked.key).value
        deployed = find_databases(with_places_of(record.spec, asked)) if record is not None else {}
        for name, database in find_databases(asked).items():
            volume, before = self._cache.find(self._tables.volumes, asked.key, name).value, deployed.get(name)
            if volume is None or volume.node is None or volume.is_for_preview:
                continue
            if before is not None and database.engine == "redis":
                check_redis_clients(asked, database, before.service)
            if before is not None and (before.engine, before.login) == (database.engine, database.login):
                continue
            # The names of a definition that has never run, or was refused, are not those of the data
            written = find_written(self._tables, self._cache, (asked.key, name))
            former = written or (before if record is not None and not record.unset_logins else None)
            if written is None and not await self._has_data(volume.node, (asked.key, name)):
                continue
            if former is None:
                self._check_generated(asked, database)
            elif former.engine != database.engine:
                raise refuse_engine(asked.name, database, PRODUCTS[former.engine], PRODUCTS[database.engine])
            elif missing := await self._find_missing(asked.name, before, find_new_names(database.login, former.login)):
                raise refuse_names(asked.name, database, former.login, missing)
            elif before is not None and before.login.user == database.login.user:
                check_clients(asked, database, before.passwords)
        for old, new in pair_new_passwords(record.spec, asked) if record is not None else ():
            check_clients(asked, new, old.passwords)

    async def _has_data(self, node: NodeId, volume: VolumeKey) -> bool:
        with contextlib.suppress(ZlayerError, TimeoutError):  # a lost node must not hold up a deploy
            async with asyncio.timeout(SEARCH_S):
                found = await self._nodes.ask(node, FindDatabases(volumes=(volume,)))
            return bool(found)
        return True

    def _check_generated(self, asked: Deployment, database: Database) -> None:
        """Only PostgreSQL lets zlayer in without a password."""
        for variable, value in database.passwords.items() if database.engine != "postgres" else ():
            secret = secret_in(value)
            if secret in asked.generated and self._cache.find(self._tables.secrets, secret).value is None:
                raise refuse_generated(asked.name, database, variable)

    async def _find_missing(self, deployment: str, before: Database | None, names: set[str]) -> set[str]:
        """Return the names that the running server does not list: a user may have created them."""
        if names and before is not None:
            for replica in find_running(self._tables, self._cache, deployment, before.service, is_current=False):
                return names - set((await self._list_names(replica, before)).splitlines())
        return names

    async def _list_names(self, replica: AllocationStatus, database: Database) -> str:
        with contextlib.suppress(HostError):
            return await self._run(replica, database.traits.list_names)
        return ""

    # -- on the leader -------------------------------------------------------------------------------------------------

    async def watch(self) -> None:
        """One turn of the leader's loop."""
        await self._cache.reached(1)
        records = () if self._cache.is_stale else self._cache.snapshot(self._tables.deployments).values()
        live = (one for one in records if not one.value.deleting)
        due = [one for one in live if one.value.unset_logins or one.value.unset_passwords]
        # Logins come first: the data may still have the password of another secret
        await asyncio.gather(*(self._adapt_next(one) if one.value.unset_logins else self._rotate(one) for one in due))
        is_refused = all(one.value.unset_logins and all(one.value.unset_logins.values()) for one in due)
        await self._changed.wait((REFUSED_RETRY_S if is_refused else RETRY_S) if due else None)

    async def _rotate(self, record: Record[DeploymentRecord]) -> None:
        """Set the deployment's unset passwords, if their databases are healthy."""
        spec = record.value.spec
        try:
            for name, secrets in unset_passwords(record.value).items():
                service = spec.services[name]
                find = partial(find_running, self._tables, self._cache, spec.name, service, is_current=False)
                if {replica.health for replica in find()} != {"healthy"}:
                    return
                for replica, secret in itertools.product(find(), secrets):
                    for _ in range(MAX_REFUSALS):
                        if await self._set(replica, service, secret):
                            break
                        await self._clock.sleep(RETRY_S)
                        if (replica.container, "healthy") not in {(one.container, one.health) for one in find()}:
                            return
                    else:
                        await self._give_up(record, "", f"{name} refuses the change of its password {secret}")
                        return
            names = " and ".join(record.value.unset_passwords)
            await self._note(record, "", None, f"the database has this revision's value of {names}", "info")
        except (ZlayerError, TimeoutError) as exc:
            log.warning("password not changed yet", extra={"deployment": spec.name, "why": str(exc)})
            await self._report_wait(record.value, exc)

    async def _set(self, replica: AllocationStatus, service: Service, secret: str) -> bool:
        values = dict(sorted((await self._read_values(secret)).items(), reverse=True))
        wanted = values.pop(service.secrets[secret], None)
        for account in find_accounts(service, secret):
            if wanted is None or not await set_password(self._nodes, replica, account, wanted, [*values.values()]):
                return False
        return True

    async def _adapt_next(self, record: Record[DeploymentRecord]) -> None:
        """Adapt one healthy database. A write of the record starts the next turn."""
        spec = record.value.spec
        for name, earlier_why in record.value.unset_logins.items():
            replicas = find_running(self._tables, self._cache, spec.name, spec.services[name])
            database = find_database(spec.services[name])
            if database is None or not replicas or not replicas[0].is_ready:
                continue
            try:
                why, done = await self._adapt(spec, database, replicas[0])
                if not why:
                    return await self._note(
                        record, name, None, f"{name} {done}", "warning" if UNSURE in done else "info"
                    )
                if not earlier_why:
                    return await self._give_up(record, name, f"{name} refuses the login of this revision: {why}")
            except _NotListeningError:
                continue
            except (ZlayerError, TimeoutError) as exc:
                log.warning("login not adapted yet", extra={"deployment": spec.name, "why": str(exc)})
                await self._report_wait(record.value, exc)
        return None

    async def _report_wait(self, record: DeploymentRecord, error: Exception) -> None:
        """Record once for each revision that its login waits for a connection."""
        spec = record.spec
        if not isinstance(error, ConflictError) or self._reported.get(spec.key) == record.revision:
            return
        self._reported[spec.key] = record.revision
        event = Decision(
            at=self._clock.now(),
            kind="password",
            deployment=spec.name,
            revision=record.revision,
            message=f"the login of this revision is not set yet: {error.summary}. Try: {error.fix}",
            level="warning",
        )
        await self._cache.write(self._tables, (), (self._tables.op_put_decision(event),))

    async def _adapt(self, spec: Deployment, database: Database, replica: AllocationStatus) -> tuple[str, str]:
        """Return why the login is refused, or else what was done. Raises _NotListeningError, ZlayerError."""
        done, password = "accepts the login of this revision", None
        for variable, value in database.passwords.items():
            former = find_former_passwords(self._tables, self._cache, spec, database, variable)
            written = find_written(self._tables, self._cache, (spec.key, database.volume)) if database.volume else None
            is_new = written is not None and variable not in written.login.passwords
            account = define_account(database.service, variable)
            has_user = variable != "MYSQL_PASSWORD" or bool(database.login.user)
            if not (has_user and (former or is_new or is_used_by_clients(spec, database, variable))):
                continue
            wanted = await self._read_password(database, replica, variable)
            password = wanted if variable == [*database.traits.accounts][-1] else None
            error = await self._log_in(replica, account.login, wanted)
            if not error:
                continue
            is_adopted = database.engine == "postgres" and secret_in(value) in spec.generated
            with contextlib.suppress(HostError):  # the login below fails, too
                if is_adopted and await self._run(replica, ADOPT_POSTGRES):
                    done = f"has got the user {database.login.user} and the database {database.login.database}"
            earlier = await read_passwords(self._tables, self._cache, spec, [value, *former], self._read_values)
            if not await set_password(self._nodes, replica, account, wanted, [*earlier, wanted]):
                error = await self._log_in(replica, account.login, wanted)
                if read_answer(error) == "refused":
                    return error + describe_names(await self._list_names(replica, database)), ""
                done = f"{UNSURE}: {error}"
        if password is not None and database.traits.log_in:
            error = await self._log_in(replica, database.traits.log_in, password)
            if read_answer(error) == "refused":
                return error + describe_names(await self._list_names(replica, database)), ""
        return "", done

    async def _read_password(self, database: Database, replica: AllocationStatus, variable: str) -> bytes:
        """Return the revision's value. The container may have an earlier value of a secret."""
        if secret := secret_in(database.passwords[variable]):
            return (await self._read_values(secret)).get(database.service.secrets[secret], b"")
        return (await self._run(replica, PRINT_VARIABLE, variable)).encode()

    async def _log_in(self, replica: AllocationStatus, script: str, password: bytes) -> str:
        """Return the client's error; empty: it has logged in. Raises _NotListeningError."""
        error = await try_script(self._nodes, replica, script, {NEW_VALUE: password})
        if read_answer(error) == "absent" and self._clock.now() < (replica.healthy_since or 0.0) + LISTEN_S:
            raise _NotListeningError
        return error

    async def _run(self, replica: AllocationStatus, script: str, *arguments: str) -> str:
        return await run_command(self._nodes, replica, ("sh", "-c", script, "sh", *arguments), {}, LOGIN_S)

    async def _give_up(self, record: Record[DeploymentRecord], name: str, why: str) -> None:
        """Go back to the revision whose login the data still has. Without one, the rollouts of the clients fail."""
        kept = self._cache.snapshot(self._tables.revisions).items()
        revisions = {one.value.revision: one.value for key, one in kept if key[0] == record.value.spec.key}
        good = None if find_recovered(record.value, revisions) else last_good(record.value, revisions)
        if record.value.rolled_back_from is not None or (good is None and not name):  # clients have nothing to wait for
            await self._note(record, name, None, why, "error")
        elif good is None:
            why = f"{why}. Write the user, database and password of its data in `env`"
            await self._note(record, name, why, why, "error")
        else:
            await self._admission.roll_back(record, good, why)

    async def _note(
        self, record: Record[DeploymentRecord], name: str, why: str | None, message: str, level: Level
    ) -> None:
        """Store why the service's login is refused; None: its clients may start. Empty `name`: a rotation ends."""
        tables, spec = self._tables, record.value.spec
        unset = {key: text for key, text in {**record.value.unset_logins, name: why}.items() if text is not None}
        event = Decision(
            at=self._clock.now(),
            kind="password",
            deployment=spec.name,
            service=name,
            revision=record.value.revision,
            message=message,
            level=level,
        )
        passwords = record.value.unset_passwords if name else ()
        updated = msgspec.structs.replace(record.value, unset_logins=unset, unset_passwords=passwords)
        changed = tables.deployments.op_put(record.key, updated)
        await self._cache.write(tables, (tables.deployments.compare(record),), (changed, tables.op_put_decision(event)))
