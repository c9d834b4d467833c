"""Finds the logins with which a service connects to a PostgreSQL server of its deployment. Pure."""

import re
from collections.abc import Collection, Iterator, Mapping
from urllib.parse import unquote

from zlayer.model.deployment import Service, env_source
from zlayer.model.text_references import fill_in

_UNKNOWN = "\0"  # stands for a variable of the node, or a secret's deleted value
_URL = re.compile(r"\b(?:postg|pgsql|ecto)[\w+]{0,30}://([^:/@\s]+):([^/\s]+)@([\w.-]+)")


def find_client_logins(
    client: Service, secrets: Mapping[str, str], hosts: Collection[str]
) -> Iterator[tuple[str, str]]:
    """Yield user and password from URLs, and from variables such as DB_HOST, DB_USER and DB_PASSWORD."""

    def read(source: str, name: str) -> str:
        return name if source == "text" else secrets.get(name, _UNKNOWN) if source == "secret" else _UNKNOWN

    texts = {f"env.{name}": read(*env_source(value)) for name, value in client.env.items()}
    for file in client.files:
        texts[f"files {file.target}"] = read("secret", file.secret) if file.secret else file.content or ""
    texts |= {place: fill_in(text, read) for place, text in client.filled_texts.items()}
    found = [tuple(map(unquote, parts)) for text in texts.values() for parts in _URL.findall(text)]
    for prefix in (place.removesuffix("HOST") for place in texts if place.endswith("HOST")):
        user = texts.get(f"{prefix}USER") or texts.get(f"{prefix}USERNAME", "")
        found.append((user, texts.get(f"{prefix}PASSWORD", ""), texts[f"{prefix}HOST"]))
    for user, password, host in found:
        if host.lower() in hosts and user and password and _UNKNOWN not in user + password:
            yield user, password
