"""Refuses a compose project for which the sender lacks a value that the server cannot supply."""

from collections.abc import Sequence

from zlayer.cli.ship.deployed import Deployed
from zlayer.cli.ship.deployment_file import Source
from zlayer.convert.password_secrets import list_secrets
from zlayer.convert.value_origins import ValueOrigins
from zlayer.convert.value_sources import PLACEHOLDER, name_in, with_placeholders
from zlayer.errors import InvalidError, NotFoundError
from zlayer.model.origins import Origins

_FIX = "deploy once from a machine that has {0}. A variable can also come from the shell"


def refuse_placeholders(texts: Sequence[str], deployed: Deployed) -> None:
    """Raise InvalidError if the converted project needs a secret's value itself, where no reference can stand."""
    if (origins := deployed.origins) is None or (found := PLACEHOLDER.search("\n".join(texts))) is None:
        return
    names = (name for name, template in origins.secrets.items() if found[0] in with_placeholders(name, template))
    name = next(names, name_in(found))
    why = "the compose file now uses it in a new way, and the server does not give secrets back"
    raise InvalidError(f"the value of {name} is needed here", why=why, fix=_FIX.format(name))


class MissingValueError(NotFoundError):
    """The project needs a value that neither this checkout nor the server has."""


def refuse_new_variables(values: ValueOrigins, deployed: Deployed, missing: str) -> None:
    """Raise NotFoundError if a variable is new since the server has got the required file that is `missing` here."""
    known = deployed.origins.unset if deployed.origins is not None else ()
    if names := ", ".join(name for name in values.origins.unset if name not in known):
        why = f"there is no {missing} here, and the last deploy did not use the variable"
        raise MissingValueError(f"{names} would be empty", why=why, fix=_FIX.format(missing))


def find_doubtful(source: Source, values: ValueOrigins, deployed: Deployed, *, expects_dotenv: bool) -> dict[str, str]:
    """Return `Source.doubtful`. Raises InvalidError if a service would lose a value of an unrecorded source,
    which the sender may only lack. `expects_dotenv`: other senders probably have a `.env`."""
    doubtful, services = dict(values.shared), source.parse().services
    last = deployed.origins or Origins()
    # The variables of files that the project no longer reads: a commit may have renamed them
    moved = {name for file, names in last.files.items() if not values.origins.files.get(file) for name in names}
    for gap in values.gaps:
        before = deployed.services.get(gap.service, {}).get("env") or {}
        after = services[gap.service].env if gap.service in services else before
        for key in [gap.key] if gap.key else sorted(before.keys() - after.keys()):
            is_moved = gap.missing in moved if gap.key else key in moved and gap.missing not in last.files
            if deployed.origins is not None and not is_moved:
                continue
            old, new = before.get(key, ""), after.get(key, "")
            doubtful |= dict.fromkeys(source.secrets.keys() & list_secrets(old), gap.missing)
            lacks_file = not gap.key or (values.lacks_dotenv and expects_dotenv and gap.missing not in values.variables)
            if old and old != new and (lacks_file or set(list_secrets(old)) - set(list_secrets(new))):
                raise InvalidError(
                    f"{gap.service} would lose the value of {key}",
                    why=f"{gap.missing} is missing or empty here, and the running revision has no record of it",
                    fix=_FIX.format(gap.missing),
                )
    return doubtful
