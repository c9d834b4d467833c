"""The draft of one converted service: its fields with their origin in the compose file, remarks and prerequisites."""

import re
from collections.abc import Mapping
from typing import Any, NamedTuple

from zlayer.convert.compose_tree import Item
from zlayer.convert.project import Project
from zlayer.convert.remarks import Remark
from zlayer.model.origins import BUILT_SERVICES

_NOT_IN_NAMES = re.compile(r"[^a-z0-9-]+")
_MAX_NAME_CHARS = 63


class EnvEntry(NamedTuple):
    """An entry of a service's `env`, before passwords become references."""

    value: str
    file: str = ""  # the `env_file` that has the value
    written: str = ""  # otherwise its text with variables
    compose_file: str = "/"


class ServiceDraft:
    """`fields`: the service in the deployment file; `compose`: the service in the compose file."""

    def __init__(self, old_name: str, compose: Item, project: Project) -> None:
        self.old_name = old_name
        self.name = service_name(old_name)
        self.compose = compose
        self.project = project
        self.fields: dict[str, Any] = {}
        self.remarks: list[Remark] = []
        self.texts: list[str] = []  # content of its files
        self.mounted: dict[str, str] = {}  # paths of this machine that are mounted by `source`, by target
        self.env_files: list[str] = []  # paths of the required env files that exist
        self.optional_env_files: list[str] = []
        self.lacking_files: list[str] = []  # its env files that are absent or empty
        self.entries: dict[str, EnvEntry] = {}  # also those that were left out for lack of a value
        self.arguments: list[str] = []  # variables that its build needs
        self.kept: list[str] = []  # paths that the sender lacks, whose deployed content stays
        self.exposed: list[int] = []  # ports that the Dockerfile exposes
        self.context = ""  # the build context; empty: the image is not built here
        self.secrets: dict[str, str] = {}  # variables that are probably secrets, with the values in the file
        self.unset: list[str] = []  # variables that the node must provide
        self.gaps: list[str] = []  # fields whose text lacks the value of a variable
        # Settings that the node needs, with their values; a flag has no values
        self.settings: dict[str, list[str]] = {}
        self.commands: list[str] = []  # commands to run before the first deploy
        self.secret_files: dict[str, str] = {}  # the files that some of `commands` store, by the secret's name
        self.secret_values: dict[str, str] = {}  # the values that others of `commands` store
        self.auth_port = 0  # where the proxy asks this service about requests to others
        self._origins: dict[str, Item] = {}

    @property
    def is_job(self) -> bool:
        """Return whether the service became a job."""
        return self.fields.get("rtype") == "job"

    @property
    def secret_owner(self) -> str:
        """Return the deployment whose name starts those of the secrets."""
        return (self.project.direct.secret_owner if self.project.direct else "") or deployment_name(self.project.name)

    @property
    def running_env(self) -> Mapping[str, str]:
        """Return `env` of the deployed service, if that is known."""
        return self.project.direct.running_env.get(self.name, {}) if self.project.direct else {}

    @property
    def aliases(self) -> list[str]:
        """Return the names by which other containers could reach the service."""
        networks = self.get("networks")
        found = [item.text for key in ("container_name", "hostname") if (item := self.get(key)) is not None]
        for network in networks.map.values() if networks else ():
            found += [alias.text for alias in network.map.get("aliases", Item([])).items]
        return [self.old_name, *found]

    def gets_stored(self, variable: str) -> bool:
        """Return whether the server has a value of `zlayer env set` for this service."""
        receivers = self.project.direct.stored.get(variable, ()) if self.project.direct else ()
        return self.name in receivers or (BUILT_SERVICES in receivers and self.get("build") is not None)

    def get(self, key: str) -> Item | None:
        """Return a value of the compose file, or None if it is missing or empty."""
        item = self.compose.map.get(key)
        return None if item is None or item.value is None else item

    def set_field(self, place: str, value: object, item: Item) -> None:
        """Set a field such as `resources.cpu`. `item`: its origin."""
        top, *below = place.split(".")
        self._origins.setdefault(top, item)
        holder = self.fields
        for name in [top, *below][:-1]:
            holder = holder.setdefault(name, {})
        holder[place.rpartition(".")[2]] = value

    def add_item(self, field: str, value: object, item: Item) -> None:
        """Add an item to a list such as `volumes`. `item`: its origin."""
        self._origins.setdefault(field, item)
        self.fields.setdefault(field, []).append(value)

    def require_setting(self, setting: str, *values: str) -> None:
        """Record that the node needs a setting with these values."""
        known = self.settings.setdefault(setting, [])
        known += [value for value in values if value not in known]

    def add_remark(self, item: Item, key: str, text: str) -> None:
        """Add a remark about a key of the compose file."""
        place = f"services.{self.old_name}.{key}".rstrip(".")
        self.remarks.append(Remark(item.source, item.line, place, text))

    def origin(self, field: str) -> str:
        """Return FILE:LINE of a field's origin in the compose file."""
        item = self._origins.get(field, self.compose)
        return f"{item.source}:{item.line}"

    def drop_invalid(self, path: list[str], why: str) -> bool:
        """Remove an invalid field, or only its invalid item or key if others remain. Return False if the field is
        required."""
        field, below = path[0], path[1]
        value = self.fields.get(field)
        if value is None or field == "image":
            return False
        if isinstance(value, list) and below.isdigit() and int(below) < len(value) > 1:
            removed = value.pop(int(below))
            if field == "endpoints" and {"allow", "deny", "auth"} & {*removed}:
                # a public one could get its requests, without the protection
                self.fields[field] = [one for one in value if "expose" not in one]
        elif isinstance(value, dict) and below in value and len(value) > 1:
            del value[below]
        else:
            del self.fields[field]
        part = f"the variable {below}" if field == "env" and below else f"part of {field}"
        self.add_remark(self._origins.get(field, self.compose), "", f"{part} was left out: {why}")
        return True


def service_name(name: str) -> str:
    """Return a valid service name: `my-app` for `my_app`."""
    found = _NOT_IN_NAMES.sub("-", name.lower()).strip("-")[:_MAX_NAME_CHARS].strip("-") or "service"
    return f"{found}-1" if found in ("service", "global", "all") or found.isdigit() else found


def project_name(name: str) -> str:
    """Return the project's name as it occurs in the names of images that compose builds."""
    return re.sub(r"[^a-z0-9_-]", "", name.lower()).lstrip("_-") or "app"


def deployment_name(name: str) -> str:
    """Return a valid deployment name for the project."""
    found = _NOT_IN_NAMES.sub("-", name.lower()).strip("-")[:_MAX_NAME_CHARS].strip("-")
    return found if len(found) >= 3 else f"{found}-app".lstrip("-")
