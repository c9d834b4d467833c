"""Reads the short deployment file of a compose project, and writes its field `compose`."""

from collections.abc import Collection, Mapping
from pathlib import Path

import msgspec

from zlayer.config import SpecLimits
from zlayer.errors import InvalidError
from zlayer.model.deployment import Service
from zlayer.spec import Compose, Located, read_located, write_plain


def write_compose(compose: Compose) -> str:
    """Return the lines of the field, in its short form if it names only files."""
    fields = {name: list(value) for name, value in msgspec.structs.asdict(compose).items() if value}
    return write_plain({"compose": fields if len(fields) > 1 else fields["files"]}, is_short=True)


def replace_compose(text: str, compose: Compose, path: Path) -> str:
    """Return the file with another value of `compose`. Its other lines stay as they are. Raises InvalidError."""
    lines = text.splitlines(keepends=True)
    start = next((number for number, line in enumerate(lines) if line.startswith("compose:")), None)
    if start is None:
        fix = f"write in it, below compose: hosts: [{', '.join(compose.hosts)}]"
        raise InvalidError(f"the host cannot be added to {path}", why="no line starts with `compose:`", fix=fix)
    end = start + 1
    for number, line in enumerate(lines[end:], end):
        if line[:1].isalpha() or line[:1] in "\"'.":
            break
        end = number + 1 if line.strip() and not line.lstrip().startswith("#") else end
    return "".join((*lines[:start], write_compose(compose), *lines[end:]))


def read_name(text: str) -> str:
    """Return the deployment's name; empty: the file has none."""
    name = _value_at(read_located(text, source="", limits=SpecLimits()), "deployment")
    return name if isinstance(name, str) else ""


def read_services(text: str) -> Mapping[str, Located]:
    """Return the entries of `services`, as they are written."""
    services = _value_at(read_located(text, source="", limits=SpecLimits()), "services")
    return services if isinstance(services, dict) else {}


def list_jobs(text: str) -> frozenset[str]:
    """Return the services that the file makes jobs or crons."""
    entries = read_services(text).items()
    return frozenset(name for name, service in entries if _value_at(service, "rtype") in ("job", "cron"))


def list_own_mounts(own_text: str, converted: str, services: Collection[Service]) -> dict[str, tuple[str, ...]]:
    """Return `Origins.own_mounts`."""
    own, mounts = read_services(own_text), {}
    of_compose = read_services(converted) if own else {}
    for service in (one for one in services if one.name in own):
        entries = _value_at(own[service.name], "volumes")
        written = (
            {str(_value_at(one, "target")).rstrip("/") for one in entries}
            if isinstance(entries, list | tuple)
            else set()
        )
        named = (one.target for one in service.volumes if one.name is not None)
        if targets := tuple(one for one in named if one in written or service.name not in of_compose):
            mounts[service.name] = targets
    return mounts


def _value_at(located: Located, key: str) -> object:
    return located.value[key].value if isinstance(located.value, dict) and key in located.value else None
