"""Typical compose projects run after `zlayer convert` and the steps that it prints: each service is ready, the public
port answers, and the program behind it reaches the others by the names that compose gave them.

Databases and web servers are real; all other programs are replaced (see rig/fake_images.py).
"""

import resource
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml
from rig.convert.compose_projects import NAMES, PROJECTS, files_of
from rig.convert.fake_images import write_fake_images
from rig.instance import Instance

from zlayer.config import SpecLimits
from zlayer.spec import parse

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(400)]

# text by which the server's answer is recognized
POSTGRES, MARIADB, REDIS, WEB = "postgres", "mariadb", "+PONG", "HTTP/1.1 200 So"

# By project: the URL of its page, and the servers that its program connects to with their answers.
CASES: dict[str, tuple[str, dict[str, str]]] = {
    "adblock": ("http://localhost:80/", {"unbound:5335": WEB}),
    "analytics": ("http://localhost:8000/", {"plausible_db:5432": POSTGRES, "plausible_events_db:8123": WEB}),
    "automation": ("https://n8n.example.com/", {}),
    "backend": ("http://localhost:8000/", {"db:5432": POSTGRES, "rest:3000": WEB, "studio:3000": WEB}),
    "blog": ("http://localhost:8080/", {"db:3306": MARIADB}),
    "cameras": ("http://localhost:8971/", {}),
    "chat": ("https://chat.example.com/", {"db:5432": POSTGRES}),
    "cloud": ("http://localhost:8080/", {"db:3306": MARIADB, "redis:6379": "-NOAUTH Authentication required."}),
    "community": ("http://localhost:3000/", {"db:5432": POSTGRES, "redis:6379": REDIS}),
    "django": ("http://localhost:8000/", {"shop_db:5432": POSTGRES, "broker:6379": REDIS}),
    "dns": ("http://localhost:3080/", {}),
    "documents": ("http://localhost:8081/", {"mongo:27017": WEB}),
    "edge": ("https://whoami.example.com/who", {}),
    "flask": ("http://localhost:8000/", {"db:3306": MARIADB}),
    "ghost": ("http://localhost:2368/", {"db:3306": MARIADB}),
    "git": ("http://localhost:3000/", {"gitea-db:5432": POSTGRES}),
    "home": ("http://localhost:8090/", {"mosquitto:1883": WEB}),
    "identity": ("http://localhost:9000/", {"postgresql:5432": POSTGRES, "redis:6379": REDIS}),
    "laravel": ("http://localhost:80/", {"mysql:3306": MARIADB, "redis:6379": REDIS}),
    "layered": ("http://localhost:8080/", {"cache:6379": REDIS}),
    "login": ("http://localhost:8080/", {"postgres:5432": POSTGRES}),
    "media": ("http://localhost:8096/", {}),
    "models": ("http://localhost:3000/", {"ollama:11434": WEB}),
    "monitoring": ("http://localhost:3000/", {"prometheus:9090": WEB}),
    "movies": ("http://localhost:8096/", {}),
    "node-app": ("http://localhost:3000/", {"postgres:5432": POSTGRES, "redis:6379": REDIS}),
    "objects": ("http://localhost:9000/", {}),
    "papers": ("http://localhost:8010/", {"db:3306": MARIADB, "broker:6379": REDIS, "gotenberg:3000": WEB}),
    "photos": ("http://localhost:2283/", {"database:5432": POSTGRES, "redis:6379": REDIS}),
    "php": ("http://localhost:8025/", {"php:9000": WEB, "nginx:80": "HTTP/1.1 404 Not Found"}),
    "profiles": ("http://localhost:8080/", {"orders:8081": WEB, "users:8082": WEB}),
    "queue": ("http://localhost:8080/", {"broker:29092": WEB}),
    "rails": ("http://localhost:3000/", {"db:5432": POSTGRES, "redis:6379": REDIS}),
    "search": ("http://localhost:5601/", {"elasticsearch:9200": WEB}),
    "static": ("http://localhost:80/", {}),
    "stats": ("http://localhost:3000/", {"db:5432": POSTGRES}),
    "swarm": ("http://localhost:8080/", {}),
    "tables": ("http://localhost:5050/", {"postgres_container:5432": POSTGRES}),
    "tracing": ("http://localhost:8080/", {"jaeger:4318": WEB}),
    "upkeep": ("http://localhost:3001/", {}),
    "vault": ("https://vault.example.com/", {}),
    "watch": ("http://localhost:8081/", {"postgres-server:5432": POSTGRES, "zabbix-server:10051": WEB}),
    "wiki": ("http://localhost:80/", {"outline:3000": WEB, "redis:6379": REDIS}),
    "workflow": ("http://localhost:8080/", {"postgres:5432": POSTGRES, "redis:6379": REDIS}),
}

# What a container has of its compose file: a command for its shell, and the output in one line
INSIDE = {
    "backend/kong": ("head -1 /home/kong/temp.yml", '_format_version: "2.1"'),
    "cameras/frigate": ("df -m /dev/shm | awk 'END {print $2}'; ls /dev/net; echo $TZ", "512 tun Europe/Berlin"),
    "layered/web": ("echo $MODE $CACHE", "production cache:6379"),
    "watch/zabbix-server": (
        "ulimit -n; grep . /proc/sys/net/ipv4/ip_local_port_range; grep -c ' /tmp ' /proc/mounts; cat /run/secrets/*R",
        "2000 1024 64999 1 watch",
    ),
}


@pytest.fixture(scope="module")
def node() -> Iterator[Instance]:
    """A node that grants the permissions that these projects need."""
    with Instance() as made:
        (made.base / "machine").mkdir()
        for option in ("capability=ALL", "device=/dev/zero", "device=/dev/net", "host-path=/"):
            made.extra += f"--allow-{option}".split("=")
        made.extra += ["--allow-privileged", "--allow-host-network"]
        made.start()
        made.zlayer("node", "label", made.name, "zone=east")
        yield made


def brought(node: Instance, name: str) -> Path:
    """Copy the project and replace its host folders and devices by those of the test."""
    folder = node.base / name
    shutil.copytree(PROJECTS / name, folder)
    for file in folder.glob("*.y*ml"):
        text = file.read_text().replace("/dev/ttyACM0", "/dev/zero")
        text = text.replace("/dev/dri", "/dev/net").replace("GPU_DRIVER-nvidia", "GPU_DRIVER-none")
        text = text.replace("pull_policy: always", "pull_policy: missing")  # there is no registry
        text = text.replace("262144", "4096")  # limits above those of the tests themselves are not possible
        for path in ("/srv/media", "/run/dbus:/run/dbus"):
            text = text.replace(path, path.replace(path.partition(":")[0], str(node.base / "machine"), 1))
        file.write_text(text)
    return folder


def do_first(node: Instance, instructions: str) -> None:
    """Run the steps that `convert` prints below its result, except those for the node's settings and images."""
    for line in instructions.splitlines():
        words = line.split()
        if line.startswith("  zlayer secret set "):
            file = Path(words[words.index("--from-file") + 1]) if "--from-file" in words else None
            if file is not None and not file.exists():
                file.write_text("of the project\n")
            node.zlayer(*words[1:], piped="of the test\n")
        elif line.startswith("      ") and line.endswith("="):
            with (node.config / "workload.env").open("a") as variables:
                variables.write(f"{words[0]}of-the-node\n")


def curl(node: Instance, url: str) -> str:
    host = url.split("/")[2].partition(":")[0]
    return node.inside("curl", "-sSk", "--max-time", "20", "--resolve", f"{host}:443:127.0.0.1", url)


def fitted(text: str) -> str:
    """Lower the ulimits to those of the machine, which cannot be raised without CAP_SYS_RESOURCE."""
    made = yaml.safe_load(text)
    for service in made["services"].values():
        for name, given in service.get("ulimits", {}).items():
            _, most = resource.getrlimit(getattr(resource, f"RLIMIT_{name.upper()}"))
            limits = given if isinstance(given, dict) else {"soft": given, "hard": given}
            if most != resource.RLIM_INFINITY:
                limits = {key: one if 0 <= one <= most else most for key, one in limits.items()}
            service["ulimits"][name] = limits
    return yaml.safe_dump(made, sort_keys=False)


def test_every_project_has_its_case() -> None:
    assert sorted(CASES) == NAMES


@pytest.mark.parametrize("name", NAMES)
def test_a_converted_project_runs(node: Instance, name: str) -> None:
    folder = brought(node, name)
    made = folder / "made.yaml"
    instructions = node.zlayer("convert", *files_of(folder), "-o", str(made)).stderr
    made.write_text(fitted(made.read_text()))
    deployment = parse(made.read_text(), source=name, limits=SpecLimits()).require()
    layout = node.base / "images"
    tags = write_fake_images(layout, {service.image.name for service in deployment.services.values()})
    for image, tag in tags.items():
        node.zlayer("push", str(layout), image, "--tag", tag)
    do_first(node, instructions)
    try:
        node.zlayer("deploy", str(made), "--yes", "--timeout", "4m", timeout_s=300)  # some publish a database's port
        url, calls = CASES[name]
        assert curl(node, url) != ""
        assert {place: curl(node, f"{url}?call={place}") for place in calls} == calls
        for service, (command, output) in INSIDE.items():
            if service.startswith(f"{name}/"):
                assert node.zlayer("exec", service, "--", "sh", "-c", command).stdout.split() == output.split()
    finally:
        node.zlayer("down", deployment.name)
