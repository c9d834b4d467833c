"""Finds out whether the server already has what a file with variables or a secret gives, without sending it."""

import os
import re

from zlayer.cli.ship.deployed import Deployed
from zlayer.cli.ship.deployment_file import Source
from zlayer.convert.password_secrets import list_secrets, list_texts
from zlayer.model.origins import UNKNOWN, OriginsView

_REFERENCE = re.compile(r"\$\{[ES]:[^}]*\}")


def find_uncompared(source: Source, path: str, text: str) -> set[str] | None:
    """Return the stored secrets for which the file has a value; None: it gives something that the server lacks."""
    deployed, values, file = source.deployed, source.values, os.path.relpath(path, source.folder)
    if deployed is None or values is None:
        return None
    asked = Deployed(OriginsView(spec=source.text)).services
    before, after = ("\0".join(one for _, one in list_texts(services)) for services in (deployed.services, asked))
    templates = [one for one in values.origins.files.get(file, {}).values() if one]
    if any(part in after and part not in before for one in templates for part in _REFERENCE.split(one)):
        return None
    entries = {entry for service in deployed.services.values() for entry in (service.get("env") or {}).items()}
    for name, service in source.parse().services.items():
        for key, value in service.env.items():
            is_given = values.sources.get(f"services.{name}.env.{key}") == file and value in templates
            if is_given and not list_secrets(value) and (key, value) not in entries:
                return None
    named = {name for one in templates for name in list_secrets(one)}
    named |= {name for name, origin in values.sources.items() if file in origin.split(" and ")}
    given = {name for name, value in source.secrets.items() if name in named or value in text or UNKNOWN in templates}
    mounted = {one.get("secret") for service in deployed.services.values() for one in service.get("files") or ()}
    stored = {name for name in given if name in mounted or deployed.uses_secret(name)}
    return stored if all(source.secrets[name] in before for name in given - stored) else None
