"""Converts a compose project to a deployment file: first each service, then the relations between services."""

import posixpath
import re
from collections.abc import Iterable, Mapping
from types import MappingProxyType

import msgspec

from zlayer.config import SpecLimits
from zlayer.convert.build import share_builds
from zlayer.convert.compose_tree import Item
from zlayer.convert.container_files import ContainerFiles
from zlayer.convert.mounts import Disk, add_mounts
from zlayer.convert.needs import Needs, needs_of
from zlayer.convert.networks import enforce_networks, network_remarks, open_external_networks
from zlayer.convert.older_nodes import remove_new_fields
from zlayer.convert.omitted_services import omission_remark
from zlayer.convert.password_secrets import move_passwords
from zlayer.convert.ports import add_database_endpoint, add_endpoints, allow_slow_responses
from zlayer.convert.project import Direct, Project, read_project
from zlayer.convert.proxies.client_filters import withdraw_filtered_ports
from zlayer.convert.proxies.hosts import route_hosts, serve_at
from zlayer.convert.remarks import Remark
from zlayer.convert.service import add_fields
from zlayer.convert.service_draft import ServiceDraft, deployment_name, service_name
from zlayer.convert.service_names import add_aliases, make_names_unique
from zlayer.convert.shared_networks import share_networks
from zlayer.convert.value_origins import ValueOrigins, trace_values
from zlayer.errors import SpecError
from zlayer.spec import parse, write_plain

_CONDITIONS = {"service_healthy": "healthy", "service_completed_successfully": "completed"}
_SERVICE_ONLY = ("scale", "update", "health", "endpoints", "restart")  # fields that jobs do not have
_ORDER = (
    "rtype",
    "image",
    "like_docker",
    "restart",
    "command",
    "user",
    "resources",
    "env",
    "files",
    "endpoints",
    "scale",
    "depends",
    "health",
)
# One segment of the path in an error message, such as `services` or `["a.b"]`
_SEGMENT = re.compile(r'\["((?:[^"\\]|\\.)*)"\]|([^.\[\]]+)')
_MIN_SECRET_CHARS = 4  # shorter values are not searched in commands
_MAX_REMOVED_FIELDS = 50  # invalid fields that are removed one after the other


class Converted(msgspec.Struct, frozen=True):
    """A valid deployment file, with remarks in the order of the compose files."""

    text: str
    remarks: tuple[Remark, ...]
    needs: Needs = Needs()
    deployment: str = ""
    secrets: Mapping[str, str] = MappingProxyType({})  # values by name, if the file only refers to them
    hosts: tuple[str, ...] = ()  # the caller's, each with its service
    values: ValueOrigins = ValueOrigins()  # of a project that is deployed directly


def convert(
    files: tuple[str, ...],
    disk: Disk,
    environment: Mapping[str, str],
    profiles: frozenset[str] = frozenset(),
    hosts: tuple[str, ...] = (),
    folder: str = "",
    *,
    moves_passwords: bool = False,
    direct: Direct | None = None,
) -> Converted:
    """Convert compose files, given by absolute paths. Later files override earlier ones.

    `hosts`: the hosts for services with public ports, see `serve_at`. `folder`: the absolute path of the deployment
    file's folder; without it, that of the first compose file. `moves_passwords`: the file only refers to passwords, and
    they are returned apart. Raises SpecError, InvalidError.
    """
    jobs = direct.jobs if direct is not None else ()
    project = read_project(
        files, disk.read, environment, profiles, folder, lambda name: service_name(name) in jobs, direct
    )
    is_renamed = direct is not None and direct.deployment not in ("", deployment_name(project.name))
    name = direct.deployment if direct is not None and is_renamed else project.name
    project = msgspec.structs.replace(project, name=name)
    drafts = [ServiceDraft(name, service, project) for name, service in project.services.items()]
    make_names_unique(drafts)
    awaited = {name for draft in drafts for name, condition in _conditions(draft) if condition == "completed"}
    for draft in drafts:
        if draft.old_name in awaited or draft.name in jobs:
            draft.set_field("rtype", "job", draft.compose)
        add_fields(draft, disk)
        add_mounts(draft, disk)
        add_endpoints(draft)
    share_builds(drafts)
    share_networks(drafts)
    left_out = route_hosts(drafts, disk)
    remarks = [omission_remark(one, left_out[one.old_name]) for one in drafts if one.old_name in left_out]
    omitted = [draft for draft in drafts if draft.old_name in left_out]
    drafts = [draft for draft in drafts if draft.old_name not in left_out]
    if not drafts:
        raise SpecError(
            "no service of the project can run on zlayer", where=str(remarks[0]), fix="keep using compose for it"
        )
    for draft in drafts if hosts else ():
        withdraw_filtered_ports(draft, ContainerFiles(draft, disk), with_tcp=True)
    hosts = serve_at(drafts, hosts, disk)
    for draft in drafts:
        add_database_endpoint(draft)
    by_name = {draft.old_name: draft for draft in drafts}
    for draft in drafts:
        allow_slow_responses(draft)
        _add_depends(draft, by_name)
    add_aliases(drafts)
    enforce_networks(project, drafts)
    open_external_networks(project, drafts)
    deployment = deployment_name(project.name)
    secrets = move_passwords(drafts, drafts[0].secret_owner) if moves_passwords else {}
    drafts[0].env_files[:0] = [posixpath.join(posixpath.dirname(files[0]), ".env")] * project.has_dotenv
    for draft in drafts if direct is not None and not direct.copies_files else ():
        draft.fields |= {} if draft.is_job else {"keep_files": True}
    if direct is not None and direct.copies_files:
        remove_new_fields(drafts)
    values = ValueOrigins() if direct is None else trace_values(project, drafts, omitted, secrets)
    converted = _finish(project, drafts, remarks)
    return msgspec.structs.replace(converted, deployment=deployment, secrets=secrets, hosts=hosts, values=values)


def _conditions(draft: ServiceDraft) -> Iterable[tuple[str, str]]:
    """Yield the services in `depends_on`, each with its condition."""
    depends = draft.get("depends_on")
    for name, item in depends.map.items() if depends else ():
        yield name, _CONDITIONS.get(item.map.get("condition", Item(None)).text, "started")


def _add_depends(draft: ServiceDraft, others: dict[str, ServiceDraft]) -> None:
    depends = draft.get("depends_on")
    for name, written in _conditions(draft):
        item = draft.compose.map["depends_on"].map[name]
        if name not in others:
            draft.add_remark(item, "depends_on", f"{name} was left out, like the service itself")
            continue
        is_called = written == "healthy" and others[name].fields.get("endpoints")
        condition = "ready" if is_called else written  # the dependent service will connect immediately
        draft.add_item("depends", {"service": others[name].name, "condition": condition}, item)
    links = draft.get("links")
    for item in links.items if links else ():  # compose starts linked services first
        linked = others.get(item.text.partition(":")[0])
        if linked is not None and not (depends and linked.old_name in depends.map):
            draft.add_item("depends", {"service": linked.name, "condition": "started"}, item)


def _finish(project: Project, drafts: list[ServiceDraft], others: list[Remark]) -> Converted:
    """Return the result. Invalid fields are removed with a remark, so the result is always valid."""
    for draft in drafts:
        for name in _SERVICE_ONLY if draft.is_job else ():
            draft.fields.pop(name, None)
    for removed in range(_MAX_REMOVED_FIELDS):
        services = {draft.name: _in_order(draft.fields) for draft in drafts}
        whole = {"version": "v1", "deployment": deployment_name(project.name), "services": services}
        text = write_plain(whole, is_short=True)
        is_valid = not removed and project.direct is not None and project.direct.is_valid(text)
        errors = () if is_valid else parse(text, source="file", limits=SpecLimits(), folder="/").errors
        if not errors:
            remarks = [*project.remarks, *others, *_of_secrets(drafts), *network_remarks(project, drafts)]
            remarks += [remark for draft in drafts for remark in draft.remarks]
            # Several services may share a line
            once = {(one.source, one.line, one.text): one for one in sorted(remarks, reverse=True)}
            return Converted(text, tuple(sorted(once.values())), needs_of(drafts))
        mistake = errors[0]
        _, name, *parts = (*(key or part for key, part in _SEGMENT.findall(mistake.path)), "", "")
        owner = next((one for one in drafts if one.name == name), None)
        if owner is None or not owner.drop_invalid(parts, mistake.text):
            where = owner.origin(parts[0]) if owner is not None else project.name
            raise SpecError(
                "the file cannot be converted", where=where, why=mistake.text, fix="correct the compose file"
            )
    raise SpecError(
        "the file cannot be converted", why="it has too many mistakes", fix="check it with docker compose config"
    )


def _of_secrets(drafts: list[ServiceDraft]) -> Iterable[Remark]:
    """Yield one remark for all secrets in `env`, and one for each command that contains such a secret."""
    shown_in_env = [draft for draft in drafts if any(is_in_file(draft, name) for name in draft.secrets)]
    names = dict.fromkeys(name for draft in shown_in_env for name in draft.secrets)
    first = next(iter(shown_in_env), None)
    if first is not None:
        text = f"the file contains the secrets {' '.join(names)}; `zlayer secret set` stores them encrypted, as $S:NAME"
        item = first.get("environment") or first.get("env_file") or first.compose
        yield Remark(item.source, item.line, "", text)
    values = {
        value: name
        for draft in shown_in_env
        for name, value in draft.secrets.items()
        if len(value) >= _MIN_SECRET_CHARS
    }
    for draft in drafts:
        for key in ("command", "entrypoint", "healthcheck"):
            command = draft.get(key) or Item(None)
            if shown := [name for value, name in values.items() if value in str(command.plain)]:
                text = (
                    f"it also contains the value of {' '.join(shown)}; docs/secrets.md shows how to use a secret there"
                )
                yield Remark(command.source, command.line, f"services.{draft.old_name}.{key}", text)


def is_in_file(draft: ServiceDraft, variable: str) -> bool:
    """Return whether the deployment file has the variable's value, and not a reference."""
    return not str(draft.fields.get("env", {}).get(variable, "")).startswith("$S:")


def _in_order(fields: dict[str, object]) -> dict[str, object]:
    return {
        name: fields[name]
        for name in sorted(fields, key=lambda one: _ORDER.index(one) if one in _ORDER else len(_ORDER))
    }
