"""Lets probe.c be every program of a compose project, so that its topology runs without its images and scripts."""

import io
import posixpath
import re
import subprocess
import tarfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from rig.cli.docker_engine import DockerEngine
from rig.convert.side_by_side import Service
from rig.namespaces import need

# Runs a script with busybox, whose commands are built in. `/bin/sh` is the probe
SHELL = ("/.probe/busybox", "sh", "-c", 'PATH=/.probe MAIN=$(/.probe/busybox pidof probe-main); eval "$0"')
_UNDECLARED_PORT = 20000  # plus the service's position
_USER_ID = 1234
_MACHINE_KEYS = ("privileged", "cap_add", "devices", "pid", "ipc")


def compile_probe(folder: Path) -> Path:
    """Return the program."""
    argv = [need("gcc", "gcc"), "-static", "-O1", "-o", folder / "probe", Path(__file__).with_name("probe.c")]
    subprocess.run(argv, check=True, capture_output=True, timeout=60)
    return folder / "probe"


def refuse_machine_rights(services: Mapping[str, Service], folder: Path) -> None:
    """Fail for a project that could change the machine: Docker would create its paths, and the test writes to them."""
    for name, service in services.items():
        asked = [key for key in _MACHINE_KEYS if service.get(key)] + ["host"] * (service.get("network_mode") == "host")
        sources = (mount["source"] for mount in service.get("volumes", ()) if mount["type"] == "bind")
        asked += [source for source in sources if not Path(source).is_relative_to(folder)]
        assert not asked, f"{name} asks for the machine: {asked}"


def ports_of(services: Mapping[str, Service]) -> dict[str, list[int]]:
    """Return the declared ports and one undeclared port of each service, except for tasks."""
    waits = (wait for service in services.values() for wait in service.get("depends_on", {}).items())
    tasks = {name for name, wait in waits if wait["condition"] == "service_completed_successfully"}
    ports = {}
    for number, (name, service) in enumerate(sorted(services.items())):
        if name not in tasks and service.get("restart") != "no" and service.get("deploy", {}).get("replicas") != 0:
            declared = {port["target"] for port in service.get("ports", ())}
            declared |= {int(re.split(r"\D", str(port))[0]) for port in service.get("expose", ())}
            ports[name] = [*sorted(declared)[:3], _UNDECLARED_PORT + number]
    return ports


def override_of(services: Mapping[str, Service]) -> dict[str, Any]:
    """Return an override file that tells the probe its role, and shortens health checks."""
    changes: dict[str, Any] = {}
    for name, ports in ports_of(services).items():
        changes[name] = {"environment": {"PROBE_NAME": name, "PROBE_PORTS": " ".join(map(str, ports))}}
        if "test" in services[name].get("healthcheck", {}):
            changes[name]["healthcheck"] = {"interval": "2s", "start_period": "0s"}
        if limits := services[name].get("ulimits"):  # higher ones need a capability that the tests may lack
            changes[name]["ulimits"] = dict.fromkeys(limits, 4096)
    return {"services": changes}


def calls_of(services: Mapping[str, Service]) -> str:
    """Return a script that calls every port of every service."""
    places = (f"{name}:{port}" for name, ports in ports_of(services).items() for port in ports)
    return f"for place in {' '.join(places)}; do probe --call $place & done; wait"


def write_images(docker: DockerEngine, probe: Path, services: Mapping[str, Service]) -> Path:
    """Give Docker one image under all names of the project, and return its archive."""
    users = {part for service in services.values() for part in service.get("user", "").split(":") if part}
    named = sorted(user for user in users if not user.isdigit() and user != "root")
    files = {
        ".probe/probe": probe.read_bytes(),
        ".probe/busybox": Path(need("busybox", "busybox-static")).read_bytes(),
        "etc/passwd": "".join(
            ["root:x:0:0::/root:\n", *(f"{u}:x:{_USER_ID}:{_USER_ID}::/:\n" for u in named)]
        ).encode(),
        "etc/group": "".join(["root:x:0:\n", *(f"{user}:x:{_USER_ID}:\n" for user in named)]).encode(),
    }
    root = docker.base / "probe-root.tar"
    with tarfile.open(root, "w") as archive:
        for path, content in files.items():
            entry = tarfile.TarInfo(path)
            entry.size, entry.mode = len(content), 0o755
            archive.addfile(entry, io.BytesIO(content))
        for path in sorted({"/bin/sh"}.union(*map(_programs_of, services.values()))):
            entry = tarfile.TarInfo(path[1:])
            entry.type, entry.linkname, entry.mode = tarfile.LNKTYPE, ".probe/probe", 0o755
            archive.addfile(entry)
    settings = ("--change", 'ENTRYPOINT ["/.probe/probe"]', "--change", "ENV PATH=/bin")
    image = docker.run("import", *settings, str(root))
    names = sorted({service["image"] for service in services.values()})
    for name in names:
        docker.run("tag", image, name)
    tagged = (name if ":" in posixpath.basename(name) else f"{name}:latest" for name in names)
    docker.run("save", "--output", str(docker.base / "probe.tar"), *tagged)
    return docker.base / "probe.tar"


def _programs_of(service: Service) -> set[str]:
    """Return the paths of the programs that a service starts, except for mounted ones."""
    entrypoint, test = service.get("entrypoint"), service.get("healthcheck", {}).get("test", [""])
    commands = [entrypoint or (service.get("command") if entrypoint == [] else ()), test[1:] * (test[0] == "CMD")]
    folder = service.get("working_dir", "/")
    paths = {
        posixpath.normpath(posixpath.join(folder if "/" in argv[0] else "/bin", argv[0])) for argv in commands if argv
    }
    mounts = [mount["target"] for mount in service.get("volumes", ()) if mount["type"] == "bind"]
    return {path for path in paths if not any(Path(path).is_relative_to(target) for target in mounts)}
