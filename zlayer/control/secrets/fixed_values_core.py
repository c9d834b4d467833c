"""Keeps a replaced key out of the places that a compose project fills only at a deploy, such as a command. Pure.

No secret holds such a value, so the sender records its hash, and each revision has the hashes of the former ones.
"""

from collections.abc import Iterator

import msgspec

from zlayer.control.secrets.insertions_core import describe_place, list_words
from zlayer.errors import ConflictError
from zlayer.model.origins import Origins
from zlayer.model.plan import Loss
from zlayer.model.security.insertions import Insertions

_MAX_REPLACED = 32  # for each name


def record_replaced(deployment: str, before: Origins | None, asked: Origins | None) -> Origins | None:
    """Return the origins of a deploy with the replaced values. Raises ConflictError if it would bring one back."""
    if asked is None or asked.insertions is None:
        return asked
    old, new = _insertions_of(before), asked.insertions
    for name in _list_returning(old, new):
        raise ConflictError(
            f"your {name} has a former value, which a later deploy has replaced",
            why=f"{_describe_places(new, name)} would get it back",
            fix=f"write the present value in .env. For the former one: zlayer rollout undo {deployment} --to N",
        )
    replaced = dict(old.replaced)
    for name, value in old.fixed.items():
        if new.fixed.get(name, value) != value:
            replaced[name] = (*replaced.get(name, ()), value)[-_MAX_REPLACED:]
    insertions = msgspec.structs.replace(new, fixed=old.fixed | new.fixed, replaced=replaced)
    return msgspec.structs.replace(asked, insertions=insertions)


def find_returning(earlier: Origins | None, current: Origins | None, previous: Origins | None) -> Iterator[Loss]:
    """Yield each replaced value that an undo brings back. `previous`: as for `with_kept_values`."""
    restored = _insertions_of(earlier)
    for name in _list_returning(_insertions_of(current), restored):
        if name in restored.places and _insertions_of(previous).fixed.get(name) != restored.fixed[name]:
            yield Loss(
                kind="service",
                name=restored.places[name][0].service,
                what=f"{_describe_places(restored, name)} would get a former value of {name}, which was replaced",
                fix="to keep the present value, check out that version, and ship it with your present .env",
                confirmed_by="accepts_losses",
            )


def _insertions_of(origins: Origins | None) -> Insertions:
    return (origins.insertions if origins is not None else None) or Insertions()


def _list_returning(present: Insertions, other: Insertions) -> list[str]:
    return [name for name, value in other.fixed.items() if value in present.replaced.get(name, ())]


def _describe_places(insertions: Insertions, name: str) -> str:
    return list_words(describe_place(place) for place in insertions.places.get(name, ()) if not place.secret)
