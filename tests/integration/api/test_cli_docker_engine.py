"""The client of Docker's API, with a server that answers for Swarm, which podman does not have."""

import json
import socketserver
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import Any

import pytest

from zlayer.cli.docker.engine import Engine
from zlayer.errors import ConfigError, HostError, NotFoundError, UnreachableError

CONTAINER = {
    "Id": "c1",
    "Name": "/blog.1.x",
    "Image": "sha256:web",
    "Config": {"Image": "web:v1@sha256:00", "Labels": {"com.docker.swarm.service.id": "s1"}, "Env": None},
    "HostConfig": {"PortBindings": None},
}


class Swarm:
    """One service with one container. A container is removed when its service has no replicas."""

    def __init__(self) -> None:
        self.replicas, self.version = 2, 7
        self.updates: list[int] = []

    def answer(self, method: str, path: str, body: Any) -> tuple[int, Any]:
        match method, path.partition("?")[0].split("/")[1:]:
            case "GET", ["containers", "json"]:
                return 200, [{"Id": "c1"}] if self.replicas else []
            case "GET", ["containers", "c1", "json"] if self.replicas:
                return 200, {**CONTAINER, "State": {"Running": True}}
            case "GET", ["networks"]:
                return 200, []
            case "GET", ["info"]:
                return 200, {"CgroupVersion": "2", "SecurityOptions": None}
            case "GET", ["volumes"]:
                return 200, {"Volumes": None}
            case "GET", ["services", "s1"]:
                return 200, {"ID": "s1", "Version": {"Index": self.version}, "Spec": self.spec()}
            case "POST", ["services", "s1", "update"]:
                if not path.endswith(f"?version={self.version}") or body["Labels"] is not None:
                    return 500, {"message": "update out of sequence"}
                self.replicas = body["Mode"]["Replicated"]["Replicas"]
                self.updates.append(self.replicas)
                self.version += 1
                return 200, {"Warnings": None}
        return 404, {"message": f"no such object: {path}"}

    def spec(self) -> dict[str, Any]:
        return {
            "Name": "blog",
            "Labels": None,
            "Mode": {"Replicated": {"Replicas": self.replicas}},
            "TaskTemplate": {"ContainerSpec": {"Image": "web:v1", "Secrets": [{"SecretName": "key"}]}},
            "EndpointSpec": {"Ports": [{"Protocol": "tcp", "TargetPort": 3000, "PublishedPort": 8080}]},
        }


@pytest.fixture
def swarm(tmp_path: Path) -> Iterator[tuple[Swarm, Engine]]:
    made = Swarm()

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            size = int(self.headers.get("Content-Length", 0))
            status, found = made.answer(self.command, self.path, json.loads(self.rfile.read(size) or b"null"))
            raw = json.dumps(found).encode()
            self.send_response(status)
            self.send_header("Content-Length", str(len(raw)))
            self.end_headers()
            self.wfile.write(raw)

        do_POST = do_GET  # noqa: N815 - the name that http.server calls

        def address_string(self) -> str:
            return "unix"

        def log_message(self, *_: object) -> None:
            """Print nothing."""

    path = tmp_path / "docker.sock"
    with socketserver.ThreadingUnixStreamServer(str(path), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield made, Engine(f"unix://{path}")
        server.shutdown()


def test_services_of_swarm_stop_and_start_by_their_number_of_replicas(swarm: tuple[Swarm, Engine]) -> None:
    server, engine = swarm
    (container,) = engine.read().containers
    assert container.host_config.port_bindings["3000/tcp"][0].host_port == "8080"
    assert container.notes == ["Swarm's secrets are left out"]
    target = engine.start_target(container)
    engine.stop(container)
    assert server.replicas == 0
    engine.start(target)
    engine.start(target)
    assert server.updates == [0, 2]


def test_errors_of_docker_say_what_to_do(swarm: tuple[Swarm, Engine], tmp_path: Path) -> None:
    server, engine = swarm
    with pytest.raises(NotFoundError, match="no such object"):
        engine.inspect("c9")
    server.replicas = 1
    with pytest.raises(HostError, match="Docker refuses the request"):
        engine._post("/services/s1/update?version=1", 5, {"Labels": None})
    with pytest.raises(UnreachableError, match="name its socket: --host"):
        Engine(f"unix://{tmp_path}/none.sock").read()
    for address in ("tcp://127.0.0.1:2375", "ssh://root@host", "unix://relative", ""):
        with pytest.raises(ConfigError, match="is not the socket of a Docker host"):
            Engine(address)
