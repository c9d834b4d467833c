"""The first ship of an app without a Dockerfile: prints the findings, asks for consent, and makes the files."""

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from msgspec.structs import replace

from zlayer import __version__
from zlayer.cli.public_address import host_from_here, public_addresses
from zlayer.cli.ship.address_site import add_address_site
from zlayer.cli.ship.apps.folder import FIRST_WORDS, IGNORE_FILE, SETTINGS_FILE, AppFolder
from zlayer.cli.ship.deployed import Deployed, read_deployed
from zlayer.cli.ship.deployment_file import FILE, Source
from zlayer.cli.ship.kinds.kind import Reading
from zlayer.cli.ship.new_project import describe_endpoint
from zlayer.client.api_client import ApiClient, ApiError
from zlayer.client.responses import decode_response
from zlayer.convert import deployment_name
from zlayer.convert.apps.deployment_text import write_deployment
from zlayer.convert.apps.detect import detect_app
from zlayer.convert.apps.dockerfile_text import DOCKERFILE, write_dockerfile
from zlayer.convert.apps.findings import OWN_HOST, OWN_URL, App
from zlayer.convert.apps.report import describe_app
from zlayer.convert.apps.values import Values
from zlayer.convert.apps.variables import PUBLIC
from zlayer.errors import ConflictError, InvalidError
from zlayer.model.api import DeploymentProgress, NodeView
from zlayer.model.edge.address_hosts import url_host
from zlayer.model.editions import INTRODUCED_IN

_ADD_HOST = "zlayer ship --host NAME"


def read_new_app(reading: Reading) -> Source:
    """Return the app with the files to write. Raises ZlayerError."""
    folder, client, dialog = AppFolder(reading.file.parent.resolve()), reading.client, reading.dialog
    if reading.file.name not in folder.project.names:
        raise InvalidError(f"git ignores {reading.file}, so the image would lack it", fix=f"git init {folder.path}")
    name, (local, files) = deployment_name(folder.path.name), folder.read_variables()
    deployed = Deployed() if client is None else read_deployed(client, name, "", "")

    def may_copy(names: list[str]) -> bool:
        public = ", ".join(filter(PUBLIC.fullmatch, names))
        if public and not (dialog.yes or dialog.can_ask or dialog.is_plan):
            fix = f"add --yes, which gives the app {', '.join(names)}; or move {files} away"
            raise InvalidError(f"the build needs your consent to take {public} from {files}", fix=fix)
        return dialog.agrees(f"Store {', '.join(names)} from {files} on the server?")

    def may_connect(names: list[str]) -> bool:  # --yes is no answer to this question
        question = "Let the new app, its workers and its migrations change that database?"
        return dialog.can_ask and dialog.agrees(f"{', '.join(names)} in {files} names an existing database. {question}")

    app = detect_app(
        folder.project, reading.file.name, Values(name, local, deployed.view.secrets, may_copy, may_connect)
    )
    guards_files = app.runtime.site is None and (client is None or may_guard_files(deployed))
    app = replace(
        app, runtime=replace(app.runtime, port=reading.find_port([app.runtime.port])), guards_files=guards_files
    )
    endpoints, remarks = [describe_endpoint(reading) | {"expose": "public"}], tuple(describe_app(app))
    remarks += add_address_site(client, endpoints) if client is not None else ()
    address = _find_free_address(client, name) if client is not None and "host" not in endpoints[0] else ""
    if "host" not in endpoints[-1] and {OWN_URL, OWN_HOST} & {
        *app.variables.env.values(),
        *app.variables.args.values(),
    }:
        if not address:
            raise InvalidError("the app needs its own address, and the server's is unknown", fix=_ADD_HOST)
        endpoints[0]["host"] = address
    path, text = folder.path / FILE, write_deployment(app, name, endpoints)
    written = {path: text, **make_missing_files(folder, app)}
    if folder.path / DOCKERFILE not in written:
        remarks += (f"kept      {DOCKERFILE}: delete it to have it written again",)
    source = Source(path, text, reading.file, remarks, deployed=deployed, files=written, is_guessed=True)
    return add_secrets(replace(source, may_be_worker=app.may_be_worker), app.variables.secrets)


def may_guard_files(deployed: Deployed) -> bool:
    """Return whether the cluster knows `disposable`, and no script relies on a deployment without that field."""
    is_known = deployed.keeps_origins and deployed.view.edition >= INTRODUCED_IN["Service.disposable"]
    return is_known and (not deployed.is_running or any("disposable" in one for one in deployed.services.values()))


def make_missing_files(folder: AppFolder, app: App) -> dict[Path, str]:
    """Return the texts of the files for the build, except those that exist."""
    inputs = " ".join(f"{key}={value}" for key, value in folder.describe_inputs().items())
    texts = {
        DOCKERFILE: write_dockerfile(app, f"{FIRST_WORDS}{__version__} for {inputs}"),
        IGNORE_FILE: folder.write_ignore_file(app.runtime.recipe.secrets.values()),
        SETTINGS_FILE: app.runtime.settings,
    }
    return {folder.path / name: text for name, text in texts.items() if text and not (folder.path / name).exists()}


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
