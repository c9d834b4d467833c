"""Expands `release: [ARGS]` to a job that the service waits for."""

import json
import re

from zlayer.model.databases import ENGINES
from zlayer.spec.document import Mapping, Node
from zlayer.spec.expand.databases import engine_of
from zlayer.spec.expand.nodes import (
    child,
    items_of,
    key_index,
    maps_of,
    text_of,
    value_of,
    with_dependencies,
    with_entries,
)
from zlayer.spec.mistakes import Path, Report
from zlayer.spec.scalar_shapes import SERVICE_NAME, CommandLine
from zlayer.spec.shapes import INVALID
from zlayer.spec.tables import Field

_SUFFIX = "-release"
_MAX_NAME_CHARS = 63 - len(_SUFFIX)
_INHERITED = ("image", "env", "files", "user", "network", "extra_hosts", "capabilities")

RELEASE_FIELD = Field(
    "release",
    CommandLine(),
    "A command that runs once before new replicas start, such as a migration. If it fails, the old replicas keep "
    "serving. It becomes the job SERVICE-release, with the service's image, `env`, `files`, `user`, `network` and "
    "`depends`, and replaces `command.args` there. If the service uses no database service, the job also gets the "
    "service's volumes; with SQLite there, their users stop first. Roll-backs do not run it, and restarts only if "
    "they take a new image.\n\n"
    "Services and crons with the same image wait for the job, too; others can by `depends`. The job waits for the "
    "databases of the deployment, and for the services with data that the deploy replaces.",
    default_text="none",
    is_short_form=True,
)


def expand_releases(services: Mapping, report: Report) -> tuple[Mapping, dict[str, str]]:
    """Return the services with their jobs, and each job's service."""
    expanded, owners = with_entries(services, {}, services.index), dict[str, str]()
    for name, (key, service) in services.entries.items():
        if not isinstance(service, Mapping) or not _can_expand(name, service, services, report):
            continue
        job, index = name + _SUFFIX, key_index(service, "release")
        volumes = [] if _uses_database(name, service, services) else _list_volumes(name, service, report)
        expanded.entries[name] = (key, with_dependencies(service, {job: ("completed", index)}))
        expanded.entries |= with_entries(Mapping(index), {job: _make_job(job, service, volumes, index)}, index).entries
        owners[job] = name
    return expanded, owners


def written_path(path: Path, owners: dict[str, str]) -> Path:
    """Return where the file has a value of such a job: in its service."""
    if len(path) < 2 or path[0] != "services" or path[1] not in owners:
        return path
    rest = ("release", *path[4:]) if path[2:4] == ("command", "args") else path[2:]
    return ("services", owners[str(path[1])], *rest)


def _make_job(job: str, service: Mapping, volumes: list[Node], index: int) -> Mapping:
    values: dict[str, object] = {key: child(service, key) for key in _INHERITED}
    values["rtype"] = "job"
    values["volumes"] = volumes or None
    args = value_of(RELEASE_FIELD.shape, child(service, "release"))
    values["command"] = _pick(service, "command", "entrypoint", "workdir") | {"args": args}
    values["placement"] = _pick(service, "placement", "node_selector", "nodes")
    values["depends"] = [item for item in items_of(service, "depends") if text_of(item, "service") != job]
    return with_entries(Mapping(index), values, index)


def _list_volumes(name: str, service: Mapping, report: Report) -> list[Node]:
    """Return the volumes that the job shares with its service. One run cannot reach those of each replica."""
    volumes = items_of(service, "volumes")
    own = [volume for volume in volumes if text_of(volume, "per_replica").lower() == "true"]
    if own:
        args = value_of(RELEASE_FIELD.shape, child(service, "release"))
        command = json.dumps(args, ensure_ascii=False, default=str)
        report.warn(
            key_index(service, "release"),
            ("services", name, "release"),
            f"release runs once, so without the replicas' own volumes at {text_of(own[0], 'target')}",
            f"for those, write: init: {{steps: [{{id: migrate, uses: init.run, with: {{command: {command}}}}}]}}",
        )
    return [volume for volume in volumes if all(volume is not other for other in own)]


def _uses_database(name: str, service: Mapping, services: Mapping) -> bool:
    """Return whether the service depends on a database service, or names one in a variable."""
    env = child(service, "env")
    texts = [text_of(value) for _, value in env.entries.values()] if isinstance(env, Mapping) else []
    named = {word for text in texts for word in re.findall(r"[\w-]+", text)}
    named |= {text_of(item, "service") for item in items_of(service, "depends")}
    return any(_is_database(other) for key, other in maps_of(services).items() if key in named - {name})


def _is_database(service: Mapping) -> bool:
    """Return whether the service is a server that migrations change; Redis is none."""
    folders = tuple(traits.folder for engine, traits in ENGINES.items() if engine != "redis")
    has_folder = any(text_of(volume, "target").startswith(folders) for volume in items_of(service, "volumes"))
    return has_folder or engine_of(service) not in ("", "redis")


def _pick(service: Mapping, table: str, *keys: str) -> dict[str, object]:
    found: dict[str, Node | None] = {key: child(service, table, key) for key in keys}
    return {key: node for key, node in found.items() if node is not None}


def _can_expand(name: str, service: Mapping, services: Mapping, report: Report) -> bool:
    """Return whether the service has a `release` that can become a job. Report why not, unless other checks do."""
    if value_of(RELEASE_FIELD.shape, child(service, "release")) is INVALID:
        return False
    if (rtype := text_of(service, "rtype")) in ("job", "cron"):
        text, fix = f"release is only for rtype: service; this is a {rtype}", "remove it, or write it in a service"
    elif name + _SUFFIX in services.entries:
        text, fix = f"release becomes the job {name}{_SUFFIX}, and the file has this name already", "rename that one"
    elif len(name) > _MAX_NAME_CHARS:
        text, fix = "the name of its job would be too long", f"give the service at most {_MAX_NAME_CHARS} characters"
    elif child(service, "network", "share") is not None:
        text, fix = "release becomes a job, which cannot have network.share", "write the command in init.steps"
    elif "static" in service.entries and "image" not in service.entries:
        text, fix = "release needs an image, and a folder of static files has none", "write a service with rtype: job"
    else:
        return "image" in service.entries and value_of(SERVICE_NAME, services.entries[name][0]) is not INVALID
    report.error(key_index(service, "release"), ("services", name, "release"), text, fix)
    return False
