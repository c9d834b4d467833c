"""Writes a deployment as a compose file, for people who leave zlayer. Remarks name what compose cannot do. Pure."""

import posixpath
import re
from collections.abc import Iterable, Mapping

import msgspec

from zlayer.convert.service_draft import deployment_name
from zlayer.model.deployment import (
    CommandCheck,
    Deployment,
    Endpoint,
    ExtraHost,
    FileSpec,
    FixedScale,
    Network,
    Resources,
    Service,
    Stop,
    Volume,
    env_source,
)
from zlayer.model.edge.static import SITE_PATH
from zlayer.model.jobs import has_runs, runs_on_deploy
from zlayer.model.text_references import fill_in
from zlayer.spec import write_plain
from zlayer.spec.reference import BUILT_REGISTRY

_CONDITIONS = {"completed": "service_completed_successfully"}
_HTTP_PORT = 80
_WITHOUT_EQUIVALENT = {  # field → what is lost
    "init": "steps before the start",
    "update": "rolling updates",
    "placement": "the choice of machines",
    "backup": "backups",
    "static": "the server for its static files",
}


class Exported(msgspec.Struct, frozen=True):
    """A compose file. `variables`: those that its `.env` must have."""

    text: str
    variables: tuple[str, ...]
    remarks: tuple[str, ...]


def to_compose(deployment: Deployment, folder: str = ".") -> Exported:
    """Return the deployment as a compose file. `folder`: the path from that file's folder to the deployment file's."""
    export = _Export(deployment, folder)
    services = {name: export.service(service) for name, service in deployment.services.items()}
    for service in deployment.services.values():  # compose publishes ports at the service that has the network
        ports = services[service.name].pop("ports", []) if service.network.share else []
        if service.network.share and isinstance(ports, list) and ports:
            owner = services[service.network.share]
            own = owner.get("ports")
            owner["ports"] = [*(own if isinstance(own, list) else []), *ports]
    whole: dict[str, object] = {
        "name": re.sub(r"[^a-z0-9_-]", "-", deployment_name(deployment.name)),
        "services": services,
    }
    if export.volumes:
        whole["volumes"] = {name: {} for name in export.volumes}
    whole |= {kind: files for kind, files in export.files.items() if files}
    if any(volume.name or volume.source for one in deployment.services.values() for volume in one.volumes):
        command = f"zlayer volume backup {deployment.name}/NAME"
        export.remarks.append(f"the data stays on the node: `{command}` writes a volume as an archive for tar")
    if deployment.generated:
        command = f"zlayer exec {deployment.name}/SERVICE -- env"
        export.remarks.append(
            f"the data needs its generated passwords: `{command}` shows them in a service that uses them"
        )
    return Exported(write_plain(whole, is_short=True), tuple(export.variables), tuple(export.remarks))


class _Export:
    def __init__(self, deployment: Deployment, folder: str) -> None:
        self._folder = folder
        self._deployment = deployment
        self.variables: dict[str, None] = {}
        self.volumes: dict[str, None] = {}
        self.files: dict[str, dict[str, object]] = {"configs": {}, "secrets": {}}
        self.remarks: list[str] = []
        self._published: set[int] = set()
        self._depended_on = {one.service for service in deployment.services.values() for one in service.depends}

    def service(self, service: Service) -> dict[str, object]:
        fields: dict[str, object] = self._image(service)
        fields["restart"] = service.restart.replace("always", "unless-stopped") if service.rtype == "service" else "no"
        if fields["restart"] == "on-failure" and service.errors.on_panic.max_restarts:
            fields["restart"] = f"on-failure:{service.errors.on_panic.max_restarts}"
        if has_runs(service) and not runs_on_deploy(service) and service.name not in self._depended_on:
            fields["profiles"] = ["jobs"]  # `docker compose up` leaves it out
        if service.schedule is not None:
            self._note(service, f"its schedule {service.schedule!r}: let cron run `docker compose run {service.name}`")
        fields |= self._process(service)
        if isinstance(service.scale, FixedScale) and service.scale.replicas != 1:
            fields["scale"] = service.scale.replicas
        fields |= _limits(service)
        ports = [
            port for endpoint in service.endpoints if endpoint.is_public for port in self._ports(service, endpoint)
        ]
        fields |= {"ports": ports} if ports else {}
        volumes = [self._volume(service, volume) for volume in service.volumes if not volume.tmpfs]
        if service.static is not None and service.static.folder is not None:
            volumes.append(f"{self._path(service.static.folder)}:{SITE_PATH}:ro")
        fields |= {"volumes": volumes} if volumes else {}
        tmpfs = [_tmpfs(volume) for volume in service.volumes if volume.tmpfs]
        fields |= {"tmpfs": tmpfs} if tmpfs else {}
        fields |= self._health(service)
        depends = {one.service: {"condition": self._condition(one.service, one.condition)} for one in service.depends}
        fields |= {"depends_on": depends} if depends else {}
        for kind in ("configs", "secrets"):
            mounted = [self._file(service, file) for file in service.files if bool(file.secret) == (kind == "secrets")]
            fields |= {kind: mounted} if mounted else {}
        if aliases := self._aliases(service.name):
            if _network_mode(service.network) is None:
                fields["networks"] = {"default": {"aliases": aliases}}
            else:
                self._note(service, f"its other names {' '.join(aliases)}")
        if service.network.closed_to or not service.network.internet:
            self._note(service, "`network.closed_to` and `internet`: write separate and `internal` networks")
        usual = Service(name=service.name, image=service.image)
        for name, what in _WITHOUT_EQUIVALENT.items():
            if getattr(service, name) != getattr(usual, name):
                self._note(service, what)
        return fields

    def _note(self, service: Service, what: str) -> None:
        self.remarks.append(f"{service.name}: not converted: {what}")

    def _image(self, service: Service) -> dict[str, object]:
        image, build = service.image, service.image.build
        if service.static is not None and service.static.folder is not None:
            port = str(service.endpoints[0].port)
            return {"image": "busybox", "command": ["httpd", "-f", "-p", port, "-h", SITE_PATH], "init": True}
        if build is None:
            if image.name.startswith(f"{BUILT_REGISTRY}/"):
                self._note(
                    service, "its image, which only the node has: export in the project's folder, or write `build`"
                )
            return {"image": image.name}
        for name, source in build.secrets.items():
            kind, text = env_source(source)
            origin = {"file": self._path(text)} if kind == "text" else {"environment": self._variable(text)[2:-1]}
            self.files["secrets"][f"{service.name}-build-{name}"] = origin
        fields = {
            "context": self._path(build.context),
            "dockerfile": build.file and _escape(build.file),
            "target": build.target,
            "args": {name: self._value(service, "", value) for name, value in build.args.items()},
            "secrets": [{"source": f"{service.name}-build-{name}", "target": name} for name in build.secrets],
        }
        named = {"image": image.name} if image.name else {}
        return {**named, "build": {name: value for name, value in fields.items() if value}}

    def _path(self, path: str) -> str:
        """Return a path of the deployment file as the compose file needs it."""
        joined = path if path.startswith("~") else posixpath.normpath(posixpath.join(self._folder, path))
        return _escape(joined if joined.partition("/")[0] in ("", ".", "..", "~") else f"./{joined}")

    # -- the process ---------------------------------------------------------------------------------------------------

    def _process(self, service: Service) -> dict[str, object]:
        command = service.command
        fields = {
            "entrypoint": None if command.entrypoint is None else [_escape(word) for word in command.entrypoint],
            "command": None if command.args is None else [_escape(word) for word in command.args],
            "working_dir": command.workdir,
            "user": service.user,
            "group_add": [*service.groups] or None,
            "tty": service.stdin == "tty" or None,
            "stdin_open": service.stdin != "closed" or None,
            "security_opt": ["no-new-privileges"] if service.no_new_privileges else None,
            "hostname": service.hostname,
            "environment": {name: self._value(service, name, value) for name, value in service.env.items()} or None,
            "cap_add": [name.removeprefix("CAP_") for name in service.capabilities.add] or None,
            "cap_drop": [name.removeprefix("CAP_") for name in service.capabilities.drop] or None,
            "devices": [
                f"{device.path}:{device.path}" if device.path.startswith("/") else device.path
                for device in service.devices
            ]
            or None,
            "network_mode": _network_mode(service.network),
            "sysctls": service.sysctls or None,
            "extra_hosts": [f"{host.name}:{host.ip}" for host in service.extra_hosts if _is_address(host)] or None,
            "ulimits": {name: {"soft": one.soft, "hard": one.hard} for name, one in service.ulimits.items()} or None,
            "shm_size": service.shm_size_bytes,
            "cpu_shares": service.resources.cpu_weight and max(service.resources.cpu_weight * 1024 // 100, 2),
            "privileged": service.privileged or None,
            "init": service.init_process or None,
            "read_only": service.read_only or None,
            "stop_signal": service.stop.signal,
            "stop_grace_period": None if service.stop == Stop() else f"{service.stop.grace_s:g}s",
        }
        return {name: value for name, value in fields.items() if value is not None}

    def _value(self, service: Service, name: str, value: str) -> str:
        source, text = env_source(value)
        return self._text(service, f"env.{name}", text) if source == "text" else self._variable(text)

    def _text(self, service: Service, place: str, text: str) -> str:
        """Return a text with references to the `.env` in place of those to secrets and variables of the node."""
        if place not in service.filled:
            return _escape(text)
        # The references are put in after all other text was escaped.
        marked = fill_in(text, lambda _, reference: f"\0{self._variable(reference)}\0", is_value=False)
        parts = marked.split("\0")
        return "".join(part if index % 2 else _escape(part) for index, part in enumerate(parts))

    def _variable(self, name: str) -> str:
        """Return the reference to a variable of the `.env`, named like the secret or the node's variable."""
        variable = re.sub(r"[^A-Z0-9]+", "_", name.upper()).strip("_")
        self.variables[variable] = None
        return f"${{{variable}}}"

    # -- what others see -----------------------------------------------------------------------------------------------

    def _ports(self, service: Service, endpoint: Endpoint) -> Iterable[str]:
        published = endpoint.listen or (_HTTP_PORT if _HTTP_PORT not in self._published else endpoint.port)
        if published in self._published:
            self._note(service, f"port {published} of {endpoint.name}: another service has it")
            return
        self._published.add(published)
        if endpoint.hosts or endpoint.protocol == "https":
            hosts = " ".join(endpoint.hosts) or "all hosts"
            self._note(
                service, f"{endpoint.protocol} for {hosts}: a proxy such as Caddy has to lead to port {published}"
            )
        address = f"{endpoint.listen_address}:" if endpoint.listen_address else ""
        yield f"{address}{published}:{endpoint.port}" + ("/udp" if endpoint.protocol == "udp" else "")

    def _volume(self, service: Service, volume: Volume) -> object:
        if volume.name is not None and volume.source is None:
            self.volumes[volume.name] = None
        if volume.per_replica:
            self._note(service, f"a volume for each replica at {volume.target}: all share one")
        if volume.subpath and volume.source is None:
            mount = {"type": "volume", "source": volume.name, "target": volume.target, "read_only": volume.read_only}
            return mount | {"volume": {"subpath": volume.subpath}}
        source = self._path(volume.source) if volume.source else volume.name or volume.host
        return f"{source}:{volume.target}" + (":ro" if volume.read_only else "")

    def _file(self, service: Service, file: FileSpec) -> dict[str, object]:
        """Declare the file, and return how the service mounts it."""
        name = re.sub(r"[^A-Za-z0-9_.-]+", "-", file.secret or f"{service.name}{file.target}")
        if file.secret:
            self.files["secrets"][name] = {"environment": self._variable(file.secret)[2:-1]}
        else:
            self.files["configs"][name] = {"content": self._text(service, f"files {file.target}", file.content or "")}
        return {"source": name, "target": file.target, "mode": f"{file.mode:04o}"}

    def _aliases(self, name: str) -> list[str]:
        """Return the names that the service has by its aliases, and by `extra_hosts` of the others."""
        hosts = [host for service in self._deployment.services.values() for host in service.extra_hosts]
        named = {host.name for host in hosts if host.ip == name and not host.deployment}
        return sorted({*named, *self._deployment.services[name].network.aliases} - {name})

    def _health(self, service: Service) -> dict[str, object]:
        check = service.health.check
        if check is None:
            return {} if service.health.image_check else {"healthcheck": {"disable": True}}
        if not isinstance(check, CommandCheck):
            self._note(service, "the health check: compose runs commands in the container only")
            return {}
        times = {"interval": service.health.interval_s, "timeout": service.health.timeout_s}
        # Until a replica is healthy for the first time, zlayer waits for the deadline of the update
        times["start_period"] = service.health.start_grace_s or service.update.healthy_deadline_s
        test = {"test": ["CMD", *(_escape(word) for word in check.argv)], "retries": service.health.retries}
        return {"healthcheck": test | {name: f"{seconds:g}s" for name, seconds in times.items()}}

    def _condition(self, name: str, condition: str) -> str:
        other = self._deployment.services[name]
        is_checked = condition in ("healthy", "ready") and isinstance(other.health.check, CommandCheck)
        return _CONDITIONS.get(condition, "service_healthy" if is_checked else "service_started")


def _tmpfs(volume: Volume) -> str:
    ids = zip(("uid", "gid"), volume.owner.split(":") if volume.owner else (), strict=False)
    options = [f"{key}={number}" for key, number in ids] + ([] if volume.mode is None else [f"mode={volume.mode:o}"])
    return f"{volume.target}:{','.join(options)}".removesuffix(":")


def _network_mode(network: Network) -> str | None:
    return "host" if network.host else f"service:{network.share}" if network.share else None


def _is_address(host: ExtraHost) -> bool:
    return "." in host.ip or ":" in host.ip


def _limits(service: Service) -> Mapping[str, object]:
    resources, reserve = service.resources, service.resources.reserve
    pids = None if resources.pids == Resources().pids else resources.pids
    gpus = [{"driver": "nvidia", "count": resources.gpus, "capabilities": ["gpu"]}] if resources.gpus else []
    parts = {
        "limits": _amounts(resources.cpu_millicores, resources.memory_bytes, pids),
        "reservations": {
            **_amounts(reserve.cpu_millicores, reserve.memory_bytes, None),
            **({"devices": gpus} if gpus else {}),
        },
    }
    found = {name: amounts for name, amounts in parts.items() if amounts}
    return {"deploy": {"resources": found}} if found else {}


def _amounts(cpu_millicores: int | None, memory_bytes: int | None, pids: int | None) -> Mapping[str, object]:
    cpus = None if cpu_millicores is None else f"{cpu_millicores / 1000:g}"
    memory = None if memory_bytes is None else str(memory_bytes)
    fields = {"cpus": cpus, "memory": memory, "pids": pids}
    return {name: value for name, value in fields.items() if value is not None}


def _escape(text: str) -> str:
    """Compose replaces `$NAME` in every text."""
    return text.replace("$", "$$")
