"""The first ship of an app without a Dockerfile: prints the findings, asks for consent, and makes the files."""

import posixpath
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import click
from msgspec.structs import replace

from zlayer import __version__
from zlayer.cli.public_address import host_from_here, public_addresses
from zlayer.cli.ship.addresses.address_site import add_address_site
from zlayer.cli.ship.addresses.kept_addresses import choose_port
from zlayer.cli.ship.apps.folder import FIRST_WORDS, IGNORE_FILE, SETTINGS_FILE, AppFolder
from zlayer.cli.ship.apps.former_files import warn_of_stale_cache
from zlayer.cli.ship.apps.kept_guesses import describe_kept, keeps_guesses, record_guesses
from zlayer.cli.ship.deployed import Deployed, read_deployed
from zlayer.cli.ship.deployment_file import FILE, Source
from zlayer.cli.ship.dialog import Dialog
from zlayer.cli.ship.kinds.kind import Reading
from zlayer.cli.ship.new_project import describe_endpoint
from zlayer.client.api_client import ApiClient, ApiError
from zlayer.client.responses import decode_response
from zlayer.convert import deployment_name
from zlayer.convert.apps.deployment_text import locate_build, write_deployment
from zlayer.convert.apps.dockerfile_text import DOCKERFILE, write_dockerfile
from zlayer.convert.apps.findings import OWN_HOST, OWN_URL, RELEASE, WEB, App, Processes, list_services
from zlayer.convert.apps.layout import Layout, find_layout, read_single
from zlayer.convert.apps.plan import API, Plan, plan_apps
from zlayer.convert.apps.project import Project
from zlayer.convert.apps.report import describe_plan
from zlayer.convert.apps.values import Values
from zlayer.convert.apps.variables import PUBLIC
from zlayer.convert.service_draft import service_name
from zlayer.errors import ConflictError, InvalidError
from zlayer.model.api import DeploymentProgress, NodeView
from zlayer.model.edge.address_hosts import url_host
from zlayer.model.editions import INTRODUCED_IN

_ADD_HOST = "zlayer ship --host NAME"


def read_new_app(reading: Reading, marker: str) -> Source:
    """Return the project with the files to write. Raises ZlayerError.

    `reading.file` is the marker of a single app, or the folder of several. `marker`: that of the root's app, if any.
    """
    is_single, client = not reading.file.is_dir(), reading.client
    folder = AppFolder((reading.file.parent if is_single else reading.file).resolve())
    if marker and marker not in folder.project.names:
        raise InvalidError(f"git ignores {marker}, so the image would lack it", fix=f"git init {folder.path}")
    name = deployment_name(folder.path.name)
    deployed = Deployed() if client is None else read_deployed(client, name, "", "")
    folder.project.keeps_guesses = keeps_guesses(deployed)
    layout = _choose_layout(folder.project, marker, deployed, reading.dialog, is_single=is_single)
    plan = plan_apps(layout, partial(read_values, folder, name, deployed, reading.dialog))
    stated = [planned.app.runtime.port for planned in plan.apps if planned.app.runtime.site is None][:1]
    plan = _complete_plan(plan, reading, deployed, guards_files=client is None or may_guard_files(deployed))
    endpoints, remarks = describe_endpoints(reading, plan, name, deployed)
    path, text = folder.path / FILE, write_deployment(plan, name, endpoints)
    written, remarks = {path: text}, (*describe_plan(plan), *remarks)
    values = partial(read_values, folder, name, deployed, reading.dialog)
    remarks += tuple(describe_kept(folder.project, marker, plan, values, is_single=is_single))
    for planned in plan.apps:
        written |= make_missing_files(folder, planned.project, planned.app, name)
        if folder.path / planned.project.folder / DOCKERFILE not in written:
            remarks += (f"kept      {Path(planned.project.folder, DOCKERFILE)}: delete it to have it written again",)
            remarks += tuple(f"warning: {text}" for text in warn_of_stale_cache(planned.project.read(DOCKERFILE)))
    made_from = reading.file if is_single else reading.file / (marker or plan.apps[0].project.folder.partition("/")[0])
    source = Source(path, text, made_from, remarks, deployed=deployed, files=written, is_guessed=True)
    source = replace(source, guesses=record_guesses(folder.project), stated_ports=tuple(stated))
    return add_secrets(
        replace(source, may_be_worker=len(plan.apps) == 1 and plan.apps[0].app.may_be_worker), plan.secrets
    )


def may_guard_files(deployed: Deployed) -> bool:
    """Return whether the cluster knows `disposable`, and no script relies on a deployment without that field."""
    is_known = deployed.keeps_origins and deployed.view.edition >= INTRODUCED_IN["Service.disposable"]
    return is_known and (not deployed.is_running or any("disposable" in one for one in deployed.services.values()))


def make_missing_files(root: AppFolder, project: Project, app: App, deployment: str) -> dict[Path, str]:
    """Return the texts of the files for the build of one app, except those that exist."""
    context = root.open(locate_build(project)[0])
    inputs = " ".join(f"{key}={value}" for key, value in context.describe_inputs().items())
    cache_id = service_name(f"zlayer-{deployment}-{project.folder}")
    secret_files = [posixpath.basename(file) for file in app.runtime.recipe.secrets.values()]
    texts = {
        DOCKERFILE: write_dockerfile(app, f"{FIRST_WORDS}{__version__} for {inputs}", project.home, cache_id),
        IGNORE_FILE: context.write_ignore_file(secret_files, project.excluded),
        SETTINGS_FILE: app.runtime.settings,
    }
    paths = {root.path / project.folder / name: text for name, text in texts.items() if text}
    return {path: text for path, text in paths.items() if not path.exists()}


def _choose_layout(project: Project, marker: str, deployed: Deployed, dialog: Dialog, *, is_single: bool) -> Layout:
    """Return the apps. A script that ships fresh checkouts to a deployment of an earlier release keeps its layout."""

    def find() -> Layout:
        if is_single:
            return read_single(project, marker)
        return find_layout(project, marker, partial(_choose_folder, dialog))

    if not project.keeps_guesses:  # a static site has no `disposable`
        return find()
    if not (marker and deployed.is_running) or any("disposable" in one for one in deployed.services.values()):
        return find()
    with suppress(InvalidError):  # an earlier release may have accepted the project
        if _has_newer_services(project, marker, layout := find(), deployed):
            return layout
    project.is_established = True
    return read_single(project, marker)


def _has_newer_services(project: Project, marker: str, layout: Layout, deployed: Deployed) -> bool:
    """Return whether today's rules have made the deployment, on a cluster that does not know `disposable`."""
    runtime = layout.parts[0].runtime
    if layout.api is not None and API in deployed.services:
        return True
    if runtime.is_bot and WEB not in deployed.services:
        earlier = list_services(_read_earlier_processes(project, marker))
        return WEB in earlier or not earlier
    is_pushed = runtime.push is not None and f"{WEB}-{RELEASE}" in deployed.services
    return is_pushed and RELEASE not in _read_earlier_processes(project, marker)


def _read_earlier_processes(project: Project, marker: str) -> Processes:
    """Return the processes that the rules of earlier releases give the project. Raises ZlayerError."""
    established = project.without(())
    established.is_established = True
    return read_single(established, marker).parts[0].runtime.processes


def _choose_folder(dialog: Dialog, what: str, folders: Sequence[str]) -> str:
    """--yes is no answer: the wrong app would become public."""
    if dialog.can_ask:
        return str(click.prompt(f"Which folder has the {what}?", type=click.Choice(folders), err=True))
    raise InvalidError(
        f"several folders may have the {what}: {', '.join(folders)}",
        fix=f"type zlayer ship at a terminal, which asks, and commit the written files; or: zlayer ship {folders[-1]}",
    )


def read_values(root: AppFolder, deployment: str, deployed: Deployed, dialog: Dialog, folder: str) -> Values:
    """Return the values for the app in a folder, with the questions about them. Raises SpecError."""
    local, files = root.read_variables(folder=folder)
    inherited, root_files = root.read_variables() if folder else ({}, "")
    files = " and ".join(filter(None, (files, root_files)))

    def may_copy(names: list[str]) -> bool:
        public = ", ".join(filter(PUBLIC.fullmatch, names))
        if public and not (dialog.yes or dialog.can_ask or dialog.is_plan):
            fix = f"add --yes, which gives the app {', '.join(names)}; or move {files} away"
            raise InvalidError(f"the build needs your consent to take {public} from {files}", fix=fix)
        return dialog.agrees(f"Store {', '.join(names)} from {files} on the server?")

    def may_connect(names: list[str]) -> bool:  # --yes is no answer to this question
        question = "Let the new app, its workers and its migrations change that database?"
        return dialog.can_ask and dialog.agrees(f"{', '.join(names)} in {files} names an existing database. {question}")

    return Values(deployment, local, deployed.view.secrets, may_copy, may_connect, inherited)


def _complete_plan(plan: Plan, reading: Reading, deployed: Deployed, *, guards_files: bool) -> Plan:
    """Add what depends on the server and the options. `--port` is that of the first server."""
    apps, has_port = [], False
    for planned in plan.apps:
        app = planned.app
        if app.runtime.site is None:
            port = app.runtime.port if has_port else choose_port(reading, deployed, [app.runtime.port])
            app, has_port = replace(app, runtime=replace(app.runtime, port=port), guards_files=guards_files), True
        apps.append(planned._replace(app=app))
    return plan._replace(apps=apps)


def describe_endpoints(
    reading: Reading, plan: Plan, name: str, deployed: Deployed
) -> tuple[list[dict[str, Any]], tuple[str, ...]]:
    """Return the public endpoints, and remarks. Raises InvalidError, ConflictError."""
    if not any(WEB in planned.services and planned.paths for planned in plan.apps):
        return [], ()
    client, endpoints = reading.client, [describe_endpoint(reading, deployed) | {"expose": "public"}]
    remarks = add_address_site(client, endpoints) if client is not None else ()
    address = _find_free_address(client, name) if client is not None and "host" not in endpoints[0] else ""
    variables = (planned.app.variables for planned in plan.apps)
    values = (value for one in variables for value in (*one.env.values(), *one.args.values()))
    if "host" not in endpoints[-1] and any(value.startswith((OWN_URL, OWN_HOST)) for value in values):
        if not address:
            raise InvalidError("the app needs its own address, and the server's is unknown", fix=_ADD_HOST)
        endpoints[0]["host"] = address
    return endpoints, remarks


def add_secrets(source: Source, secrets: Mapping[str, str]) -> Source:
    """Return the source with secrets that its deploy stores. Raises InvalidError if the caller may not store them."""
    if secrets and source.deployed and source.deployed.keeps_origins and not source.deployed.view.may_store_secrets:
        fix = "ship once with a key of the role operator and without --deployment"
        raise InvalidError(f"this key may not store the secrets {', '.join(secrets)}", fix=fix)
    return replace(source, secrets=secrets, with_passwords=lambda: source)


def _find_free_address(client: ApiClient, deployment: str) -> str:
    """Return the server's address, from which ${URL:web} is made; or nothing. Raises ConflictError.

    The server accepts an endpoint with that address as its host beside one without a host, which it then hides."""
    address = url_host(host_from_here(client.transport.where)) if client.is_remote else ""
    with suppress(ApiError):  # the caller's role does not include the node
        address = address or url_host(client.get("/api/v1/node", NodeView).public_host)
        for raw in client.raw_states():
            for service in decode_response(raw, DeploymentProgress, client.transport.where).services:
                if service.deployment != deployment and (url := f"http://{address}/") in public_addresses(service):
                    raise ConflictError(f"{url} is in use by {service.deployment}/{service.name}", fix=_ADD_HOST)
    return address
