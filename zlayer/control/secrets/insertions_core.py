"""Decides which entries of a compose project's `env` get the server's value of an inserted name. Pure."""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple
from urllib.parse import unquote

from zlayer.convert.password_secrets import COMMAND_VARIABLE, list_secrets
from zlayer.model.deployment import Deployment, Service
from zlayer.model.origins import short_hash
from zlayer.model.security.insertions import (
    Entry,
    Insertions,
    Part,
    Place,
    Replacement,
    list_names,
    list_pieces,
    list_sliced,
    read_piece,
    walk_parts,
)
from zlayer.model.security.secrets import SecretRecord, StoredVariable
from zlayer.model.storage.written_data import find_database

# zlayer reads these from the file, to find a database's data and to log in to it
_DATABASE_SETTING = re.compile(rf"PG\w+|(POSTGRES|MYSQL|MARIADB|MONGO|REDIS|VALKEY)\w+|{COMMAND_VARIABLE}\w*")
_MAX_NAMED = 12


class Use(NamedTuple):
    """An entry of a deployed service's `env` into which names are inserted."""

    service: Service
    key: str
    parts: tuple[Part, ...]

    @property
    def is_database_setting(self) -> bool:
        """Whether only the file, or a secret that it names, may give the entry's value."""
        return is_database_setting(self.service, self.key)

    @property
    def words(self) -> str:
        """The entry in a message."""
        return f"{self.key} of {self.service.name}"

    def find_parts(self, name: str) -> list[Part]:
        """Return the parts that insert a name."""
        return [part for part in walk_parts(self.parts) if part.name == name]


def list_words(words: Iterable[str]) -> str:
    """Return places or names for a message, each once."""
    unique = list(dict.fromkeys(words))
    more = f" and {len(unique) - _MAX_NAMED} more" if len(unique) > _MAX_NAMED else ""
    return ", ".join(unique[:_MAX_NAMED]) + more


def describe_place(place: Place) -> str:
    """Return a place outside of `env` for a message."""
    return f"`{place.field}` of {place.service or 'the project'}"


def is_database_setting(service: Service, key: str) -> bool:
    """Return whether a variable configures a database server in a way that backups and upgrades depend on."""
    return _DATABASE_SETTING.fullmatch(key) is not None and find_database(service) is not None


def list_uses(spec: Deployment, insertions: Insertions) -> dict[str, list[Use]]:
    """Return the entries by inserted name. A record does not count for an entry that has another text now, as after an
    edit, or if the deployment file overrides the compose file. Nor does it count with a secret that this
    text lacks: the sender writes the record."""
    uses: dict[str, list[Use]] = {}
    for service in spec.services.values():
        for key, entry in insertions.entries.get(service.name, {}).items():
            secrets = {part.secret for part in walk_parts(entry.parts) if part.secret}
            text = service.env.get(key)
            if entry.text_hash == short_hash(text) and secrets.issubset(list_secrets(text or "")):
                for name in list_names(entry.parts):
                    uses.setdefault(name, []).append(Use(service, key, entry.parts))
    return uses


def recall_insertions(before: Deployment | None, secrets: Mapping[str, SecretRecord]) -> Insertions:
    """Return what a revision shows of its entries, for a sender who records none. A slice fits only its version."""
    entries: dict[str, dict[str, Entry]] = {}
    for service in before.services.values() if before is not None else ():
        for key, replacement in service.replaced.items():
            sliced = list_sliced(replacement.parts)
            if all(name in secrets and secrets[name].version == service.secrets.get(name) for name in sliced):
                entry = Entry(text_hash=short_hash(service.env.get(key)), parts=replacement.parts)
                entries.setdefault(service.name, {})[key] = entry
    return Insertions(entries=entries)


def find_rotated(uses: Mapping[str, Sequence[Use]], secrets: Mapping[str, SecretRecord]) -> dict[str, str]:
    """Return by name its own secret, if an operator has changed that."""
    rotated = {}
    for name, found in uses.items():
        own = {part.secret for use in found for part in use.find_parts(name) if part.secret in secrets}
        changed = [secret for secret in own if _is_operators(secrets[secret])]
        if changed:
            rotated[name] = max(changed, key=lambda secret: (secrets[secret].changed_at, secret))
    return rotated


def is_in_reserve(variable: StoredVariable, uses: Mapping[str, Sequence[Use]]) -> bool:
    """Return whether the services get a stored value by the name's own secret. The stored copy counts only when an edit
    of the compose file gives the name another secret, which would have the sender's former value."""
    parts = (part for use in uses.get(variable.name, ()) for part in use.find_parts(variable.name))
    return variable.reach is not None and any(part.secret in variable.reach.secrets for part in parts)


def replace_entry(
    use: Use, stored: Mapping[str, str], rotated: Mapping[str, str], secrets: Mapping[str, SecretRecord]
) -> Replacement | None:
    """Return the entry with these secrets in the place of their names; None: it stays as the file has it."""
    names = list_names(use.parts)
    own = {name: stored[name] for name in names if name in stored}
    further = {
        name: rotated[name]
        for name in names
        if name in rotated and name not in own and not _has_secret(use, name, rotated[name])
    }
    replacement = Replacement(parts=use.parts, stored=own, rotated=further)
    if not (own or further) or use.is_database_setting or not can_build(replacement.list_pieces(), secrets):
        return None
    return replacement


def can_build(pieces: Sequence[Part], secrets: Mapping[str, SecretRecord]) -> bool:
    """Return whether all pieces are known. A slice fits only the value that a deploy gave its secret."""
    sliced = [secrets.get(piece.secret) for piece in pieces if piece.span is not None]
    has_slices = all(secret is not None and not _is_operators(secret) for secret in sliced)
    return has_slices and not any(piece.is_unknown for piece in pieces)


def list_given_values(uses: Sequence[Use], name: str, read: Callable[[str], str]) -> Iterator[str]:
    """Yield the sender's value of a name, once for each place; none if it has only a default. `read` returns the value
    of a secret."""
    for use in uses:
        for part in use.find_parts(name):
            if part.is_given:
                yield "".join(read_piece(piece, read) for piece in list_pieces([part]))


def hash_value(secret: str, value: str) -> str:
    """Return an entry of `StoredVariable.former`. The secret of a URL's password has the decoded form."""
    return short_hash(secret, unquote(value))


def _has_secret(use: Use, name: str, secret: str) -> bool:
    """Return whether the entry gets the name's value from this secret already, or does not show that value."""
    return all(part.secret == secret or not (part.is_set or part.value) for part in use.find_parts(name))


def _is_operators(secret: SecretRecord) -> bool:
    return secret.version not in secret.deployed
