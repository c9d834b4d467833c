"""Makes the file of an environment: its name, its overrides merged over the services, and its own hosts."""

import re

import msgspec

from zlayer.model.deployment import PRODUCTION, environment_deployment
from zlayer.model.previews import (
    ANY_BRANCH,
    NONE,
    PREVIEW,
    PreviewLogin,
    PreviewPolicy,
    preview_deployment,
    preview_name,
)
from zlayer.spec.document import Mapping, Node, Scalar
from zlayer.spec.expand.environment_hosts import EnvironmentHosts, separate_service
from zlayer.spec.expand.nodes import child, items_of, key_index, make_node, maps_of, text_of, value_of, with_entries
from zlayer.spec.fields_image import BUILD
from zlayer.spec.mistakes import Path, Report, did_you_mean, show_text
from zlayer.spec.scalar_shapes import NETWORK, SECRET_NAME, SERVICE_NAME, duration
from zlayer.spec.scalars import ScalarError, parse_host
from zlayer.spec.shapes import INVALID, MAX_HINTED_ERRORS, Integer, MapOf, OneOrMany, ParsedScalar, Schema, Shape
from zlayer.spec.static.fields import STATIC
from zlayer.spec.tables import Draft, Field, Table, Variant

MAX_ENVIRONMENTS = 20  # each is checked like a file of its own
_MAX_DEPLOYMENT_CHARS = 63
_OF_ZLAYER = re.compile(r"restored|proof-.*|.*-standby")  # zlayer gives its own copies of a deployment these endings
_KEY_OF_TEXT: dict[Shape | None, str] = {BUILD: "context", STATIC: "folder"}  # maps that may be written as a text


class Environment(msgspec.Struct, frozen=True, kw_only=True):
    """An entry of `environments`. Only files have it: the server stores the deployment that it expands to."""

    host: str | None = None
    services: object = None


class Previews(PreviewPolicy, frozen=True, kw_only=True):
    """The entry `preview` of `environments`."""

    like: str = ""
    services: object = None


def _check_name(name: str) -> str:
    if name == PRODUCTION:
        raise ScalarError("the file itself is production", "write its values in services at the top of the file")
    if name == f"{PREVIEW}s":
        raise ScalarError("too close to the entry for previews", f"write `{PREVIEW}`")
    if name.startswith(f"{PREVIEW}-"):
        raise ScalarError("reserved for the previews of branches", "choose another name")
    if _OF_ZLAYER.fullmatch(name):
        raise ScalarError("reserved for zlayer's own copies of a deployment", "choose another name")
    return name


def _check_host(text: str) -> str:
    if text.startswith("*"):
        raise ScalarError("a wildcard", "write one name, e.g. `staging.example.com`")
    return parse_host(text)


def _check_wildcard(text: str) -> str:
    if not text.startswith("*."):
        raise ScalarError("no wildcard", 'write `*.` for the branch, in quotes, e.g. `"*.preview.example.net"`')
    return parse_host(text)


class _Overrides(Shape):
    """Fields of services. They are checked after the merge."""

    allowed = "a map of services by name"
    fix = "write each service on its own line below, with the fields that differ"
    empty_form = "{}"

    def read(self, node: Node, path: Path, report: Report, at: int) -> object:
        del at
        return node if isinstance(node, Mapping) else self.refuse(node, path, report)

    def schema(self) -> Schema:
        return {"type": "object", "additionalProperties": {"type": ["object", "null"]}}


ENVIRONMENT_NAME = ParsedScalar(
    "up to 20 of a-z 0-9 and -, with a letter first and no - last",
    "choose such a name, e.g. staging",
    _check_name,
    pattern=r"[a-z](?:[a-z0-9-]{0,18}[a-z0-9])?",
)
_HOST = ParsedScalar("a host name", "write e.g. `staging.example.com`", _check_host)
ENVIRONMENT = Table(
    Environment,
    "Environment",
    "Another deployment of this file, DEPLOYMENT-NAME, with its own volumes and generated secrets.",
    (
        Field(
            "host",
            _HOST,
            "Replaces the file's first public host. Other hosts become SERVICE-HOST, such as "
            "`api-staging.example.com`.",
            default_text="none; required if an endpoint for HTTP is public",
        ),
        Field(
            "services",
            _Overrides(),
            "The fields that differ from the file's services. Maps merge, lists and texts replace, `null` removes.",
            default_text="none",
        ),
    ),
)
_NETWORKS = OneOrMany(NETWORK, "IP addresses or networks", "write e.g. `[203.0.113.7, 10.0.0.0/8]`")
_LOGIN = Table(
    PreviewLogin,
    "PreviewLogin",
    "The login of all previews.",
    (
        Field(
            "basic",
            SECRET_NAME,
            "A secret with lines USER:PASSWORD that is granted to DEPLOYMENT-preview.",
            required=True,
            example="preview-users",
        ),
    ),
)
PREVIEWS = Table(
    Previews,
    "Previews",
    "A deployment for each branch, DEPLOYMENT-preview-BRANCH. Only `like` and `services` come from the branch's file; "
    "the other keys come from the deployed revision of production. A preview gets a new `host`, `auth` or `allow` "
    "with its next deploy. A name with other characters than a-z 0-9 and -, or with more than 30, is changed and gets "
    "4 characters of its hash. `zlayer spec dump FILE --env preview` prints the merged file, before the server "
    "applies its limits.",
    (
        Field(
            "host",
            ParsedScalar("a wildcard host", 'write e.g. `"*.preview.example.net"`', _check_wildcard),
            "The branch replaces the `*`. Other hosts become SERVICE-BRANCH in its place.",
            default_text="none; required if an endpoint for HTTP is public",
        ),
        Field("like", ENVIRONMENT_NAME, "An environment whose `services` apply first.", default_text="none"),
        ENVIRONMENT.field("services"),
        Field(
            "data",
            ParsedScalar("`none`, `production` or an environment", "write e.g. `staging`", kinds=("str",)),
            "A new preview gets PostgreSQL databases and files from the newest backups of this environment. Volumes "
            "are matched by name, so one with another name starts empty. A PostgreSQL server needs a backup, the same "
            "major version as the branch, POSTGRES_PASSWORD and a named volume with PGDATA, and must trust "
            "its own socket, as the official image does. A preview that has production's data is not deployed again "
            "while production has neither `auth` nor `allow`.",
        ),
        Field(
            "prepare",
            SERVICE_NAME,
            "A job of that environment that masks or cuts the data first, or `none`. The job names databases by URLs "
            "in its `env`, `command` or `files`, and by PGDATABASE; without these, it gets the server's POSTGRES_DB. "
            "`zlayer run` refuses the job in that environment.",
            default_text="none; required with `data: production`",
        ),
        Field(
            "keep", duration(unit="d"), "A preview is removed with its data so long after its last change.", "keep_s"
        ),
        Field("max", Integer(1, 100), "How many previews may exist."),
        Field("auth", _LOGIN, "Replaces `auth` of all public endpoints.", default_text="none"),
        Field("allow", _NETWORKS, "Replaces `allow` of all public endpoints.", default_text="none"),
    ),
)


_ENVIRONMENTS = MapOf(ENVIRONMENT_NAME, ENVIRONMENT, special={PREVIEW: PREVIEWS})
ENVIRONMENTS_FIELD = Field(
    "environments",
    _ENVIRONMENTS,
    "Further deployments of this file by name, such as `staging`, for `--env`. The file itself is production. The "
    "entry `preview` is for `--preview`; see previews.md.",
    default_text="none",
    is_short_form=True,
)


def find_environments(root: Mapping, report: Report) -> list[str]:
    """Return the environments that can be applied. The check of the file's fields reports why others cannot."""
    declared, app = child(root, "environments"), text_of(root, "deployment")
    if not isinstance(declared, Mapping):
        return []
    if len(declared.entries) > MAX_ENVIRONMENTS:
        text = f"found {len(declared.entries)} environments, at most {MAX_ENVIRONMENTS} are allowed"
        report.error(key_index(root, "environments"), ("environments",), text, "move some into another file")
        return []
    names = []
    for name, (key, node) in declared.entries.items():
        trial = with_entries(node, {}, node.index) if isinstance(node, Mapping) else node  # a check renames keys
        if value_of(ENVIRONMENT_NAME, key) is INVALID or value_of(_ENVIRONMENTS.below(name), trial) is INVALID:
            continue
        if name == PREVIEW and not _check_like(declared, report):
            continue
        if len(_deployment_of(app, name, ANY_BRANCH)) > _MAX_DEPLOYMENT_CHARS >= len(app):
            text = f"the name of its deployment would have more than {_MAX_DEPLOYMENT_CHARS} characters"
            report.error(key.index, ("environments", name), text, "shorten this name")
        else:
            names.append(name)
    return names


def _check_like(declared: Mapping, report: Report) -> bool:
    """Report a `like` that names no other environment. Return whether it is valid."""
    like, others = child(declared, PREVIEW, "like"), tuple(name for name in declared.entries if name != PREVIEW)
    if like is None or text_of(like) in others:
        return True
    close = did_you_mean(text_of(like), others, 0.6)
    fix = f"did you mean {close}?" if close else "add that environment, or remove like"
    text = f"there is no other environment {show_text(text_of(like))}"
    report.error(like.index, ("environments", PREVIEW, "like"), text, fix)
    return False


def _deployment_of(app: str, name: str, branch: str) -> str:
    return preview_deployment(app, branch) if name == PREVIEW else environment_deployment(app, name)


def _layers(root: Mapping, name: str) -> list[Node]:
    """Return the `services` that are merged over the file's, in their order."""
    names = (text_of(root, "environments", name, "like"), name)
    return [layer for one in names if (layer := child(root, "environments", one, "services")) is not None]


def preview_policy(root: Mapping) -> PreviewPolicy:
    """Return the policy in a file whose entry `preview` is valid."""
    draft = value_of(PREVIEWS, child(root, "environments", PREVIEW))
    assert isinstance(draft, Draft)  # noqa: S101  # `find_environments` has checked it
    entry = draft.build()
    return PreviewPolicy(**{name: getattr(entry, name) for name in PreviewPolicy.__struct_fields__})


def check_preview_data(root: Mapping, policy: PreviewPolicy, report: Report) -> None:
    """Report `data` and `prepare` that cannot work, or that endanger the data of production."""
    entry = child(root, "environments", PREVIEW)
    if not isinstance(entry, Mapping):
        return

    def refuse(key: str, text: str, fix: str) -> None:
        report.error(key_index(entry, key), ("environments", PREVIEW, key), text, fix)

    if policy.data == PREVIEW or not (policy.data in (NONE, PRODUCTION) or child(root, "environments", policy.data)):
        refuse("data", f"there is no environment {show_text(policy.data)}", "write none, production or an environment")
    if policy.data == PRODUCTION and not policy.prepare:
        text = "everyone who may push a branch can read this data"
        refuse("data", text, "add `prepare: JOB` to mask it, or `prepare: none`")
    if policy.data == PRODUCTION and policy.auth is None and not policy.allow:
        refuse("data", "the previews would show production's data to everyone", "add `auth` or `allow`")
    if policy.prepare in ("", NONE):
        return
    override = child(root, "environments", policy.data, "services", policy.prepare, "job")
    is_kept = override is None or (isinstance(override, Mapping) and "on_deploy" not in override.entries)
    jobs = (child(root, "services", policy.prepare, "job"), *(() if is_kept else (override,)))
    if policy.data == NONE:
        refuse("prepare", "there is no data to prepare", "add `data`, or remove prepare")
    elif text_of(root, "services", policy.prepare, "rtype") != "job":
        close = did_you_mean(policy.prepare, tuple(set(maps_of(root, "services")) - {policy.prepare}), 0.6)
        fix = f"did you mean {close}?" if close else "add it to services, with `rtype: job`"
        refuse("prepare", f"there is no job {show_text(policy.prepare)}", fix)
    elif not all(isinstance(job, Mapping) and text_of(job, "on_deploy") == "register" for job in jobs):
        text = f"a deploy would run {policy.prepare} on the real data"
        refuse("prepare", text, f"write `job: {{on_deploy: register}}` in services.{policy.prepare}")


def check_branch(root: Mapping, name: str, branch: str, report: Report) -> None:
    """Report a preview without a branch, the reverse, and a name that is too long."""
    at, path = root.index, ("environments", PREVIEW)
    if name == PREVIEW and not branch:
        report.error(at, path, "each preview belongs to a branch", "type `zlayer ship --preview`")
    elif branch and name != PREVIEW:
        report.error(at, path, "only previews belong to a branch", f"name the environment {PREVIEW}, or no branch")
    elif branch and len(preview_deployment(text_of(root, "deployment"), branch)) > _MAX_DEPLOYMENT_CHARS:
        text = f"the name of its deployment would have more than {_MAX_DEPLOYMENT_CHARS} characters"
        report.error(at, path, text, "choose a shorter one: zlayer ship --preview NAME")


def report_unknown(root: Mapping, name: str, report: Report) -> None:
    """Report that the caller asks for an environment which the file does not have, if so."""
    declared = child(root, "environments")
    known = tuple(declared.entries) if isinstance(declared, Mapping) else ()
    if name in known:
        return
    fix = "add it below environments, with its host"
    if value_of(ENVIRONMENT_NAME, make_node(name, 0)) is INVALID:
        fix = "no environment can have this name"
    fix = f"did you mean {close}?" if (close := did_you_mean(name, known)) else fix
    text = f"there is no environment {show_text(name)}" + (f", only {' '.join(known[:MAX_ENVIRONMENTS])}" * bool(known))
    report.error(key_index(root, "environments") if declared else root.index, ("environments",), text, fix)


def written_indexes(root: Mapping, name: str) -> set[int]:
    """Return the positions of all keys and values in an environment's `services`."""
    found, waiting = set[int](), _layers(root, name)
    while waiting:
        node = waiting.pop()
        found.add(node.index)
        waiting += items_of(node)
        waiting += [part for entry in node.entries.values() for part in entry] if isinstance(node, Mapping) else []
    return found


def apply_environment(
    root: Mapping,
    name: str,
    shape: Shape,
    report: Report,
    branch: str = "",
    preview_host: str = "",
    *,
    is_deployed: bool = False,
) -> Mapping:
    """Return the file of the environment, without `environments`. `shape`: that of `services`. `branch` and
    `preview_host` are for previews; the latter replaces the file's wildcard. `is_deployed`: it is not only checked."""
    app, environments = text_of(root, "deployment"), maps_of(root).get("environments", root)
    index, host, overrides = key_index(environments, name), child(environments, name, "host"), Mapping(0)
    services = merged = child(root, "services") or Mapping(index)
    for layer in _layers(root, name) if isinstance(services, Mapping) else ():
        merged = merge_services(merged, layer, shape, report)
        overrides = _join(overrides, layer)
    branch = preview_name(branch or ANY_BRANCH)
    deployment, example = _deployment_of(app, name, branch), f"{name}.example.com"
    if name == PREVIEW:
        wildcard, example = preview_host or text_of(host), '"*.preview.example.net"'
        host = make_node(branch + wildcard[1:], host.index if host else index) if wildcard else None
    if isinstance(merged, Mapping):
        hosts = EnvironmentHosts(app, deployment, host, services)
        separate = {
            key: separate_service(key, service, child(overrides, key), hosts)
            for key, service in maps_of(merged).items()
        }
        merged = with_entries(merged, separate, index)
        if hosts.missing:
            text = f"the key host is missing; {hosts.missing} is public, and cannot have the host of production"
            report.error(index, ("environments", name, "host"), text, f"add e.g. `host: {example}`")
        if name != PREVIEW and host is not None and text_of(host).lower() in hosts.of_production:
            text = f"{show_text(text_of(host))} is a host of production"
            report.error(host.index, ("environments", name, "host"), text, f"write another, e.g. `host: {example}`")
        for key, service in separate.items():
            _check_folders(key, service, child(overrides, key), (name, index), report)
            hosts.check_variables(key, service, child(overrides, key), name, report, is_deployed=is_deployed)
    values = {"deployment": deployment, "services": merged, "environments": None}
    return with_entries(root, values, index)


def merge_services(base: Node | None, override: Node, shape: Shape, report: Report) -> Node:
    """Return `services` with `override` merged over them: maps merge, lists and texts replace, null removes."""
    return _merge(base, override, shape, ("services",), report)


def _join(first: Mapping, second: Node) -> Mapping:
    """Return the keys that either layer writes, by service."""
    joined = maps_of(first)
    for name, service in maps_of(second).items():
        values = {key: value for key, (_, value) in service.entries.items()}
        joined[name] = with_entries(joined.get(name, service), values, service.index)
    return with_entries(first, joined, first.index)


def _merge(base: Node | None, override: Node, shape: Shape | None, path: Path, report: Report) -> Node:
    if not isinstance(override, Mapping):
        return override
    if shape in _KEY_OF_TEXT and isinstance(base, Scalar):
        base = make_node({_KEY_OF_TEXT[shape]: base}, base.index)
    if isinstance(shape, Variant) and text_of(override, shape.tag) not in ("", _tag_of(base, shape)):
        base = None  # the keys of another mode or type do not fit
    merged = Mapping(override.index)
    merged.entries = dict(base.entries) if isinstance(base, Mapping) else {}
    for key, (key_node, value) in override.entries.items():
        if not (isinstance(value, Scalar) and value.kind == "null" and value.text):  # an empty value is a mistake
            if len(path) == 1 and _is_misspelt(key_node, value, base, shape, report):
                continue
            inner = _merge(child(base, key), value, shape and shape.below(key), (*path, key), report)
            merged.entries[key] = (key_node, inner)
        elif merged.entries.pop(key, None) is None:
            close = did_you_mean(key, tuple(merged.entries)) if report.error_count < MAX_HINTED_ERRORS else ""
            fix = f"did you mean {close}?" if close else "remove it; to change a default, write another value"
            report.error(key_node.index, (*path, key), "null removes a key, but the file does not have this one", fix)
    return merged


def _is_misspelt(key: Scalar, service: Node, services: Node | None, shape: Shape | None, report: Report) -> bool:
    """Report the overrides of a service that the file does not have, unless they are a whole new service."""
    table = shape and shape.below(key.text)
    if child(services, key.text) or not isinstance(service, Mapping) or not isinstance(table, Table):
        return False
    if table.is_whole(service):
        return False
    close = did_you_mean(key.text, tuple(maps_of(services)), 0.6) if report.error_count < MAX_HINTED_ERRORS else ""
    fix = f"did you mean {close}?" if close else "correct the name, or add image to declare a new service"
    report.error(key.index, ("services", key.text), f"the file has no service {show_text(key.text)}", fix)
    return True


def _tag_of(node: Node | None, shape: Variant) -> str:
    return text_of(node, shape.tag) or shape.default_tag


def _check_folders(name: str, service: Mapping, override: Node | None, at: tuple[str, int], report: Report) -> None:
    """Report a folder of the node to which both production and the environment would write."""
    for volume in () if child(override, "volumes") else items_of(service, "volumes"):
        folder = text_of(volume, "host")
        if folder and text_of(volume, "read_only").lower() != "true":
            text = f"{name} would write to {show_text(folder)}, as it does in production"
            fix = f"write the environment's own volumes in its services.{name}.volumes"
            report.error(at[1], ("environments", at[0]), text, fix)
