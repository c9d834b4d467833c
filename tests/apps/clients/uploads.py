"""Whole apps: a web server, a worker, a migration and their databases, in five layouts of published compose projects.

Docker Compose runs each project first. Then zlayer ships the same files, and loses its server.
"""

import re
import shutil
from pathlib import Path
from typing import ClassVar

import httpx
import pytest

from apps.app import NO_EXAMPLES, App
from apps.images.publish import write_to_registry
from apps.server import ADDRESS

PROGRAMS = NO_EXAMPLES / "uploads-programs"
WAIT_S = 120


class Uploads(App):
    """A record is a row, an uploaded file, and the file that the worker makes of it."""

    projects = NO_EXAMPLES
    steps = ("compose", "deploy", "use", "update", "broken", "backup", "new_machine")
    is_website = True
    program: ClassVar[str]  # the folder in PROGRAMS that becomes the project's `app`
    version = "first"

    @classmethod
    def images(cls) -> set[str]:
        return super().images() | {*re.findall(r"FROM (\S+)", (PROGRAMS / cls.program / "Dockerfile").read_text())}

    def write(self, record: str) -> None:
        self.http.put(
            f"/uploads/{record}", content=record * 1000, headers={"Content-Type": "text/plain"}
        ).raise_for_status()
        worker = self.server.wait(lambda: self._read_index()["uploads"][record], "the worker", WAIT_S)
        assert worker == self._read_index()["version"] == self.version

    def read(self) -> set[str]:
        names = set(self._read_index()["uploads"])
        for name in names:
            assert self.http.get(f"/files/{name}").raise_for_status().text == name * 1000
            assert self.http.get(f"/files/{name}.out").raise_for_status().text == name.upper() * 1000
        return names

    def damage(self) -> None:
        raise NotImplementedError("these apps lose their whole server instead")

    def compose(self) -> None:
        """Use, change and break the app under Docker Compose."""
        for image in self.images():
            write_to_registry(self.server.storage, image)
        docker, folder = self.server.start_docker(has_bridge=True), self._copy(self.server.base / self.name)
        self.http = httpx.Client(base_url=f"http://{ADDRESS}:8080", timeout=10, trust_env=False)
        try:
            for version in ("first", "second", "broken"):
                self._set_version(folder, version)
                docker.run("compose", "up", "--build", "--detach", folder=folder, timeout_s=900)
                if (folder / "nginx.conf").exists():  # the new container may have another address
                    docker.run("compose", "restart", "--no-deps", "nginx", folder=folder)
                status = 500 if version == "broken" else 200
                self.server.wait(lambda wanted=status: self._read_status() == wanted, f"version {version}", WAIT_S)
                if status == 200:
                    self.use()
        finally:
            print(docker.run("compose", "logs", "--tail=15", folder=folder, check=False))
            docker.run("compose", "down", "--volumes", "--timeout=0", folder=folder, check=False)
            self.http.close()
            del self.http
            self.records.clear()

    def deploy(self) -> None:
        """Ship the unchanged project."""
        self._set_version(self._copy(self.file.parent), "first")
        self.server.type("ship", str(self.file.parent), "--host", self.host)

    def update(self) -> None:
        """Ship a change under load. No request may fail."""
        self._set_version(self.file.parent, "second")
        with self._load() as results:
            self.deploy_file()
        self.report(f"requests: {dict(results)}")
        assert set(results) == {"ok"}
        self.use()

    def broken(self) -> None:
        """Ship a version that answers 500. It is rolled back, unless it has started with a volume."""
        self._set_version(self.file.parent, "broken")
        with pytest.raises(AssertionError, match=r"(?s)exited with 1\b.*answered 500"):
            self.deploy_file()
        print(self.server.last_errors)
        if "web" in self.with_data:
            assert (self._read_status(), "zlayer rollout undo" in " ".join(self.server.last_errors.split())) == (
                500,
                True,
            )
            self.server.type("rollout", "undo", self.name)
        assert self._read_index()["version"] == "second"
        self._set_version(self.file.parent, "second")
        self.deploy_file()  # `rollout status` reports a rollback until the next deploy
        self.use()

    def backup(self) -> None:
        """Back up everything. Then store a record that the backups of `with_data` get, but not the worker's."""
        self.server.type("backup", "target", "add", "disk", str(self.server.backups), "--all")
        self.server.type("backup", "key")
        self.server.wait(
            lambda: re.search(r"\b([1-9]) of \1 good", self.server.zlayer("status", check=False).stdout),
            "all backups",
            600,
        )
        self.use()
        for service in self.with_data:
            self.when_free("backup", "create", f"{self.name}/{service}")

    def new_machine(self) -> None:
        """Recover without the project's folder: the target has the images, too."""
        shutil.rmtree(self.file.parent)
        self.dockerfiles = []
        super().new_machine()

    def _copy(self, folder: Path) -> Path:
        shutil.copytree(self.projects / self.name, folder)
        shutil.copytree(PROGRAMS / self.program, folder / "app")
        (folder / ".env").write_text("".join(f"{name}={value}\n" for name, value in self.passwords.items()))
        return folder

    def _set_version(self, folder: Path, version: str) -> None:
        self.version = version
        (folder / "app/version").write_text(version)

    def _read_index(self) -> dict:
        return self.http.get("/").raise_for_status().json()

    def _read_status(self) -> int | None:
        try:
            return self.http.get("/").status_code
        except httpx.TransportError:
            return None


class CeleryUploads(Uploads):
    name, program, with_data = "uploads-celery", "django", ("web", "db")

    def try_features(self) -> None:
        assert "navy" in self.http.get("/static/site.css").raise_for_status().text


class SharedUploads(Uploads):
    name, program, with_data = "uploads-shared", "express", ("web", "db")


class StatelessUploads(Uploads):
    name, program, with_data = "uploads-stateless", "fastapi", ("db",)


class SqliteUploads(Uploads):
    name, program, with_data = "uploads-sqlite", "fastapi", ("web",)


class ReplicatedUploads(Uploads):
    name, program, with_data = "uploads-replicas", "express", ("db",)


UPLOADS = (CeleryUploads, ReplicatedUploads, SharedUploads, StatelessUploads, SqliteUploads)
