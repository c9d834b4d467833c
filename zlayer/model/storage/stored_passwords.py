"""Finds the generated secrets that are passwords inside a database. zlayer changes these in the database itself.

The official images read their password variables only when they create the data.
"""

import msgspec

from zlayer.model.databases import ENGINES, OWN_FOLDERS
from zlayer.model.databases.recognition import find_place, starts_server
from zlayer.model.deployment import Deployment, Service, env_source
from zlayer.model.records import DeploymentRecord
from zlayer.model.storage.written_data import find_database_mount

_ROOT_PASSWORDS = ("MYSQL_ROOT_PASSWORD", "MARIADB_ROOT_PASSWORD")


def stored_passwords(spec: Deployment, service: Service) -> dict[str, str]:
    """Return, by variable, the generated secrets that the service's database keeps in a volume, also in that of its
    image."""
    if not spec.generated or service.rtype != "service":
        return {}
    engine = find_place(service).engine
    is_server = find_database_mount(service) is not None or starts_server(service)
    accounts = ENGINES[engine].accounts if engine and is_server else {}
    sources = {
        name: env_source(value) for name, value in service.env.items() if name.replace("MARIADB_", "MYSQL_") in accounts
    }
    return {variable: name for variable, (kind, name) in sources.items() if kind == "secret" and name in spec.generated}


def live_passwords(spec: Deployment, service: Service) -> tuple[str, ...]:
    """Return the stored passwords that a running container never reads again, so that a new value needs no restart.
    Dumps use the socket of PostgreSQL, which asks for no password by default, and the root of MySQL."""
    initdb_args = service.env.get("POSTGRES_INITDB_ARGS", "")
    unread = {"POSTGRES_PASSWORD"} if "--auth" not in initdb_args and "-A" not in initdb_args else set()
    if any(variable in service.env for variable in _ROOT_PASSWORDS):
        unread |= {"MYSQL_PASSWORD", "MARIADB_PASSWORD"}
    live = {variable: name for variable, name in stored_passwords(spec, service).items() if variable in unread}
    if not live or not any(one.target.startswith(OWN_FOLDERS) for one in service.volumes):  # other images may read it
        return ()
    env = {variable: value for variable, value in service.env.items() if variable not in live}
    return tuple(sorted(set(live.values()) - msgspec.structs.replace(service, env=env).secret_places.keys()))


def plan_unset_passwords(spec: Deployment, before: DeploymentRecord | None) -> tuple[str, ...]:
    """Return `DeploymentRecord.unset_passwords` for the revision after `before`."""
    if before is None:
        return ()
    unset = set()
    for service in spec.services.values():
        former = before.spec.services.get(service.name, service).secrets
        for name in stored_passwords(spec, service).values():
            if name in before.unset_passwords or former.get(name) not in (None, service.secrets.get(name)):
                unset.add(name)
    return tuple(sorted(unset))


def unset_passwords(record: DeploymentRecord) -> dict[str, list[str]]:
    """Return, by service, the secrets whose value its database has yet to get."""
    services = record.spec.services.values() if record.unset_passwords else ()
    stored = {service.name: set(stored_passwords(record.spec, service).values()) for service in services}
    return {name: unset for name, names in stored.items() if (unset := sorted(names & set(record.unset_passwords)))}
