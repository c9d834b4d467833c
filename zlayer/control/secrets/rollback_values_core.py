"""Decides which secrets and stored variables a rollback gives the earlier spec. Pure; sees no values.

A replaced value may have leaked. So a rollback takes back only the values that the current revision has set, and only
if it goes back one step. All other values stay as they are.
"""

from collections.abc import Mapping

import msgspec

from zlayer.control.secrets.insertions_core import Use, list_uses
from zlayer.control.secrets.secrets_core import login_secrets, versions_of, with_version
from zlayer.control.secrets.variables_core import Context, restore_variables, with_variables
from zlayer.model.deployment import IN_ENDPOINT, Deployment
from zlayer.model.records import RevisionRecord
from zlayer.model.security.insertions import Insertions, list_pieces
from zlayer.model.security.secrets import SecretRecord


def with_kept_values(
    earlier: RevisionRecord,
    current: RevisionRecord,
    previous: RevisionRecord | None,
    secrets: Mapping[str, SecretRecord],
    context: Context,
) -> Deployment:
    """Return the spec that a rollback from `current` to `earlier` restores.

    `previous`: the revision before `current`, if the rollback goes back one step. `context`: that of `current`.
    """
    source = previous or current
    versions = _list_kept_versions(earlier, current, source, secrets)
    spec = _with_versions(earlier.spec, versions)
    if spec == earlier.spec and _list_variables(spec) == _list_variables(source.spec):
        return spec
    kept = {**secrets, **{one.name: one for one in restore_variables(current.spec, source, secrets, ())}}
    kept |= {name: msgspec.structs.replace(kept[name], version=versions[name]) for name in versions}
    insertions = _merge_insertions(earlier, source)
    uses = list_uses(spec, insertions)
    overridden = (name for name in source.spec.overridden if name in spec.overridden or _is_secret(name, uses))
    spec = with_variables(spec, kept, context._replace(insertions=insertions, overridden=tuple(overridden)))
    services = {}
    for key, service in spec.services.items():
        names = [name for name in service.secret_places if name in service.secrets or name in kept]
        used = {name: service.secrets.get(name) or kept[name].version for name in names}
        services[key] = msgspec.structs.replace(service, secrets=used)
    return msgspec.structs.replace(spec, services=services)


def with_current_logins(
    earlier: Deployment, current: Deployment, secrets: Mapping[str, SecretRecord], *, has_failed: bool = False
) -> Deployment:
    """Return `earlier` with the current value of each secret with logins, also if the undone revision has set it: an
    old one would let removed people in again.

    `has_failed`: the roll-back is automatic. Then a secret that containers get, too, is restored, because its new value
    may be why they failed.
    """
    names = login_secrets(earlier).keys() | login_secrets(current).keys()
    if has_failed:
        places = (pair for service in earlier.services.values() for pair in service.secret_places.items())
        names -= {name for name, place in places if not place.startswith(IN_ENDPOINT)}
    return _with_versions(earlier, {name: secrets[name].version for name in names & secrets.keys()})


def _list_kept_versions(
    earlier: RevisionRecord, current: RevisionRecord, source: RevisionRecord, secrets: Mapping[str, SecretRecord]
) -> dict[str, int]:
    """Return the oldest version that each secret may get. `source` may have failed with a newer one than `current`."""
    running, before = versions_of([current.spec]), versions_of([source.spec])
    kept = {}
    for name in (versions_of([earlier.spec]).keys() | before.keys()) & secrets.keys():
        present = running.get(name, secrets[name].version)
        kept[name] = min(present, before.get(name, present))
    return kept


def _with_versions(spec: Deployment, versions: Mapping[str, int]) -> Deployment:
    for name, version in versions.items():
        spec = with_version(spec, name, version)
    return spec


def _list_variables(spec: Deployment) -> tuple[object, ...]:
    return spec.variables, spec.reaches, spec.overridden


def _insertions_of(revision: RevisionRecord) -> Insertions:
    return (revision.origins.insertions if revision.origins is not None else None) or Insertions()


def _merge_insertions(earlier: RevisionRecord, source: RevisionRecord) -> Insertions:
    """Return the entries of `earlier`. Of an unchanged text, the later record has the slices of the later secrets."""
    later, merged = _insertions_of(source).entries, {}
    for service, entries in _insertions_of(earlier).entries.items():
        others = later.get(service, {}).items()
        same = {key: one for key, one in others if key in entries and entries[key].text_hash == one.text_hash}
        merged[service] = entries | same
    return Insertions(entries=merged)


def _is_secret(name: str, uses: Mapping[str, list[Use]]) -> bool:
    """Return whether a sender's value of the name is in secrets, so that an earlier spec gets the present one."""
    parts = (part for use in uses.get(name, ()) for part in use.find_parts(name))
    return any(piece.secret for piece in list_pieces(list(parts)))
