"""What wrote the data in a volume, and what a service's definition expects of that data.

The official images read their variables only when they create the data. So a login belongs to the volume: it stays when
the service gets another name or other variables, and when the deployment is removed.
"""

import hashlib
import re
from collections.abc import Iterator, Mapping
from pathlib import PurePosixPath

import msgspec

from zlayer.model.databases import ENGINES
from zlayer.model.databases.recognition import find_mount, find_place, starts_server, with_places_of
from zlayer.model.databases.traits import Traits
from zlayer.model.deployment import Deployment, Service, Volume, env_source
from zlayer.model.deployment import Engine as Engine
from zlayer.model.records import DeploymentRecord
from zlayer.model.storage.volumes import VolumeRecord

PRODUCTS = {engine: traits.product for engine, traits in ENGINES.items()}
_WHOLE_SECRET = re.compile(r"\$\{S:([^{}]+)\}")


class Login(msgspec.Struct, frozen=True, kw_only=True):
    """How clients log in. Names are as in `env`; empty: there is none."""

    user: str = ""
    database: str = ""
    passwords: dict[str, str] = {}  # by variable: `$S:NAME`, or a hash of any other text


class WrittenRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`data/written/D/NAME`: the database server that last ran on a volume."""

    engine: Engine
    product: str = ""  # as the server calls itself, such as MariaDB; this and the next two are empty if not known
    version: str = ""
    sort_order: str = ""  # of PostgreSQL: the locale and the version of its library
    login: Login = Login()
    former_logins: tuple[Login, ...] = ()  # which backups and former copies may have; the newest first
    image: str = ""  # the digest or name of the image from which the facts were read
    replaced_at: float = 0.0  # `VolumeRecord.replaced_at` of this data
    server: Service | None = None  # `Database.layout`

    def describes(self, volume: VolumeRecord | None) -> bool:
        """Return whether the volume still has the data of this record."""
        return volume is not None and volume.replaced_at == self.replaced_at


class Database(msgspec.Struct, frozen=True, kw_only=True):
    """A service that runs a database server."""

    service: Service
    engine: Engine
    volume: str  # with the data; empty: that is in no named volume, or each replica has its own

    @property
    def traits(self) -> Traits:
        """The conventions of its engine."""
        return ENGINES[self.engine]

    def find_variable(self, variable: str) -> str:
        """Return a variable as in `env`, also from its other forms; empty: it is not set."""
        env = self.service.env
        for name in (variable.replace("MYSQL_", "MARIADB_"), variable) if variable else ():
            if value := env.get(name):
                return f"$S:{whole[1]}" if (whole := _WHOLE_SECRET.fullmatch(value)) else value
            for file in self.service.files:
                if file.target == env.get(f"{name}_FILE"):
                    return f"$S:{file.secret}" if file.secret else (file.content or "").rstrip("\n")
        return ""

    @property
    def passwords(self) -> dict[str, str]:
        """The passwords as in `env`, by variable."""
        return {name: value for name in self.traits.accounts if (value := self.find_variable(name))}

    @property
    def login(self) -> Login:
        """The login that the image creates in an empty volume."""
        user, database = map(self.find_variable, (self.traits.user_variable, self.traits.database_variable))
        if self.engine == "postgres":
            user = user or "postgres"
            database = database or user
        passwords = {
            name: value if secret_in(value) else hashlib.sha256(value.encode()).hexdigest()[:16]
            for name, value in self.passwords.items()
        }
        return Login(user=user, database=database, passwords=passwords)

    @property
    def layout(self) -> Service | None:
        """Those fields of a PostgreSQL service that decide where in its volume the data is."""
        service, mount = self.service, find_database_mount(self.service)
        if self.engine != "postgres" or mount is None:
            return None
        env = {name: value for name, value in service.env.items() if name == "PGDATA"}
        return Service(name=service.name, image=service.image, command=service.command, env=env, volumes=(mount,))


def secret_in(value: str) -> str:
    """Return the secret that a value in `env` names; empty: none."""
    kind, name = env_source(value)
    return name if kind == "secret" else ""


def find_database(service: Service) -> Database | None:
    """Return the service as a database server. Copies and standbys are none."""
    place = find_place(service)
    if place.engine is None or service.rtype != "service" or service.follows or service.copy_of:
        return None
    mount = find_mount(service, place.folder)
    volume = mount.name if mount is not None and not mount.per_replica and not mount.subpath else None
    return Database(service=service, engine=place.engine, volume=volume or "")


def runs_postgres(service: Service) -> bool:
    """Return whether the service's volume has the data of PostgreSQL. Unlike in `find_database`, copies count."""
    return (
        service.rtype == "service" and find_place(service).engine == "postgres" and bool(find_database_mount(service))
    )


def find_database_mount(service: Service) -> Volume | None:
    """Return the mount with the data of a database server."""
    return find_mount(service, find_place(service).folder)


def find_host_data(mount: Volume, folder: str, replica: int) -> PurePosixPath:
    """Return where a folder in a bind mount is on the node. The mount may contain other data, too."""
    inner = PurePosixPath(folder).relative_to(mount.target)
    return PurePosixPath(mount.host or "", str(replica) if mount.per_replica else "", mount.subpath or "", inner)


def find_databases(spec: Deployment) -> dict[str, Database]:
    """Return the deployment's databases by their named volumes. Of several services, one with passwords counts."""
    found = filter(None, (find_database(service) for service in spec.services.values() if service.volumes))
    return {one.volume: one for one in sorted(found, key=lambda one: bool(one.passwords)) if one.volume}


def find_unnamed_databases(spec: Deployment) -> dict[str, Database]:
    """Return, by service, the databases whose data is in a bind mount or in the volume that their image declares."""
    found = {}
    for name, service in spec.services.items():
        database, mount = find_database(service), find_database_mount(service)
        if database is not None and (mount is None or mount.name is None) and starts_server(service):
            found[name] = database
    return found


def pair_new_passwords(before: Deployment, after: Deployment) -> Iterator[tuple[Database, Database]]:
    """Yield both definitions of each database of `find_unnamed_databases` whose login gets only another password."""
    deployed = find_unnamed_databases(before)
    for name, new in find_unnamed_databases(after).items():
        old = deployed.get(name)
        if old is None or not (old.passwords and new.passwords) or old.passwords == new.passwords:
            continue
        if (old.engine, old.login.user, old.login.database) == (new.engine, new.login.user, new.login.database):
            yield old, new


def is_used_by_clients(spec: Deployment, database: Database, variable: str) -> bool:
    """Return whether clients log in with this variable's secret. Any other variable may be outdated, because the
    password was changed in the database only."""
    secret = secret_in(database.passwords[variable])
    others = (service for service in spec.services.values() if service.name != database.service.name)
    return bool(secret) and (secret in spec.generated or any(secret in one.secret_places for one in others))


def plan_unset_logins(
    spec: Deployment, before: DeploymentRecord | None, written: Mapping[str, WrittenRecord | None]
) -> dict[str, str]:
    """Return `DeploymentRecord.unset_logins` for the revision after `before`. `written`: by existing volume."""
    deployed, unset = find_databases(with_places_of(before.spec, spec)) if before is not None else {}, {}
    for volume, database in find_databases(spec).items():
        if before is not None and volume in deployed:
            is_unset = deployed[volume].login != database.login or deployed[volume].service.name in before.unset_logins
        elif volume in written:
            record = written[volume]
            is_unset = record is not None and record.login != database.login
            is_unset = is_unset or any(is_used_by_clients(spec, database, name) for name in database.passwords)
        else:
            continue
        if is_unset and database.passwords:
            unset[database.service.name] = ""
    if before is not None:
        unset |= {new.service.name: "" for _, new in pair_new_passwords(before.spec, spec)}
        unset |= {name: "" for name in before.unset_logins if name in find_unnamed_databases(spec)}
    return unset
