"""Chooses the health check of a service with `like_docker`. Pure.

The check comes from the file, else from the image, else from the port of a host. A port that the file only publishes
decides nothing, since it may be optional.
"""

import msgspec

from zlayer.model.deployment import CommandCheck, Health, Service, TcpCheck
from zlayer.model.image import ImageCheck

LISTEN_WAIT_S = 60.0  # a server without a check counts as starting for this long, unless it listens earlier
_DOCKER_DEFAULTS = {"interval_s": 30.0, "timeout_s": 30.0, "start_grace_s": 0.0, "retries": 3}
_LOOPBACK6 = f"{0x01000000:032X}"
_LISTENING = "0A"  # TCP_LISTEN in /proc/net/tcp


def choose_health(service: Service, image: ImageCheck | None) -> Health:
    """Return the service's `health` with the check that applies."""
    health = service.health
    if not service.like_docker or health.check is not None:
        return health
    if image is not None and health.image_check:
        unwritten = (name for name in _DOCKER_DEFAULTS if getattr(health, name) == getattr(Health(), name))
        times = {name: getattr(image, name) or _DOCKER_DEFAULTS[name] for name in unwritten}
        return msgspec.structs.replace(health, check=CommandCheck(argv=image.argv), **times)
    port = next((endpoint.port for endpoint in service.endpoints if endpoint.is_public and endpoint.is_http), None)
    return health if port is None else msgspec.structs.replace(health, check=TcpCheck(port=port))


def is_expected_to_listen(service: Service) -> bool:
    """Return whether a service without a check probably is a server."""
    return service.like_docker and any(endpoint.protocol != "udp" for endpoint in service.endpoints)


def listen_wait_s(service: Service) -> float:
    """Return how long a server without a check counts as starting while it listens on no port."""
    return min(LISTEN_WAIT_S, service.update.start_wait_s)


def list_listeners(table: str) -> set[int]:
    """Return the ports in lines of /proc/net/tcp or tcp6 that listen for other containers. Databases listen on the
    loopback address while they create their files."""
    rows = (line.split() for line in table.splitlines()[1:])
    places = (row[1].partition(":") for row in rows if row[3:4] == [_LISTENING])
    return {int(port, 16) for address, _, port in places if not address.endswith("7F") and address != _LOOPBACK6}
