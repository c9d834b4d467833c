"""The app `shop` with visitors and a webhook: web, api, worker, PostgreSQL and a cron."""

import contextlib
import http.client
import json
import re
import shlex
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from rig.instance import Instance
from rig.observability.problem_watch import HOOK_PORT, list_of
from rig.observability.receivers import WebReceiver, with_limits

PROGRAM = (Path(__file__).parent / "program.py").read_text()
DISK_MIB = 400
VISITORS = 6
LIMITS = with_limits(
    check_s=0.3,
    recheck_s=0.5,
    group_s=1.0,
    service_after_s=4.5,  # later than failing requests, as by default
    service_absent_s=3.0,
    requests_after_s=3.0,
    degraded_after_s=8.0,
    node_after_s=2.0,
    node_absent_s=1.0,
    backup_after_s=3.0,
    max_messages=1000,
)
QUICK_NODE = """
import zlayer.node.agent.disk_survey as survey, zlayer.node.history.recorder as recorder
import zlayer.control.problems.history_core as history, zlayer.control.problems.services_core as services
from zlayer.config import RestartLimits
history.RETURN_S, services.CHANGE_S = 2.0, 30.0
survey.CHECK_EVERY_S = recorder.EVERY_S = 1.0
quick = lifecycle.copy_config
lifecycle.copy_config = lambda config: msgspec.structs.replace(quick(config), restart=RestartLimits(0.3, 1.0))
"""
_COMMAND = re.compile(r"zlayer [^;`(,]+")
Services = dict[str, dict[str, Any]]


def python(*arguments: str, **more: Any) -> dict[str, Any]:
    """Return a service that runs the shop's program."""
    return {
        "image": {"name": "127.0.0.1:3675/zlayer/echo:v1"},
        "command": {"entrypoint": ["python3", "-c", PROGRAM], "args": list(arguments)},
        "stop": {"grace": "0s", "drain": "1s"},
        **more,
    }


def shop_services(database_image: str) -> Services:
    """Return the healthy app. `web` needs `db` by `depends`, and `api` only by its URL."""
    lasting = {"scale": {"mode": "fixed", "replicas": 1}, "update": {"min_healthy_time": "0s"}}
    checked = {"interval": "300ms", "timeout": "2s", "retries": 3}
    server = lasting | {"health": checked | {"check": {"type": "tcp", "port": 8080}}, "keep_files": True}
    endpoint = {"name": "http", "protocol": "http", "port": 8080}
    return {
        "db": {
            **lasting,
            "image": {"name": database_image},
            "endpoints": [{"name": "sql", "protocol": "tcp", "port": 5432}],
            "volumes": [{"name": "data", "target": "/data"}],
            "health": checked | {"check": {"type": "command", "command": "pg_isready -h 127.0.0.1 -t 1"}},
            "backup": {"schedule": "never"},
            "stop": {"grace": "2s", "drain": "0s"},
        },
        "api": python("serve", **server, endpoints=[endpoint]),
        "web": python(
            "serve",
            **server,
            endpoints=[endpoint | {"expose": "public"}],
            depends=[{"service": "db"}],
            env={"API_URL": "${URL:api}", "ORDERS": "orders"},
            resources={"memory": "64Mi"},
        ),
        "worker": python("work", **lasting, depends=[{"service": "db"}]),
        "nightly": python("sql", "select 1", rtype="cron", schedule="0 3 29 2 *", depends=[{"service": "db"}]),
    }


class Shop:
    """A deployed shop. `services` is its file, which `deploy` writes and sends."""

    def __init__(self, node: Instance, hook: WebReceiver, database_image: str) -> None:
        self.node = node
        self.hook = hook
        self.database_image = database_image
        self.services = shop_services(database_image)
        self.file = node.base / "shop.yaml"
        self.paths = ["/books"]  # that visitors request
        self.host = "localhost"
        self.answers: list[tuple[str, int | None]] = []  # path and status; None: no answer

    def write(self) -> None:
        """Write the deployment file."""
        self.file.write_text(
            json.dumps({"version": "v1", "deployment": "shop", "expand": True, "services": self.services})
        )

    def deploy(self, *options: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Write and deploy the file."""
        self.write()
        return self.node.zlayer("deploy", str(self.file), "--yes", "--timeout", "60s", *options, check=check)

    def reset_file(self) -> None:
        """Write the file of the healthy app."""
        self.services = shop_services(self.database_image)
        self.write()

    def add_migration(self, statement: str) -> None:
        """Change the file, so that a new version of `web` waits for a migration."""
        self.services["migrate"] = python(
            "sql", statement, rtype="job", depends=[{"service": "db"}], job={"retries": 0}
        )
        self.services["web"]["depends"].append({"service": "migrate", "condition": "completed"})
        self.services["web"]["env"]["SCHEMA"] = statement

    def sql(self, statement: str) -> None:
        """Run a statement in the database."""
        self.node.zlayer("exec", "shop/db", "--", "psql", "-c", statement)

    def type_advice(self, advice: str, **values: str) -> str:
        """Run the last command in a piece of advice, and return its output. `values`: for its placeholders."""
        words = shlex.split(_COMMAND.findall(advice)[-1])[1:]
        return self.node.zlayer(*(values.get(word, word) for word in words)).stdout

    def set_mode(self, service: str, mode: str) -> None:
        """Change how the replica of `web` or `api` behaves: see program.py."""
        self.node.ask(f"/{mode}", method="POST", address=self.replica(service)["address4"])

    def replica(self, service: str) -> dict[str, Any]:
        """Return the newest replica of a service."""
        details = json.loads(self.node.api("GET", f"/api/v1/deployments/shop/services/{service}").body)
        return dict(details["instances"][-1])

    def problems(self) -> dict[str, dict[str, Any]]:
        """Return the errors and warnings by ID."""
        return {key: one for key, one in list_of(self.node).items() if one["severity"] != "notice"}

    def wait_for_answers(self, count: int) -> None:
        """Wait until visitors have got so many good answers in a row for each path."""
        start = len(self.answers)

        def is_good(path: str) -> bool:
            own = [status for asked, status in self.answers[start:] if asked == path]
            return own[-count:] == [200] * count

        self.node.wait(lambda: all(map(is_good, self.paths)), "good answers for the visitors", 30)

    def wait_until_well(self) -> None:
        """Wait until visitors are served, nothing is listed, and the webhook knows that."""
        self.wait_for_answers(3)
        self.node.wait(lambda: not (self.problems() or list_of(self.node, "changes")), "the end of all problems", 30)
        self.node.wait(lambda: not self.node.metric("zlayer_notify_problems"), "the last notification")

    @contextlib.contextmanager
    def visitors(self) -> Iterator[None]:
        """Request each of `paths` about ten times a second, also while requests wait, from several addresses."""
        has_ended = threading.Event()

        def visit(source: str) -> None:
            while not has_ended.wait(VISITORS / 10):
                for path in list(self.paths):
                    try:
                        status = self.node.ask(path, host=self.host, timeout_s=1.5, source=source).status
                    except (OSError, http.client.HTTPException):
                        status = None
                    self.answers.append((path, status))

        threads = [threading.Thread(target=visit, args=(f"127.0.0.{10 + number}",)) for number in range(VISITORS)]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            has_ended.set()
            for thread in threads:
                thread.join()


@contextlib.contextmanager
def running_shop(database_image: str) -> Iterator[Shop]:
    """Start a node with a small disk, and deploy the shop."""
    with Instance() as node:
        node.data.mkdir()
        node.inside("mount", "-t", "tmpfs", "-o", f"size={DISK_MIB}m", "zl-disk", str(node.data))
        node.preparation = LIMITS + QUICK_NODE
        node.start()
        channel = node.space.socket()
        channel.bind(("127.0.0.1", HOOK_PORT))
        with WebReceiver(channel) as hook:
            shop = Shop(node, hook, database_image)
            shop.deploy()
            shop.sql("create table visits (page text); create table orders (id int)")
            node.zlayer("notify", "add", "hook", f"http://127.0.0.1:{HOOK_PORT}/")
            with shop.visitors():
                shop.wait_until_well()
                yield shop
