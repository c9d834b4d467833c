"""The steps that every app passes. A subclass adds the app's own client.

The client stores records: a post, a commit, a row. Each step ends with `use`, which stores one more and reads all.
"""

import contextlib
import json
import os
import re
import secrets
import shutil
import ssl
import subprocess
import threading
import time
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import cached_property
from pathlib import Path
from typing import Any, ClassVar

import httpx
import yaml
from rig.instance import ROOT

from apps.images.layers import Layer
from apps.images.programs import RESTIC
from apps.images.publish import write_to_registry
from apps.server import COMMAND_LIMIT_S, Server

EXAMPLES = ROOT / "examples" / "apps"
NO_EXAMPLES = Path(__file__).parent / "projects"  # those that have no working deployment file
EXAMPLE_HOME = "/home/ann"  # the home folder in the examples
QUIET_S = 90
QUIET_CONNECTION_S = 85  # a statement or a pause in a stream: longer than the usual limits of proxies, 60 and 75 s
REQUEST_LIMIT_S = 120
DEPLOY_LIMIT = "8m"
STEPS = ("deploy", "use", "quiet", "restart", "update", "backup", "restore", "example", "proof", "new_machine")


class App(ABC):
    """An app on its own server. Each name in `steps` is a method."""

    name: ClassVar[str]  # of the deployment, and of its folder in `projects`
    projects: ClassVar[Path] = EXAMPLES
    steps: ClassVar[tuple[str, ...]] = STEPS
    timed_steps: ClassVar[tuple[str, ...]] = ()  # those with limits for an idle machine: other apps pause meanwhile
    layers: ClassVar[tuple[Layer, ...]] = ()  # files that the app needs beside images
    updated: ClassVar[tuple[str, ...]]  # the services that get a new image
    with_data: ClassVar[tuple[str, ...]] = ()  # the services that are backed up, in the order of their restores
    with_needs: ClassVar[tuple[str, ...]] = ()  # those that cannot become healthy without other services
    folder_in_home: ClassVar[str] = ""  # a host folder that the compose file mounts, and that must exist
    data_outside: ClassVar[tuple[str, ...]] = ()  # SERVICE:PATH of real data that the project keeps in no volume
    folder_owner: ClassVar[int] = 0
    restic: ClassVar[str] = "0.14"
    is_website: ClassVar[bool] = False  # served by HTTPS at NAME.example.com

    def __init__(self, server: Server, release_turn: Callable[[], None]) -> None:
        self.server = server
        self.release_turn = release_turn  # lets another app work during the rest of a step that only waits
        self.host = f"{self.name}.example.com"
        self.url = f"https://{self.host}"
        self.passwords = {name: secrets.token_hex(12) for name in ("DB_PASSWORD", "ROOT_PASSWORD", "SECRET_KEY")}
        self.file = server.project / self.name / "zlayer.yaml"
        self.deploy_limit = DEPLOY_LIMIT
        self.records: set[str] = set()
        self.backed_up: set[str] | None = None
        self.figures: list[str] = []  # of the present step
        self._is_installed = False

    @classmethod
    def images(cls) -> set[str]:
        """Return the images of the compose file, and the base images of its builds."""
        folder = cls.projects / cls.name
        services = yaml.safe_load((folder / "compose.yaml").read_text())["services"].values()
        bases = {
            name
            for file in folder.rglob("*Dockerfile")
            for name in re.findall(r"\nFROM (\S+)", f"\n{file.read_text()}")
        }
        return bases | {service["image"] for service in services if "image" in service}

    @classmethod
    def list_steps(cls) -> tuple[str, ...]:
        """Return `steps`, and `files` once the app's client has used the app."""
        at = cls.steps.index("use") + 1 if "use" in cls.steps else len(cls.steps)
        return (*cls.steps[:at], "files", *cls.steps[at:])

    @cached_property
    def dockerfiles(self) -> list[Path]:
        """Return the Dockerfiles in the project's copy. A project that has one is deployed by `zlayer ship`."""
        return [*self.file.parent.rglob("*Dockerfile")]

    # -- the app's client ------------------------------------------------------------------------------------------

    def install(self) -> None:  # noqa: B027  # optional for subclasses
        """Do what the app's first user does once."""

    @abstractmethod
    def write(self, record: str) -> None:
        """Store a record, whose name consists of letters and digits."""

    @abstractmethod
    def read(self) -> set[str]:
        """Return the names of all records, after checking their content."""

    @abstractmethod
    def damage(self) -> None:
        """Delete all records."""

    def try_features(self) -> None:  # noqa: B027  # optional for subclasses
        """Check what else the app needs of a platform."""

    @contextlib.contextmanager
    def quiet_connection(self) -> Iterator[None]:
        """Keep a connection open without traffic, and check at the end that it has survived."""
        yield

    def request(self) -> None:
        """Send one request of a website's visitor, without retries."""
        self.http.get("/").raise_for_status()

    # -- steps -----------------------------------------------------------------------------------------------------

    def deploy(self) -> None:
        """Convert the compose file, and deploy the result unchanged."""
        folder = shutil.copytree(self.projects / self.name, self.file.parent)
        self.file.unlink(missing_ok=True)
        (folder / ".env").write_text("".join(f"{name}={value}\n" for name, value in self.passwords.items()))
        for image in self.images():
            write_to_registry(self.server.storage, image)
        if self.folder_in_home:
            (self.server.project / self.folder_in_home).mkdir(parents=True, exist_ok=True)
            os.chown(self.server.project / self.folder_in_home, self.folder_owner, self.folder_owner)
        if self.dockerfiles:
            self.server.start_docker()
        stored = folder / "zlayer.secrets"
        host = ("--host", self.host) if self.is_website else ()
        self.server.type("convert", str(folder / "compose.yaml"), *host, "--secrets", str(stored), "-o", str(self.file))
        if stored.exists():
            self.server.type("secret", "import", str(stored), "--grant", self.name)
        self.deploy_file()

    def use(self) -> None:
        """Store a record and read all, and try the other features."""
        if not self._is_installed:
            self.install()
            self._is_installed = True
        self.check_records()
        self.try_features()

    def files(self) -> None:
        """Plan an update of all services. It must report no data outside of volumes, except `data_outside`."""
        reported = set()
        for name in (one["name"] for one in json.loads(self.server.api("GET", "/api/v1/deployments").body)):
            path = f"/api/v1/deployments/{name}"
            spec = yaml.safe_load(self.server.api("GET", f"{path}/spec?defaults=false").body)
            for service in spec["services"].values():
                if "static" not in service:
                    service["env"] = service.get("env", {}) | {"REPLACED": "yes"}
            request = {"spec": json.dumps(spec), "edits": json.loads(self.server.api("GET", path).body)["revision"]}
            answer = self.server.api("POST", "/api/v1/plan", json.dumps(request))
            assert answer.status == 200, answer.body
            plan = json.loads(answer.body)
            assert not [warning for warning in plan["warnings"] if "may lose" in warning]
            self.report(f"{name}: the files of {len(plan['replicas'])} replicas were checked")
            for risk in plan["files"]:
                print(risk)
                reported |= {f"{risk['service']}:{remedy['files']['path']}" for remedy in risk["remedies"]}
        assert reported == set(self.data_outside)

    def quiet(self) -> None:
        """Send nothing for 90 s."""
        with self.quiet_connection():
            self.release_turn()
            time.sleep(QUIET_S)
            self.check_records()

    def restart(self) -> None:
        """Restart all services."""
        self.server.type("restart", self.name, "--timeout", self.deploy_limit)
        self.check_records()

    def update(self) -> None:
        """Deploy new images under load. No request to a website may fail, and no acknowledged record may be lost."""
        for dockerfile in self.dockerfiles:
            dockerfile.write_text(f"{dockerfile.read_text()}ENV IMAGE_VARIANT=next\n")
        with self.edited() as services:
            for service in () if self.dockerfiles else self.updated:
                name = services[service]["image"]["name"]
                write_to_registry(self.server.storage, name, variant="next", tag="next")
                services[service]["image"]["name"] = f"{name.partition(':')[0]}:next"
        with self._load() as results:
            self.deploy_file()
        print(f"requests during the update: {dict(results)}")
        for service in self.updated:
            assert self.run(service, "printenv", "IMAGE_VARIANT") == "next\n"
        self.check_records()
        failed = {text: count for text, count in results.items() if text != "ok"}
        assert not (self.is_website and failed), f"of {results.total()} requests, these failed: {failed}"

    def backup(self) -> None:
        """Back up all data, and check the repository with the other version of restic."""
        self.server.type("backup", "target", "add", "disk", str(self.server.backups))
        for service in self.with_data:
            self.when_free("backup", "create", f"{self.name}/{service}")
        self.backed_up = set(self.records)
        password = self.server.type("backup", "key", "--restic", self.name).strip()
        other = self.server.restic(next(version for version in RESTIC if version != self.restic))
        repository = str(self.server.backups / self.name)
        check = [str(other), "--repo", repository, "--no-cache", "--no-lock", "check", "--read-data"]
        run_client(*check, env={"RESTIC_PASSWORD": password})
        self.check_records()

    def restore(self) -> None:
        """Delete all records, restore them, and use the app again."""
        assert self.backed_up, "there is no backup with records"
        self.damage()
        assert self.read() == set()
        self.records = set(self.backed_up)
        options = ("--overwrite-folders",) if self.folder_in_home else ()
        for service in self.with_data:
            self.when_free("restore", f"{self.name}/{service}", *options, "--yes")
        self.use()

    def example(self) -> None:
        """Deploy the file of examples/apps, which adds checks, timeouts and backups to the converted one."""
        text = (EXAMPLES / self.name / "zlayer.yaml").read_text()
        self.file.write_text(text.replace(EXAMPLE_HOME, str(self.server.project)))
        self.deploy_file()
        self.use()

    def proof(self) -> None:
        """Let zlayer restore a backup as a test, with the example's settings."""
        for service in self.with_data:
            self.when_free("backup", "create", f"{self.name}/{service}")
            found = self.when_free("backup", "verify", f"{self.name}/{service}")
            assert "health not tested" not in found or (service in self.with_needs and "needs its network" in found)

    def new_machine(self) -> None:
        """Lose the server, and use the app on a new one that has only the target's address and the recovery key."""
        key = self.server.project / "recovery.key"
        key.write_text(self.server.type("backup", "key"))
        self.server.replace_machine()
        if self.folder_in_home:
            shutil.rmtree(self.server.project / self.folder_in_home)
        folders = (*self.server.folders(), "--config-dir", str(self.server.config), "--instance", self.server.tag)
        self.server.type("backup", "restore", "--from", str(self.server.backups), "--key-file", str(key), *folders)
        self.server.start(warm=False)
        for dockerfile in self.dockerfiles:  # no backup has the images, and a new build seldom equals the last one
            dockerfile.write_text(f"{dockerfile.read_text()}ENV IMAGE_VARIANT=rebuilt\n")
            self.server.type("ship", str(self.file), "--detach")
        self.server.type("restore", "--all")
        if self.is_website:
            self.request()
        self.server.type("rollout", "status", self.name, "--timeout", self.deploy_limit)  # services without data
        self.use()

    # -- for steps and clients -------------------------------------------------------------------------------------

    def report(self, figure: str) -> None:
        """Print a measurement, and again at the end of the run."""
        print(figure)
        self.figures.append(figure)

    def check_records(self) -> None:
        """Store one more record; the app must have exactly the stored ones."""
        record = f"record{secrets.token_hex(4)}"
        self.write(record)
        self.records.add(record)
        assert self.read() == self.records

    def deploy_file(self) -> None:
        """Deploy the present deployment file."""
        if self.dockerfiles:
            self.server.type("ship", str(self.file))
        else:
            self.server.type("deploy", str(self.file), "--timeout", self.deploy_limit)

    def when_free(self, *argv: str) -> str:
        """Run a command for a service's data. Repeat it while a scheduled backup or proof is in its way."""
        deadline = time.monotonic() + COMMAND_LIMIT_S
        while True:
            try:
                return self.server.type(*argv)
            except AssertionError as error:
                if "wait until this has finished" not in str(error) or time.monotonic() > deadline:
                    raise
                time.sleep(2)

    @contextlib.contextmanager
    def edited(self) -> Iterator[dict[str, Any]]:
        """Yield the services of the deployment file, and write them back."""
        deployment = yaml.safe_load(self.file.read_text())
        yield deployment["services"]
        self.file.write_text(json.dumps(deployment, indent=1))

    def run(self, service: str, *argv: str, piped: str | None = None) -> str:
        """Run a command in a service's container, and return its output."""
        stdin = ("-i",) if piped is not None else ()
        return self.server.type("exec", *stdin, f"{self.name}/{service}", "--", *argv, piped=piped)

    @contextlib.contextmanager
    def in_background(self, action: Callable[[], object]) -> Iterator[None]:
        """Run the action in a thread; raise its error at the end."""
        with ThreadPoolExecutor(1) as pool:
            future = pool.submit(action)
            yield
            future.result()

    @cached_property
    def authority(self) -> str:
        """Return the file with the cluster's CA, which signs certificates while no ACME server is allowed."""
        path = self.server.base / "authority.pem"
        path.write_text(self.server.type("certificate", "ca"))
        return str(path)

    @cached_property
    def http(self) -> httpx.Client:
        """Return a client with cookies for the website. It opens a connection for each request."""
        return httpx.Client(
            base_url=self.url,
            verify=ssl.create_default_context(cafile=self.authority),
            timeout=REQUEST_LIMIT_S,
            limits=httpx.Limits(max_keepalive_connections=0),
            trust_env=False,
        )

    @contextlib.contextmanager
    def _load(self) -> Iterator[Counter[str]]:
        """Send requests to a website, and records to other servers, one after the other. Yields the results."""
        results: Counter[str] = Counter()
        unsure: set[str] = set()  # a write that failed may have been stored
        is_over = threading.Event()

        def send() -> None:
            while not is_over.wait(0.1):
                record = f"load{results.total()}"
                try:
                    self.request() if self.is_website else self.write(record)
                except Exception as error:
                    results[str(error).partition("\n")[0][:80] if self.is_website else "failed"] += 1
                    unsure.add(record)
                else:
                    results["ok"] += 1
                    self.records |= set() if self.is_website else {record}

        with self.in_background(send):
            try:
                self.server.wait(lambda: results["ok"], "the first request of the load", 40)
                yield results
                before = results["ok"]
                self.server.wait(lambda: results["ok"] > before, "a request after the update", 40)
            finally:
                is_over.set()
        self.records |= unsure & self.read()


def run_client(*argv: str, env: dict[str, str] | None = None) -> str:
    """Run a client's program and return its output. It must exit with 0."""
    variables = {"PATH": os.environ["PATH"], **(env or {})}
    done = subprocess.run(argv, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=300, env=variables)
    assert done.returncode == 0, f"{' '.join(argv)} exited with {done.returncode}\n{done.stdout}{done.stderr}"
    return done.stdout
