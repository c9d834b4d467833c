"""Warns a deploy about the stored variables that it changes, or that do not reach its services. Pure."""

from collections.abc import Iterator, Mapping

from zlayer.control.admission.outside_names_core import repository_of
from zlayer.control.secrets.insertions_core import Use, describe_place, is_in_reserve, list_uses, list_words
from zlayer.control.secrets.variables_core import (
    Context,
    is_built,
    list_default_services,
    list_receivers,
    list_stored,
    with_variables,
)
from zlayer.model.deployment import Deployment
from zlayer.model.security.secrets import SecretRecord, StoredVariable
from zlayer.model.security.variables import VariableOwner


def list_warnings(asked: Deployment, secrets: Mapping[str, SecretRecord], context: Context) -> Iterator[str]:
    """Yield the warnings for a deploy of `asked`."""
    owner = VariableOwner.of(asked)
    stored = list_stored(owner, secrets.values())
    if not stored:
        return
    after = with_variables(asked, secrets, context)
    uses = list_uses(after, context.insertions)
    defaults = list_default_services(after, context.production, context.before)
    for name, variable in stored.items():
        if is_in_reserve(variable, uses):
            continue
        receivers = [key for key in list_receivers(variable, defaults) if key in after.services]
        yield from _warn_of_file(after, variable, receivers, uses.get(name, []))
        if name not in after.overridden:
            yield from _warn_of_places(after, name, receivers, uses.get(name, []), context)
    if context.before is not None:
        yield from _warn_of_receivers(after, context.before, stored, defaults, context)
        yield from _warn_of_deleted_lines(after, context.before)


def _warn_of_deleted_lines(after: Deployment, before: Deployment) -> Iterator[str]:
    """Yield the variables that the file no longer gives to a service, which keeps them as stored ones."""
    keepers: dict[str, list[str]] = {}
    for key in sorted(after.services.keys() & before.services.keys()):
        for name in sorted(after.services[key].variables.keys() & before.services[key].env.keys()):
            keepers.setdefault(name, []).append(key)
    for name, services in keepers.items():
        yield (
            f"{name} is removed from the file, but its value from `zlayer env set` stays in {list_words(services)}. "
            f"To remove that too: zlayer env rm {VariableOwner.of(after).words} {name}"
        )


def _warn_of_file(after: Deployment, variable: StoredVariable, receivers: list[str], uses: list[Use]) -> Iterator[str]:
    name, words = variable.name, VariableOwner.of(after).words
    inserting = {use.service.name for use in uses if use.key == name}
    givers = {key for key in receivers if name in after.services[key].env and key not in inserting}
    if name in after.overridden:
        givers |= {use.service.name for use in uses if use.service.name in receivers}
    if givers:
        yield (
            f"{name} of {', '.join(sorted(givers))} comes from the file, and no longer from `zlayer env`. "
            f"Try: zlayer env rm {words} {name}, or remove it from the file"
        )
    if lacking := [key for key in variable.services if key not in after.services]:
        yield (
            f"the variable {name} is stored for {', '.join(lacking)}, which the file lacks. "
            f"Try: zlayer env set {words} {name} --service NAME, or zlayer env rm {words} {name}"
        )


def _warn_of_places(
    after: Deployment, name: str, receivers: list[str], uses: list[Use], context: Context
) -> Iterator[str]:
    """Yield the places where the sender's value of a name counts, although another one is stored."""
    words = VariableOwner.of(after).words
    before = context.before.services if context.before is not None else {}
    without = [use for use in uses if use.key not in use.service.replaced or name not in use.service.stored_variables]
    missed = [use.words for use in without if use.service.name in receivers]
    places = context.insertions.places.get(name, ())
    missed += [describe_place(one) for one in places if one.service in ("", *receivers)]
    if missed:
        yield f"the stored value of {name} does not reach {list_words(missed)}. Try: write the same value in .env"
    others = (use for use in without if use.service.name not in receivers)
    if new := [use for use in others if use.service.name not in before or use.key not in before[use.service.name].env]:
        services = " ".join(f"--service {key}" for key in sorted({*receivers, *(use.service.name for use in new)}))
        yield (
            f"{list_words(use.words for use in new)} does not get the stored value of {name}, which is for other "
            f"services: it gets the project's value, also if that is the replaced one. "
            f"Try: zlayer env set {words} {name} {services}"
        )
    known = {(use.service.name, use.key) for use in uses}
    lost = [
        f"{key} of {service.name}"
        for service in before.values()
        for key, replacement in service.replaced.items()
        if name in replacement.stored and (service.name, key) not in known
        if service.name in after.services and key != name and key in after.services[service.name].env
    ]
    if lost:
        yield (
            f"{list_words(lost)} comes from the file, and no longer has the stored value of {name}. If the compose "
            "file still inserts it there, ship with zlayer 0.7.0 or later"
        )


def _warn_of_receivers(
    after: Deployment, before: Deployment, stored: Mapping[str, StoredVariable], defaults: list[str], context: Context
) -> Iterator[str]:
    """Yield the default receivers that lose their variables, or take them to another maker's image."""
    words = VariableOwner.of(after).words
    for key in list_default_services(before, context.production, before):
        old, new = before.services[key], after.services.get(key)
        names = [name for name in sorted(old.stored_variables) if name in stored and not stored[name].services]
        if new is None or not names:
            continue
        if key in defaults and not is_built(new) and repository_of(new.image.name) != repository_of(old.image.name):
            yield (
                f"{key} keeps the stored variables {list_words(names)}, and its image now comes from "
                f"{repository_of(new.image.name)}. If that image must not have them: zlayer env rm {words} NAME"
            )
        elif key not in defaults and (lost := [name for name in names if name not in new.stored_variables]):
            yield (
                f"{key} loses the stored variables {list_words(lost)}: a database, a static site and the `prepare` job "
                f"get none by default. Try: zlayer env set {words} NAME --service {key}"
            )
