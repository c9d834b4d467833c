"""Applies `senders_core.decide` to the secrets for which a sender has no value, and records who gave them. Pure."""

import re
from collections.abc import Collection, Mapping
from typing import Any, NamedTuple

import msgspec

from zlayer.cli.ship.senders_core import Action, Entry, decide
from zlayer.convert.password_secrets import COMMAND_VARIABLE, list_secrets
from zlayer.convert.value_origins import ValueOrigins
from zlayer.convert.value_parts import describe_unknown
from zlayer.convert.value_sources import SHELL, Absent
from zlayer.model.origins import Origins
from zlayer.model.security.insertions import Insertions, list_names, list_sliced
from zlayer.model.storage.database_ports import database_port

_DATABASE = r"(?:postgres|pg|mysql|maria|mongo|redis|valkey|mssql|sqlserver|clickhouse)"
_DATABASE_PASSWORD = re.compile(rf"(?:(?:^|_){_DATABASE}|db|database).*(?:pass|pwd?$)", re.IGNORECASE)
_DATABASE_URL = re.compile(rf"\b{_DATABASE}[\w+]*://")
_MAX_GIVERS = 6  # each CI job is another checkout


class Giver(NamedTuple):
    """Who deploys."""

    checkout: str
    caller: str  # see `OriginsView`
    can_ask: bool = False


def decide_values(
    values: ValueOrigins, origins: Origins, services: Mapping[str, Any], sender: Giver, rotated: Collection[str]
) -> dict[Absent, Action]:
    """Return the action for each absent secret. `origins`, `services`: those of the running revision.

    `rotated`: the secrets whose value is an operator's, which no sender can take back.
    """
    logins, actions = _list_logins(services), {}
    for absent in values.absent:
        givers = [one.partition(":") for one in origins.givers.get(f"{absent.source}:{absent.variable}", ())]
        has_given = any(checkout == sender.checkout for checkout, *_ in givers)
        if absent.is_deleted:  # CI jobs write their files, each in a new checkout
            is_same_key = not givers or any(caller == sender.caller for *_, caller in givers)
            entry = Entry(is_own=has_given or is_same_key or sender.can_ask, needs_yes=sender.can_ask and not has_given)
        else:
            secrets = list_secrets(_find_template(origins, absent.source, absent.variable))
            is_login = bool(_DATABASE_PASSWORD.search(absent.variable)) or not logins.isdisjoint(secrets)
            is_own = has_given and set(secrets).isdisjoint(rotated)
            entry = Entry(is_own=is_own, is_protected=is_login or _is_blank(values, absent.source), needs_yes=True)
        actions[absent] = decide(entry)
    return actions


def without_values(origins: Origins, removed: Collection[Absent]) -> Origins:
    """Return the origins as if the server had never got these variables."""
    lines, emptied = {one[:2] for one in removed}, {one.variable for one in removed if not one.is_deleted}
    files = {
        file: {name: template for name, template in templates.items() if (file, name) not in lines}
        for file, templates in origins.files.items()
    }
    secrets = {name: template for name, template in origins.secrets.items() if name not in emptied}
    return msgspec.structs.replace(origins, files=files, secrets=secrets)


def list_givers(
    values: ValueOrigins, before: Origins, sender: Giver, changed: Collection[str] = ()
) -> dict[str, tuple[str, ...]]:
    """Return `Origins.givers`. `changed`: the secrets that get another value, which their former givers never had."""
    own, givers = f"{sender.checkout}:{sender.caller}", {}
    for key, former in before.givers.items():
        source, _, variable = key.rpartition(":")
        template = _find_template(values.origins, source, variable)
        if template and set(list_secrets(template)).isdisjoint(changed):
            givers[key] = former
    for key in map(":".join, values.given):
        first, *later = dict.fromkeys((*givers.get(key, ()), own))
        givers[key] = (first, *later[1 - _MAX_GIVERS :])
    return givers


def without_new_slices(insertions: Insertions, before: Insertions | None, unsent: Collection[str]) -> Insertions:
    """Return the record without its slices of secrets that keep the server's value, which may be another text. An
    unchanged entry keeps its former record."""
    entries = {service: dict(found) for service, found in insertions.entries.items()}
    for service, found in entries.items():
        for key, entry in found.items():
            if list_sliced(entry.parts).isdisjoint(unsent):
                continue
            former = (before or Insertions()).entries.get(service, {}).get(key)
            is_same = former is not None and former.text_hash == entry.text_hash
            parts = former.parts if former is not None and is_same else describe_unknown(list_names(entry.parts))
            found[key] = msgspec.structs.replace(entry, parts=parts)
    return msgspec.structs.replace(insertions, entries=entries)


def _find_template(origins: Origins, source: str, variable: str) -> str:
    return origins.files.get(source, {}).get(variable) or origins.secrets.get(variable, "")


def _is_blank(values: ValueOrigins, source: str) -> bool:
    """Return whether a file has lost all of several secrets, as a copied example has."""
    absent = {one.variable for one in values.absent if one.source == source}
    return source != SHELL and len(absent) > 1 and all(file != source for file, _ in values.given)


def _list_logins(services: Mapping[str, Any]) -> set[str]:
    """Return the secrets that are passwords of databases, in their servers or their clients."""
    return {
        secret
        for service in services.values()
        for key, text in (service.get("env") or {}).items()
        if _DATABASE_PASSWORD.search(key)
        or _DATABASE_URL.search(text)
        or (key.startswith(COMMAND_VARIABLE) and database_port(service["image"]["name"]))
        for secret in list_secrets(text)
    }
