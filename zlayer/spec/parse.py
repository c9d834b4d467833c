"""Parses the text of a deployment file to records, and reports all mistakes."""

from collections import abc
from functools import partial
from types import MappingProxyType
from typing import NamedTuple, cast

from zlayer.config import SpecLimits
from zlayer.model.deployment import PRODUCTION, Deployment
from zlayer.model.previews import PREVIEW, preview_name
from zlayer.spec.document import Mapping, Node, Scalar, load
from zlayer.spec.expand.compose import apply_compose, write_node
from zlayer.spec.expand.environments import (
    apply_environment,
    check_branch,
    check_preview_data,
    find_environments,
    preview_policy,
    report_unknown,
    written_indexes,
)
from zlayer.spec.expand.file import check_expanded_size, choose_expansion, expand_file
from zlayer.spec.expand.nodes import text_of
from zlayer.spec.expand.release import written_path
from zlayer.spec.fields_service import DEPLOYMENT
from zlayer.spec.mistakes import Mistake, Path, Report, SpecInvalidError, show_path
from zlayer.spec.rules_continuous import check_continuous
from zlayer.spec.rules_depends import check_depends, check_extra_hosts, check_near, check_shared_networks
from zlayer.spec.rules_endpoint import check_cluster_names, check_endpoints, check_public_conflicts
from zlayer.spec.rules_env import check_command, check_env, mark_references
from zlayer.spec.rules_http import resolve_error_pages
from zlayer.spec.rules_service import check_service, resolve_layout
from zlayer.spec.rules_size import check_argument_sizes, check_stored_size, check_totals
from zlayer.spec.shapes import Shape
from zlayer.spec.static.rules import check_static
from zlayer.spec.tables import Draft
from zlayer.spec.yaml_warnings import warn_of_doubts

_COMPOSE_KEYS = frozenset(  # keys of services in compose files
    {"build", "ports", "environment", "depends_on", "restart", "container_name", "networks", "env_file"}
)


class _Asked(NamedTuple):
    """Which of a file's deployments the caller asks for."""

    environment: str
    branch: str
    preview_host: str


class Parsed:
    """A parsed file: the deployment, or None if there are errors; errors and warnings."""

    __slots__ = ("_draft", "_report", "deployment", "errors", "merged", "warnings")

    def __init__(self, deployment: Deployment | None, report: Report, draft: Draft | None) -> None:
        self.deployment = deployment
        self.errors: tuple[Mistake, ...] = report.errors()
        self.warnings: tuple[Mistake, ...] = report.warnings()
        self.merged = ""  # of a file with `compose`: its text with the converted services in place of that field
        self._report = report
        self._draft = draft

    @property
    def draft(self) -> Draft | None:
        """Return the parsed map of the whole file, for checks in this package."""
        return self._draft

    @property
    def report(self) -> Report:
        """Return the report, which converts positions, for checks in this package."""
        return self._report

    @property
    def written(self) -> frozenset[str]:
        """Return the paths of all keys and items in the file."""
        if self._draft is None:
            return frozenset()
        found: set[str] = set()
        stack: list[tuple[Shape, Node, object, Path]] = list(_inside(self._draft))
        while stack:
            shape, node, value, path = stack.pop()
            found.add(show_path(path))
            stack.extend(shape.inner(node, value, path))
        return frozenset(found)

    def require(self) -> Deployment:
        """Return the deployment. Raises SpecInvalidError with all mistakes if there are errors."""
        if self.deployment is None:
            raise SpecInvalidError(self.errors)
        return self.deployment


def parse(
    text: bytes | str,
    *,
    source: str,
    limits: SpecLimits,
    folder: str = "",
    error_pages: abc.Mapping[str, abc.Mapping[str, str]] = MappingProxyType({}),
    environment: str = "",
    branch: str = "",
    preview_host: str = "",
    converted: str = "",
) -> Parsed:
    """Parse a deployment file. Mistakes are returned, not raised.

    `source`: its name in messages. `folder`: the absolute path at which relative paths in the file start; without it
    they are mistakes. `error_pages`: the pages in each folder that the file names in `error_pages`, by status.
    `environment`: the one whose deployment is returned; empty: production. The mistakes are those of all environments.
    `branch`: that of the environment `preview`. `preview_host`: replaces that environment's `host`.
    `converted`: the deployment file of the compose files that the file names.
    """
    size = len(text)
    if not isinstance(text, str):
        raw = text
        try:
            text = raw.decode()
        except UnicodeDecodeError as error:
            before = raw[: error.start].decode().removeprefix("\ufeff")
            report = Report(source, before)
            report.error(
                len(before), (), f"the byte 0x{raw[error.start]:02X} is not UTF-8", "save the file as UTF-8 text"
            )
            return Parsed(None, report, None)
    text = text.removeprefix("\ufeff")
    report = Report(source, text)
    if size > limits.max_bytes:
        report.error(
            0,
            (),
            f"the file has {size} bytes, at most {limits.max_bytes} are allowed",
            "split it into several deployments",
        )
        return Parsed(None, report, None)
    root = load(text, report, limits)
    if root is None:
        if not report.failed:
            report.error(0, (), "the file is empty", "start with version: v1, deployment and services")
        return Parsed(None, report, None)
    if isinstance(root, Scalar) and root.kind == "null":
        report.error(root.index, (), "the file is empty", "start with version: v1, deployment and services")
        return Parsed(None, report, None)
    asked = _Asked("" if environment == PRODUCTION else environment, branch, preview_host)
    whole, merged = root, ""
    if isinstance(root, Mapping) and "compose" in root.entries:
        if (applied := apply_compose(root, converted, DEPLOYMENT.field("services").shape, report)) is None:
            return Parsed(None, report, None)
        whole, merged = applied, f"{write_node(applied).lstrip()}\n"
    draft = _read_file(whole, asked, report, limits, folder, error_pages)
    warn_of_doubts(text, root, report)
    deployment = None
    if draft is not None and not report.failed:
        deployment = cast(Deployment, draft.build())
        check_continuous(deployment, draft, report)
        check_argument_sizes(deployment, report)
        check_stored_size(deployment, report)
    parsed = Parsed(None if report.failed else deployment, report, draft)
    parsed.merged = merged
    return parsed


def _read_file(
    root: Node,
    asked: _Asked,
    report: Report,
    limits: SpecLimits,
    folder: str,
    error_pages: abc.Mapping[str, abc.Mapping[str, str]],
) -> Draft | None:
    """Check production and each environment, and return the draft of the one that the caller asks for."""
    if not isinstance(root, Mapping):
        DEPLOYMENT.refuse(root, (), report)
        return None
    text, fix = _detect_other_format(root, report.source)
    if text:
        report.error(root.index, (), text, fix)
        return None
    app = text_of(root, "deployment")
    expansion = choose_expansion(root, report)

    def read(file: Mapping, own: Report) -> Draft:
        expanded = expand_file(file, app, own, expansion)
        draft = _read(expanded.root, own, folder, error_pages, has_references=expansion == "all")
        draft.filled["generated"] = expanded.generated
        if expanded.release_jobs:
            own.move(partial(written_path, owners=expanded.release_jobs))
        return draft

    names = find_environments(root, report)
    if not check_expanded_size(root, len(names), limits, report):
        return None
    selected = read(root, report)
    is_valid = not report.failed
    if asked.environment:
        report_unknown(root, asked.environment, report)
    check_branch(root, asked.environment, asked.branch, report)
    if PREVIEW in names:
        policy = selected.filled["previews"] = preview_policy(root)
        check_preview_data(root, policy, report)
    for name in names:
        own = report.for_environment()
        shape = DEPLOYMENT.field("services").shape
        is_deployed = name == asked.environment
        file = apply_environment(root, name, shape, own, asked.branch, asked.preview_host, is_deployed=is_deployed)
        draft = read(file, own)
        report.add_environment(own, name, written_indexes(root, name), is_whole=is_valid)
        if is_deployed:
            draft.filled |= {"base": app, "environment": name, "branch": asked.branch and preview_name(asked.branch)}
            if name == PREVIEW:  # admission compares it with production's, and does not store it
                draft.filled["previews"] = selected.filled["previews"]
            selected = draft
    return selected


def _read(
    root: Mapping,
    report: Report,
    folder: str,
    error_pages: abc.Mapping[str, abc.Mapping[str, str]],
    *,
    has_references: bool,
) -> Draft:
    draft = DEPLOYMENT.read_map(root, (), report, root.index, ())
    services: dict[str, Draft] = {}
    written = draft.values.get("services")
    for name, service in (written if isinstance(written, dict) else {}).items():
        if isinstance(service, Draft):
            services[name] = service
            service.filled["name"] = name
    for service in services.values():
        image = service.child("image")
        if image.is_written("build"):
            image.filled["name"] = ""
        resolve_layout(image, folder, report)
        for endpoint in service.drafts("endpoints"):
            resolve_error_pages(endpoint, error_pages, report)
        check_service(service, report)
        check_static(service, report)
        check_env(service, report, is_expanded=has_references)
        mark_references(service)
        check_command(service, report)
        check_endpoints(service, report)
    check_cluster_names(draft.text("deployment"), services, report)
    if check_totals(services, report):
        check_public_conflicts(services, report)
    check_depends(services, report)
    check_extra_hosts(services, report)
    check_near(services, report)
    check_shared_networks(services, report)
    return draft


def _detect_other_format(root: Node, source: str) -> tuple[str, str]:
    """Return text and fix for a compose file or Kubernetes manifest, whose keys would otherwise all be mistakes. Return
    empty texts for other files."""
    if not isinstance(root, Mapping) or "deployment" in root.entries:
        return "", ""
    if {"apiVersion", "kind"} <= root.entries.keys():
        return "this is a Kubernetes manifest", "write a deployment file; `zlayer spec explain` describes its fields"
    version, services = root.entries.get("version"), root.entries.get("services")
    is_ours = version is not None and isinstance(version[1], Scalar) and version[1].text == "v1"
    if is_ours or services is None or not isinstance(services[1], Mapping):
        return "", ""
    if any(_is_compose_service(service) for _, service in services[1].entries.values()):
        return "this is a compose file", f"`zlayer convert {source}` creates a deployment file from it"
    return "", ""


def _is_compose_service(service: Node) -> bool:
    if not isinstance(service, Mapping):
        return False
    image = service.entries.get("image")
    return bool(_COMPOSE_KEYS & service.entries.keys()) or (image is not None and isinstance(image[1], Scalar))


def _inside(draft: Draft) -> list[tuple[Shape, Node, object, Path]]:
    return list(draft.table.inner(draft.node, draft, draft.path)) if draft.node is not None else []
