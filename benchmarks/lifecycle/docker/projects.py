"""What all platforms run, and the same project as each platform's file. Pure."""

from typing import Any

import msgspec

NAME = "bench"
PORT = 8080
REPLICAS = 2
HEALTH_INTERVAL_S = 10  # zlayer's default
NETWORK = "proxy"  # Docker's network that Traefik and the project share
APP_IMAGE, DATABASE_IMAGE = "bench/app:v1", "bench/postgres:v1"
Document = dict[str, Any]


class Project(msgspec.Struct, frozen=True):
    """Services of the app, each with REPLICAS replicas and a path, and perhaps PostgreSQL as `db`."""

    services: int
    has_database: bool = False
    version: int = 1  # the app's variable VERSION
    is_compose_file: bool = False  # whether zlayer gets Compose's file, not a deployment file

    @property
    def names(self) -> list[str]:
        """The names of the app's services, which are also their paths."""
        return [f"web-{number:02}" for number in range(self.services)]


def zlayer_file(project: Project, images: dict[str, str]) -> Document:
    """Return the deployment file. `images` maps Docker's names to zlayer's."""
    interval = f"{HEALTH_INTERVAL_S}s"
    services: Document = {
        name: {
            "image": {"name": images[APP_IMAGE]},
            "env": {"VERSION": str(project.version)},
            "scale": {"mode": "fixed", "replicas": REPLICAS},
            "endpoints": [{"name": "http", "protocol": "http", "port": PORT, "expose": "public", "path": f"/{name}"}],
            "health": {"interval": interval, "check": {"type": "http", "url": f"http://{name}:{PORT}/"}},
            "update": {"max_parallel": REPLICAS, "min_healthy_time": "0s"},  # Swarm's `parallelism` and `delay`
        }
        for name in project.names
    }
    if project.has_database:
        services["db"] = {
            "image": {"name": images[DATABASE_IMAGE]},
            "endpoints": [{"name": "sql", "protocol": "tcp", "port": 5432}],
            "health": {"interval": interval, "check": {"type": "command", "command": ["pg_isready"]}},
        }
    return {"version": "v1", "deployment": NAME, "services": services}


def compose_file(project: Project) -> Document:
    """Return the file for Compose, which names its images."""
    return {"name": NAME} | docker_file(project, {name: name for name in (APP_IMAGE, DATABASE_IMAGE)}, is_swarm=False)


def docker_file(project: Project, images: dict[str, str], *, is_swarm: bool) -> Document:
    """Return the services and networks for Compose or Swarm. `images` maps names to what the file has for them."""
    services: Document = {}
    for name in project.names:
        labels = {
            "traefik.enable": "true",
            f"traefik.http.routers.{name}.rule": f"PathPrefix(`/{name}`)",
            f"traefik.http.routers.{name}.middlewares": f"{name}-retry",
            f"traefik.http.middlewares.{name}-retry.retry.attempts": "4",
            f"traefik.http.services.{name}.loadbalancer.server.port": str(PORT),
        }
        check = ["wget", "-q", "-O", "/dev/null", f"http://127.0.0.1:{PORT}/"]
        service = services[name] = _docker_service(images[APP_IMAGE], check, REPLICAS, is_swarm=is_swarm)
        service["environment"] = {"VERSION": str(project.version)}
        (service["deploy"] if is_swarm else service)["labels"] = labels
    if project.has_database:
        services["db"] = _docker_service(images[DATABASE_IMAGE], ["pg_isready"], 1, is_swarm=is_swarm)
    return {"services": services, "networks": {NETWORK: {"external": True}}}


def _docker_service(image: str, check: list[str], replicas: int, *, is_swarm: bool) -> Document:
    # Without `start_interval`, Docker's first check comes after a whole interval
    times = {"interval": f"{HEALTH_INTERVAL_S}s", "timeout": "5s", "start_period": "60s", "start_interval": "100ms"}
    service: Document = {"image": image, "networks": [NETWORK], "healthcheck": {"test": ["CMD", *check], **times}}
    if not is_swarm:
        return service | {"restart": "unless-stopped", "pull_policy": "never", "deploy": {"replicas": replicas}}
    deploy = {
        "replicas": replicas,
        "endpoint_mode": "dnsrr",  # Traefik balances, and virtual addresses need a kernel with IPVS
        "update_config": {"order": "start-first", "parallelism": replicas, "failure_action": "rollback"},
        "restart_policy": {"delay": "100ms"},  # as Docker without Swarm; the default is 5 s
    }
    return service | {"deploy": deploy}


def traefik_arguments(*, is_swarm: bool) -> list[str]:
    """Return Traefik's options. It follows changes faster than by default, and writes no access log."""
    provider = "--providers.swarm" if is_swarm else "--providers.docker"
    return [
        f"--entrypoints.web.address=:{PORT}",
        "--global.checknewversion=false",
        "--providers.providersthrottleduration=100ms",  # default: 2 s
        "--serverstransport.forwardingtimeouts.dialtimeout=250ms",  # a removed container's address does not answer
        f"{provider}.exposedbydefault=false",
        f"{provider}.network={NETWORK}",
        *([f"{provider}.refreshseconds=1s"] if is_swarm else []),  # default: 15 s
    ]
