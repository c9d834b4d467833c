"""Docker's Engine API on a unix socket. Podman's service answers it, too."""

import http.client
import socket
import time
from collections.abc import Collection, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from typing import Any, TypeVar, get_origin
from urllib.parse import quote, urlencode

import msgspec

from zlayer.cli.docker.inspected import (
    Change,
    Container,
    Host,
    Image,
    Info,
    Listed,
    NetworkDetails,
    PortBinding,
    Volume,
    Volumes,
    read_container,
)
from zlayer.cli.docker.mounts_core import locate_mounts
from zlayer.errors import (
    ConfigError,
    ConflictError,
    HostError,
    NotFoundError,
    PermissionLackingError,
    TimedOutError,
    UnreachableError,
    ZlayerError,
)

T = TypeVar("T")

SOCKET = "unix:///var/run/docker.sock"
TIMEOUT_S = 60.0
GRACE_S = 10.0  # Docker's default
SWARM_SERVICE = "com.docker.swarm.service.id"
STOP_MARGIN_S = 30.0  # how much longer than its grace period a stop may take
RETRY_S = 0.5
CHUNK_BYTES = 1 << 18


class Engine:
    """The Docker Engine behind one socket."""

    def __init__(self, host: str) -> None:
        """`host`: as DOCKER_HOST has it. Raises ConfigError."""
        scheme, _, path = host.partition("://")
        if scheme != "unix" or not path.startswith("/"):
            raise ConfigError(
                f"{host!r} is not the socket of a Docker host",
                why="volumes are copied from the folders of the machine that runs Docker",
                fix=f"run the command there, with --host {SOCKET}; `zlayer ctx` selects the node for the projects",
            )
        self.host, self.path = host, path

    def read(self) -> Host:
        """Return all containers with their images and volumes. Raises ZlayerError."""
        listed = self._get("/containers/json", list[Listed], all=1)
        volumes = self._list_volumes()
        containers = locate_mounts(self._inspect_all(listed[::-1]), volumes)  # Docker lists the newest container first
        containers = tuple(self._add_service(one) if SWARM_SERVICE in one.labels else one for one in containers)
        images: dict[str, Image] = {}
        for image in dict.fromkeys(container.image for container in containers):
            with suppress(NotFoundError):  # removed by force while the container uses it
                images[image] = self.inspect_image(image)
        networks = {network.name: network for network in self._get("/networks", list[NetworkDetails])}
        return Host(containers, images, volumes, networks, self._get("/info", Info))

    def list_running(self, *, besides: Collection[str]) -> tuple[Container, ...]:
        """Return the containers that run now, except those with these IDs. Raises ZlayerError."""
        listed = [one for one in self._get("/containers/json", list[Listed]) if one.id not in besides]
        running = [container for container in self._inspect_all(listed) if container.state.running]
        return locate_mounts(running, self._list_volumes()) if running else ()

    def _inspect_all(self, listed: Sequence[Listed]) -> list[Container]:
        containers = []
        for entry in listed:
            with suppress(NotFoundError):  # removed since it was listed
                containers.append(self.inspect(entry.id))
        return containers

    def _list_volumes(self) -> dict[str, Volume]:
        return {volume.name: volume for volume in self._get("/volumes", Volumes).volumes}

    def inspect(self, container: str) -> Container:
        """Return one container."""
        path = f"/containers/{quote(container, safe='')}/json"
        with self._decoding(path):
            return read_container(self._get(path, dict[str, Any]))

    def inspect_image(self, image: str) -> Image:
        """Return one image. Raises NotFoundError."""
        return self._get(f"/images/{quote(image, safe='')}/json", Image)

    def list_changes(self, container: str) -> list[str]:
        """Return the paths that a container has added or changed outside of its volumes."""
        changes = self._get(f"/containers/{container}/changes", list[Change])
        return [change.path for change in changes if change.kind != Change.DELETED]

    def start(self, target: str) -> None:
        """Start what `start_target` returned. Nothing changes if it runs already."""
        kind, _, rest = target.partition(":")
        if kind == "service":
            service, _, replicas = rest.partition(":")
            self._scale(service, int(replicas))
        else:
            self._post(f"/containers/{target}/start", TIMEOUT_S)

    def start_target(self, container: Container) -> str:
        """Return what `start` needs: the container, or its Swarm service with the number of replicas."""
        service = container.labels.get(SWARM_SERVICE)
        return container.id if service is None else f"service:{service}:{_replicas(self._get_service(service))}"

    def start_all(self, targets: Sequence[str], *, within_s: float) -> None:
        """Start everything in this order. Repeats it while ports are still in use. Raises ZlayerError."""
        deadline = time.monotonic() + within_s
        for target in targets:
            while True:
                try:
                    self.start(target)
                    break
                except ZlayerError:
                    if time.monotonic() > deadline:
                        raise
                time.sleep(RETRY_S)

    def keep_running(self, targets: Sequence[str], *, for_s: float) -> None:
        """Start everything again and again, since a stop that another process requested may still be in progress."""
        deadline = time.monotonic() + for_s
        while time.monotonic() < deadline:
            for target in targets:
                with suppress(ZlayerError):
                    self.start(target)
            time.sleep(RETRY_S)

    def stop(self, container: Container) -> None:
        """Stop a container, after its own grace period by force. Raises ZlayerError."""
        within_s = (container.config.stop_timeout or GRACE_S) + STOP_MARGIN_S
        if (service := container.labels.get(SWARM_SERVICE)) is None:
            self._post(f"/containers/{container.id}/stop", within_s)
            return
        self._scale(service, 0)  # Swarm would replace a stopped container
        deadline = time.monotonic() + within_s
        with suppress(NotFoundError):  # Swarm removed the container
            while self.inspect(container.id).state.running:
                if time.monotonic() > deadline:
                    raise TimedOutError(f"Swarm does not stop {container.short_name}", where=self.path)
                time.sleep(RETRY_S)

    def _scale(self, service: str, replicas: int) -> None:
        """Set the number of a Swarm service's containers. Raises ZlayerError."""
        found = self._get_service(service)
        if _replicas(found) != replicas:
            found["Spec"]["Mode"]["Replicated"]["Replicas"] = replicas
            self._post(f"/services/{service}/update?version={found['Version']['Index']}", TIMEOUT_S, found["Spec"])

    def _get_service(self, service: str) -> dict[str, Any]:
        """Return a Swarm service unchanged, because an update sends all of it back."""
        with self._answer("GET", f"/services/{service}", TIMEOUT_S) as response:
            found: dict[str, Any] = msgspec.json.decode(response.read())
        return found

    def _add_service(self, container: Container) -> Container:
        """Add the published ports of a container's Swarm service, and what the import cannot read."""
        spec = self._get_service(container.labels[SWARM_SERVICE])["Spec"]
        bindings = {
            f"{port['TargetPort']}/{port.get('Protocol', 'tcp')}": [PortBinding(host_port=str(port["PublishedPort"]))]
            for port in (spec.get("EndpointSpec") or {}).get("Ports") or ()
            if port.get("PublishedPort")
        }
        host_config = msgspec.structs.replace(container.host_config, port_bindings=bindings)
        files = spec["TaskTemplate"]["ContainerSpec"]
        notes = [f"Swarm's {kind.lower()} are left out" for kind in ("Secrets", "Configs") if files.get(kind)]
        return msgspec.structs.replace(container, host_config=host_config, notes=notes)

    def forget_restarts(self, container: str) -> None:
        """Keep Docker from starting a container after a reboot. Raises ZlayerError."""
        body = {"RestartPolicy": {"Name": "no"}}
        self._post(f"/containers/{container}/update", TIMEOUT_S, body)

    @contextmanager
    def save(self, image: str) -> Iterator[Iterator[bytes]]:
        """Yield the archive that `docker save` writes, in pieces."""
        with self._answer("GET", f"/images/{quote(image, safe='')}/get", None) as response:
            yield iter(lambda: response.read(CHUNK_BYTES), b"")

    def _get(self, path: str, type_: type[T], **query: object) -> T:
        with self._answer("GET", f"{path}?{urlencode(query)}" if query else path, TIMEOUT_S) as response:
            raw = response.read()
        with self._decoding(path):
            is_list = get_origin(type_) is list
            return msgspec.convert(_without_nulls(msgspec.json.decode(raw)) or ([] if is_list else {}), type_)

    @contextmanager
    def _decoding(self, path: str) -> Iterator[None]:
        try:
            yield
        except msgspec.DecodeError as exc:
            raise UnreachableError(
                "Docker's answer cannot be read", where=f"{self.path}: {path}", why=str(exc)
            ) from exc

    def _post(self, path: str, timeout_s: float, body: object = None) -> None:
        with self._answer("POST", path, timeout_s, body) as response:
            response.read()

    @contextmanager
    def _answer(
        self, method: str, path: str, timeout_s: float | None, body: object = None
    ) -> Iterator[http.client.HTTPResponse]:
        """Yield the response to a request. Raises ZlayerError, also for errors while the caller reads it."""
        connection = _Connection(self.path, timeout_s)
        try:
            with closing(connection):
                headers = {"Content-Type": "application/json"} if body is not None else {}
                connection.request(method, path, None if body is None else msgspec.json.encode(body), headers)
                response = connection.getresponse()
                if response.status >= http.HTTPStatus.BAD_REQUEST:
                    raise _error(response, self.path)
                yield response
        except PermissionError as exc:
            fix = "type the same as root: sudo …"
            raise PermissionLackingError("you may not open Docker's socket", where=self.path, fix=fix) from exc
        except (OSError, http.client.HTTPException) as exc:
            raise UnreachableError(
                "Docker does not answer",
                where=self.path,
                why=getattr(exc, "strerror", None) or str(exc) or type(exc).__name__,
                fix="run the command on the Docker host, or name its socket: --host unix:///PATH",
            ) from exc


class _Connection(http.client.HTTPConnection):
    def __init__(self, path: str, timeout_s: float | None) -> None:
        super().__init__("docker", timeout=timeout_s)
        self._path = path

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self.sock.settimeout(self.timeout)
        self.sock.connect(self._path)


def _replicas(service: dict[str, Any]) -> int:
    """Return the number of a Swarm service's containers. Raises ConflictError for one that runs on every node."""
    replicated = service["Spec"]["Mode"].get("Replicated")
    if replicated is None:
        name = service["Spec"].get("Name", "")
        raise ConflictError(
            f"Swarm runs {name} on every node, so it cannot be stopped", fix=f"docker service rm {name}"
        )
    count: int = replicated.get("Replicas", 1)
    return count


def _without_nulls(value: Any) -> Any:
    """Return JSON without `null`, which Docker writes for most empty lists and maps."""
    if isinstance(value, dict):
        return {key: _without_nulls(one) for key, one in value.items() if one is not None}
    return [_without_nulls(one) for one in value] if isinstance(value, list) else value


def _error(response: http.client.HTTPResponse, where: str) -> ZlayerError:
    raw = response.read(1 << 16)
    try:
        found: Any = msgspec.json.decode(raw)
        message = str(found["message"])
    except (msgspec.DecodeError, KeyError, TypeError):
        message = raw.decode(errors="replace").strip() or str(response.status)
    if response.status == http.HTTPStatus.NOT_FOUND:
        return NotFoundError(f"Docker has no such object: {message}", where=where)
    return HostError(f"Docker refuses the request: {message}", where=where)
