"""Makes the text of an app's deployment file."""

import re
from collections.abc import Iterator, Mapping, Sequence

from zlayer.config import SpecLimits
from zlayer.convert.apps.dockerfile_text import DOCKERFILE, split_command
from zlayer.convert.apps.findings import OWN_HOST, OWN_URL, RELEASE, WEB
from zlayer.convert.apps.plan import Plan, PlannedApp
from zlayer.convert.apps.project import Project
from zlayer.convert.apps.storage import Database
from zlayer.convert.apps.variables import is_public
from zlayer.convert.service_draft import service_name
from zlayer.spec.flow import quote_text, to_flow_style

NO_VALUE = "  # not in .env"
RECREATE = "update: {strategy: recreate}"
_HEADER = "# `zlayer ship` wrote this file once; you can edit it."
_MAX_ENDPOINT_CHARS = 15
_SCHEDULER = re.compile(r"\b(beat|clock|scheduler|cron)\b| -B\b")

Endpoints = Sequence[Mapping[str, object]]


def write_deployment(plan: Plan, name: str, endpoints: Endpoints, header: str = _HEADER) -> str:
    """Return the deployment file. The last of the public `endpoints` has the project's own address."""
    lines = [header, "version: v1", f"deployment: {quote_text(name)}"]
    if any(planned.app.runtime.site is None for planned in plan.apps):
        lines.append("expand: true  # replaces $R:NAME by a generated secret, and ${URL:SERVICE} by an address")
    services: dict[str, list[str]] = {}
    for planned in plan.apps:
        services |= _AppServices(planned, name, endpoints, is_alone=len(plan.apps) == 1).write()
    services |= {service: _write_database(database) for service, database in plan.databases.items()}
    lines.append("services:")
    for service, fields in services.items():
        lines += [f"  {quote_text(service)}:", *(f"    {field}" for field in fields)]
    return "\n".join(lines) + "\n"


def locate_build(project: Project) -> tuple[str, str]:
    """Return the folder that an app's build gets, and the path of its Dockerfile from there."""
    return ("", f"{project.folder}/{DOCKERFILE}") if project.is_member else (project.folder, DOCKERFILE)


def _write_database(database: Database) -> list[str]:
    lines = [f"{key}: {to_flow_style(value)}" for key, value in database.describe_service().items()]
    if database.has_tls:
        lines.insert(1, "# The app demands TLS. This key is public, so it adds no protection")
    if database.has_siblings:
        lines.insert(1, "# The image's user may use only one database. This runs once, when the server is created")
    return lines


def _name_endpoint(wished: str, taken: set[str]) -> str:
    """Return a valid name that is not taken, and add it to those."""
    name = whole = service_name(wished)
    number = 1
    while len(name) > _MAX_ENDPOINT_CHARS or name in taken:
        suffix = f"-{number}" if number > 1 else ""
        name = whole[: _MAX_ENDPOINT_CHARS - len(suffix)].rstrip("-") + suffix
        number += 1
    taken.add(name)
    return name


class _AppServices:
    """The services of one app. The first one has the image, the variables and the volumes; the others have aliases."""

    def __init__(self, planned: PlannedApp, deployment: str, endpoints: Endpoints, *, is_alone: bool) -> None:
        app = planned.app
        self._planned, self._app, self._deployment, self._endpoints = planned, app, deployment, endpoints
        self._runtime, self._storage, self._variables = app.runtime, app.storage, app.variables
        self._first, *self._others = planned.services
        self._prefix = "" if is_alone else f"{planned.services[self._first]}-"  # of its volumes
        self._passes_arguments = app.runtime.own_image is None or app.runtime.own_image.passes_arguments
        anchor = self._prefix.replace("-", "_")
        self._image, self._env, self._volumes = f"{anchor}image", f"{anchor}env", f"{anchor}volumes"
        needs_volumes = app.storage.volumes and "db" not in app.storage.databases
        first = app.runtime.processes.get(self._first)
        self._migrates_in_init = bool(needs_volumes or (first is not None and first.schedule))
        # The field `release` keeps the image's ENTRYPOINT, so its job is written out if that ignores arguments
        needs_job = RELEASE in app.runtime.processes and not (self._passes_arguments or self._migrates_in_init)
        self._release_job = f"{planned.services[self._first]}-{RELEASE}" if needs_job else ""

    def write(self) -> dict[str, list[str]]:
        """Return the lines of each service."""
        names = self._planned.services
        services = {names[self._first]: [*self._write_first()]}
        services |= {names[name]: [*self._write_other(name)] for name in self._others}
        if self._release_job:
            services[self._release_job] = [*self._write_release_job()]
        if self._storage.media is not None:
            services["media"] = [*self._write_media(*self._storage.media)]
        return services

    def _write_first(self) -> Iterator[str]:
        site = self._runtime.site
        yield from self._write_image()
        if self._first == WEB:
            yield from self._write_endpoints()
        if site is not None:
            yield f"static: {to_flow_style({'path': '/site', **site.fields})}"
            return
        yield from self._write_process(self._first)
        yield from self._write_release()
        yield f"env: &{self._env}" if self._others or self._release_job else "env:"
        yield from self._write_variables()
        if unset := [name for name in self._variables.unset if not is_public(self._runtime, name)]:
            yield f"  # The app may need these variables. To set one, type: zlayer env set {self._deployment} NAME"
            yield from (f"  # {name}{self._note_value(name)}" for name in unset)
        if self._storage.volumes:
            yield f"volumes: &{self._volumes}" if self._others else "volumes:"
            # With `shared`, an update starts the new replica before the old one stops
            shared = {"shared": True} if "db" in self._storage.databases and not self._storage.has_sqlite else {}
            yield from (f"  - {to_flow_style(self._describe_volume(path) | shared)}" for path in self._storage.volumes)
            yield "backup: {}  # each night, once the cluster has a backup target"

    def _write_endpoints(self) -> Iterator[str]:
        port, paths = {"port": self._runtime.port} if self._runtime.site is None else {}, self._planned.paths
        if not paths:
            yield f"endpoints: [{to_flow_style({'name': WEB, 'protocol': 'http', **port})}]  # only for other services"
            return
        yield "endpoints:  # " + (
            "for a domain: protocol: https, host: DOMAIN" if "" in paths else "with the protocol and host of web"
        )
        names: set[str] = set()
        for path, is_stripped in paths.items():
            for endpoint in self._endpoints:
                fields = {**endpoint, **port}
                if path:
                    fields |= {"name": _name_endpoint(f"{endpoint['name']}{path}", names), "path": path}
                if is_stripped:
                    fields["strip_prefix"] = True
                yield f"  - {to_flow_style(fields)}"

    def _write_other(self, name: str) -> Iterator[str]:
        process, first = self._runtime.processes[name], self._runtime.processes[self._first]
        yield from (f"image: *{self._image}", self._write_command(process.command))
        yield from self._write_process(name)
        yield from self._repeat_variables()
        if self._storage.volumes:
            yield f"volumes: *{self._volumes}"
        if self._storage.volumes and not process.schedule:
            yield "backup: {}"
        if self._storage.has_sqlite and not (first.schedule or process.schedule):
            yield f"depends: [{{service: {quote_text(self._planned.services[self._first])}}}]  # which migrates"

    def _write_release_job(self) -> Iterator[str]:
        yield "rtype: job  # runs before each new version starts"
        yield from (f"image: *{self._image}", self._write_command(self._runtime.processes[RELEASE].command))
        yield from self._repeat_variables()

    def _write_command(self, command: str) -> str:
        if self._passes_arguments:
            return f"command: {to_flow_style({'args': self._split(command)})}"
        fields = to_flow_style({"entrypoint": self._split(command), "args": []})
        return f"command: {fields}  # the image's ENTRYPOINT would start the web server"

    def _repeat_variables(self) -> list[str]:
        return [f"env: *{self._env}"] if self._may_repeat_by_alias() else ["env:", *self._write_variables()]

    def _write_media(self, path: str, folder: str) -> Iterator[str]:
        volume = next(self._describe_volume(one) for one in self._storage.volumes if f"{folder}/".startswith(f"{one}/"))
        yield f"image: *{self._image}"
        yield f"static: {to_flow_style({'path': folder})}  # uploads, which Django serves only with DEBUG"
        yield f"volumes: [{to_flow_style(volume | {'read_only': True})}]"
        yield "endpoints:  # with the protocol and host of web"
        for endpoint in self._endpoints:
            yield f"  - {to_flow_style({**endpoint, 'path': path, 'strip_prefix': True})}"

    def _write_image(self) -> Iterator[str]:
        runtime, args = self._runtime, self._variables.args
        yield f"image: &{self._image}" if self._others or self._release_job or self._storage.media else "image:"
        context, file = (
            locate_build(self._planned.project) if runtime.own_image is None else ("", runtime.own_image.file)
        )
        yield "  build:"
        if context:
            yield f"    context: {quote_text(context)}"
        yield f"    file: {quote_text(file)}"
        if runtime.recipe.secrets:
            yield f"    secrets: {to_flow_style(runtime.recipe.secrets)}"
        unset = [name for name in self._variables.unset if is_public(runtime, name)]
        if args or unset:
            yield f"    {'' if args else '# '}args:  # visitors can read these. Each needs an ARG in {DOCKERFILE}"
        yield from (
            f"      {quote_text(name)}: {quote_text(self._with_address(value))}" for name, value in args.items()
        )
        yield from (f"      # {name}: VALUE{self._note_value(name)}" for name in unset)
        if runtime.site is not None and (others := [name for name in self._variables.unset if name not in unset]):
            yield f"    # Not set, because a static site keeps no secrets: {', '.join(others)}"

    def _with_address(self, value: str) -> str:
        """The server replaces no reference in the arguments of a build."""
        if not self._endpoints:
            return value
        protocol, hosts = self._endpoints[-1]["protocol"], self._endpoints[-1].get("host", "localhost")
        host = str(hosts[0] if isinstance(hosts, list) else hosts)
        return value.replace(OWN_URL, f"{protocol}://{host}").replace(OWN_HOST, host)

    def _write_process(self, name: str) -> Iterator[str]:
        process = self._runtime.processes[name]
        if process.schedule:
            yield from ("rtype: cron", f"schedule: {quote_text(process.schedule)}")
        else:
            yield "scale: {mode: fixed, replicas: 1}"
            if process.is_single:
                yield f"{RECREATE}  # two bots would answer each message twice"
            elif name != WEB and _SCHEDULER.search(f"{name} {process.command}"):
                yield f"{RECREATE}  # two schedulers would start each task twice"
        yield from (f"{key}: {to_flow_style(value)}" for key, value in process.fields.items())
        if self._runtime.own_image is None:  # an image's own init, such as s6, must have the PID 1
            yield "init_process: true"
        if self._app.guards_files and not process.schedule:
            yield "keep_files: true  # after a crash or a reboot, the replica has the files that it had written"
            paths = to_flow_style([*self._runtime.disposable])
            yield f"disposable: {paths}  # paths outside of volumes whose files a ship may delete"

    def _write_release(self) -> Iterator[str]:
        if (release := self._runtime.processes.get(RELEASE)) is None:
            return
        command = to_flow_style(self._split(release.command))
        if self._migrates_in_init:
            yield "init:  # in place of `release`, which has no volumes"
            yield f"  steps: [{{id: migrate, uses: init.run, with: {{command: {command}}}}}]"
        elif self._release_job:
            yield f"depends: [{to_flow_style({'service': self._release_job, 'condition': 'completed'})}]"
        else:
            yield f"release: {command}  # before each new version starts"

    def _split(self, command: str) -> list[str]:
        words = split_command(command)
        if self._runtime.own_image is None or words[:2] != ["bash", "-c"]:
            return words
        is_simple = not re.search(r"[;&|\n]|^\w+=|^exec ", command)  # then the program itself gets the stop signal
        return ["sh", "-c", f"exec {command}" if is_simple else command]  # the image may lack bash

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
        short = path.removeprefix(f"{self._planned.project.home}/")
        name = service_name(path if f"/{short}" in self._storage.volumes else short)
        return {"name": service_name(self._prefix + name), "target": path}
