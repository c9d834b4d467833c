"""Makes the text of an app's deployment file."""

import re
from collections.abc import Iterator, Mapping, Sequence

from zlayer.config import SpecLimits
from zlayer.convert.apps.dockerfile_text import DOCKERFILE, split_command
from zlayer.convert.apps.findings import OWN_HOST, OWN_URL, RELEASE, WEB, App, list_services
from zlayer.convert.apps.storage import Database
from zlayer.convert.apps.variables import is_public
from zlayer.convert.service_draft import service_name
from zlayer.spec.flow import quote_text, to_flow_style

NO_VALUE = "  # not in .env"
_SCHEDULER = re.compile(r"\b(beat|clock|scheduler|cron)\b| -B\b")

Endpoints = Sequence[Mapping[str, object]]


def write_deployment(app: App, name: str, endpoints: Endpoints) -> str:
    """Return the deployment file. The last of the public `endpoints` has the app's own address."""
    lines = ["# `zlayer ship` wrote this file once; you can edit it.", "version: v1", f"deployment: {quote_text(name)}"]
    if app.runtime.site is None:
        lines.append("expand: true  # replaces $R:NAME by a generated secret, and ${URL:SERVICE} by an address")
    services = _AppServices(app, name, endpoints).write()
    services |= {service: _write_database(database) for service, database in app.storage.databases.items()}
    lines.append("services:")
    for service, fields in services.items():
        lines += [f"  {quote_text(service)}:", *(f"    {field}" for field in fields)]
    return "\n".join(lines) + "\n"


def _write_database(database: Database) -> list[str]:
    lines = [f"{key}: {to_flow_style(value)}" for key, value in database.describe_service().items()]
    if database.has_tls:
        lines.insert(1, "# The app demands TLS. This key is public, so it adds no protection")
    return lines


class _AppServices:
    """The services of one app. The first one has the image, the variables and the volumes; the others have aliases."""

    def __init__(self, app: App, deployment: str, endpoints: Endpoints) -> None:
        self._app, self._deployment, self._endpoints = app, deployment, endpoints
        self._runtime, self._storage, self._variables = app.runtime, app.storage, app.variables
        self._first, *self._others = list_services(app.runtime.processes) or [WEB]

    def write(self) -> dict[str, list[str]]:
        """Return the lines of each service."""
        services = {self._first: [*self._write_first()]}
        services |= {name: [*self._write_other(name)] for name in self._others}
        if self._storage.media is not None:
            services["media"] = [*self._write_media(*self._storage.media)]
        return services

    def _write_first(self) -> Iterator[str]:
        site = self._runtime.site
        yield from self._write_image()
        if self._first == WEB:
            port = {"port": self._runtime.port} if site is None else {}
            yield "endpoints:  # for a domain: protocol: https, host: DOMAIN"
            yield from (f"  - {to_flow_style({**endpoint, **port})}" for endpoint in self._endpoints)
        if site is not None:
            yield f"static: {to_flow_style({'path': '/site', **site.fields})}"
            return
        yield from self._write_process(self._first)
        yield from self._write_release()
        yield "env: &env" if self._others else "env:"
        yield from self._write_variables()
        if unset := [name for name in self._variables.unset if not is_public(self._runtime, name)]:
            yield f"  # The app may need these variables. To set one, type: zlayer env set {self._deployment} NAME"
            yield from (f"  # {name}{self._note_value(name)}" for name in unset)
        if self._storage.volumes:
            yield "volumes: &volumes" if self._others else "volumes:"
            # With `shared`, an update starts the new replica before the old one stops
            shared = {"shared": True} if "db" in self._storage.databases and not self._storage.has_sqlite else {}
            yield from (f"  - {to_flow_style(self._describe_volume(path) | shared)}" for path in self._storage.volumes)
            yield "backup: {}  # each night, once the cluster has a backup target"

    def _write_other(self, name: str) -> Iterator[str]:
        process, first = self._runtime.processes[name], self._runtime.processes[self._first]
        yield "image: *image"
        yield f"command: {to_flow_style({'args': split_command(process.command)})}"
        yield from self._write_process(name)
        yield from ["env: *env"] if self._may_repeat_by_alias() else ["env:", *self._write_variables()]
        if self._storage.volumes:
            yield "volumes: *volumes"
        if self._storage.volumes and not process.schedule:
            yield "backup: {}"
        if self._storage.has_sqlite and not (first.schedule or process.schedule):
            yield f"depends: [{{service: {quote_text(self._first)}}}]  # which migrates"

    def _write_media(self, path: str, folder: str) -> Iterator[str]:
        volume = next(self._describe_volume(one) for one in self._storage.volumes if f"{folder}/".startswith(f"{one}/"))
        yield "image: *image"
        yield f"static: {to_flow_style({'path': folder})}  # uploads, which Django serves only with DEBUG"
        yield f"volumes: [{to_flow_style(volume | {'read_only': True})}]"
        yield "endpoints:  # with the protocol and host of web"
        for endpoint in self._endpoints:
            yield f"  - {to_flow_style({**endpoint, 'path': path, 'strip_prefix': True})}"

    def _write_image(self) -> Iterator[str]:
        runtime, args, endpoint = self._runtime, self._variables.args, self._endpoints[-1]
        yield "image: &image" if self._others or self._storage.media else "image:"
        yield from ("  build:", f"    file: {DOCKERFILE}")
        if runtime.recipe.secrets:
            yield f"    secrets: {to_flow_style(runtime.recipe.secrets)}"
        host = str(endpoint.get("host", "localhost"))
        own = {OWN_URL: f"{endpoint['protocol']}://{host}", OWN_HOST: host}
        unset = [name for name in self._variables.unset if is_public(runtime, name)]
        if args or unset:
            yield f"    {'' if args else '# '}args:  # visitors can read these. Each needs an ARG in {DOCKERFILE}"
        yield from (f"      {quote_text(name)}: {quote_text(own.get(value, value))}" for name, value in args.items())
        yield from (f"      # {name}: VALUE{self._note_value(name)}" for name in unset)
        if runtime.site is not None and (others := [name for name in self._variables.unset if name not in unset]):
            yield f"    # Not set, because a static site keeps no secrets: {', '.join(others)}"

    def _write_process(self, name: str) -> Iterator[str]:
        process = self._runtime.processes[name]
        if process.schedule:
            yield from ("rtype: cron", f"schedule: {quote_text(process.schedule)}")
        else:
            yield "scale: {mode: fixed, replicas: 1}"
            if name != WEB and _SCHEDULER.search(f"{name} {process.command}"):
                yield "update: {strategy: recreate}  # two schedulers would start each task twice"
        yield "init_process: true"
        if self._app.guards_files and not process.schedule:
            yield "disposable: []  # paths outside of volumes whose files a ship may delete"

    def _write_release(self) -> Iterator[str]:
        if (release := self._runtime.processes.get(RELEASE)) is None:
            return
        command = to_flow_style(split_command(release.command))
        needs_volumes = self._storage.volumes and "db" not in self._storage.databases
        if self._runtime.processes[self._first].schedule or needs_volumes:
            yield "init:  # in place of `release`, which has no volumes"
            yield f"  steps: [{{id: migrate, uses: init.run, with: {{command: {command}}}}}]"
        else:
            yield f"release: {command}  # before each new version starts"

    def _write_variables(self) -> Iterator[str]:
        for name, value in {"PORT": str(self._runtime.port), **self._variables.env}.items():
            yield f"  {quote_text(name)}: {quote_text(value)}"

    def _note_value(self, name: str) -> str:
        return "" if name in self._variables.declined else NO_VALUE

    def _may_repeat_by_alias(self) -> bool:
        """Return whether aliases of `env` stay within the parser's limit. Half of it is left for other aliases."""
        repeated_nodes = 2 * (len(self._variables.env) + 1) * len(self._others)  # a key and a value for each variable
        return repeated_nodes <= SpecLimits().max_alias_nodes // 2

    def _describe_volume(self, path: str) -> dict[str, object]:
        short = path.removeprefix("/app/")
        return {"name": service_name(path if f"/{short}" in self._storage.volumes else short), "target": path}
