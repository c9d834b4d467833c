"""The files and URLs of docs/dockerfile.md, as the page has them."""

import contextlib
import json
import re
import secrets
import threading
from collections import Counter
from collections.abc import Iterator
from functools import partial
from typing import Any, NamedTuple

import yaml
from rig.instance import ROOT

from apps.app import App
from apps.clients.short_forms import rotate_secret
from apps.images.publish import write_to_registry
from apps.server import CLIENT_ADDRESS

PAGE = ROOT / "docs/dockerfile.md"
# The image that stands for the stages of the framework's Dockerfile, by its heading
BUILDS = {
    "Django": "example/shop:1",
    "FastAPI": "example/fastapi:1",
    "Rails": "example/rails:1",
    "Express": "example/express:1",
    "Next.js": "example/site:1",
}
SERVERS = {"PostgreSQL": ("postgres", "17"), "MySQL": ("mysql", "8.4"), "Redis": ("redis", "7")}
# The command that prints the result of $QUERY at $URL, by the driver's name in the table
COMMANDS = {
    "psycopg": "python3 query.py psycopg",
    "asyncpg": "python3 query.py asyncpg",
    "SQLAlchemy": "python3 query.py sqlalchemy",
    "redis-py": "python3 query.py redis",
    "pg (Node.js)": "node query.js pg",
    "mysql2 (Node.js)": "node query.js mysql2",
    "ioredis": "node query.js ioredis",
    "Active Record": "ruby query.rb",
    "Eloquent": "php query.php",
    "lib/pq (Go)": "query postgres",
    "go-sql-driver (Go)": "query mysql",
    "JDBC": "java Query.java",
}
SPECIAL_PASSWORD = "p@ss:w/o?r#d %41+&='\"\\$(x)[;]"


def read_section(heading: str) -> str:
    return PAGE.read_text().split(f"\n## {heading}\n")[1].partition("\n## ")[0]


class Login(NamedTuple):
    """One driver with one form of the table."""

    driver: str
    server: str  # the key of its line, and the name of its service
    url: str


def read_logins() -> Iterator[Login]:
    for drivers, title, forms in re.findall(r"^\| (.+) \| (\w+) \| (`.+`) \|$", read_section("Drivers"), re.MULTILINE):
        server = SERVERS[title][0]
        for form in re.findall("`(.+?)`", forms):
            yield from (Login(name, server, form.replace("URL:db", f"URL:{server}")) for name in drivers.split(", "))


class WithoutRecords(App):
    """Its steps store their own data."""

    def write(self, record: str) -> None:
        raise AssertionError(f"no step stores {record} in this way")

    def read(self) -> set[str]:
        return set()

    def damage(self) -> None:
        raise AssertionError("no step deletes data")


class Frameworks(WithoutRecords):
    """Each framework answers after the first `ship` of its file."""

    name = "frameworks"
    data_outside = ("web:/app/media",)  # its file has no volume for the uploads
    steps = ("prepare", "django", "fastapi", "rails", "express", "nextjs", "undo")

    @classmethod
    def images(cls) -> set[str]:
        return {*BUILDS.values(), "postgres:17", "mysql:8.4"}

    def prepare(self) -> None:
        for image in self.images():
            write_to_registry(self.server.storage, image)
        self.server.start_docker()

    def django(self) -> None:
        url = self._ship("Django")
        order = self.http.post(url, data={"price": 7}, files={"receipt": ("first", "text")}).raise_for_status()
        assert order.json() == {"orders": [{"price": 7, "receipt": "first"}], "url": url}

    def fastapi(self) -> None:
        url = f"{self._ship('FastAPI')}records"
        assert self.http.post(url).headers["location"] == f"{url}/"
        self._check_records(f"{url}/")

    def rails(self) -> None:
        self._check_records(f"{self._ship('Rails')}records")
        assert "blog_cache" in self.server.type("db", "shell", "blog/db", "--", "-l")
        assert "RecordsController#index" in self.server.type("logs", "blog/web")

    def express(self) -> None:
        self._check_records(f"{self._ship('Express')}records")

    def nextjs(self) -> None:
        url = self._ship("Next.js")
        assert "Hello, stranger" in self.http.get(url).raise_for_status().text
        assert [self.http.get(f"{url}price").headers["cache-status"] for _ in range(2)][-1] == "zlayer; hit"

    def undo(self) -> None:
        """No request fails during an undo of a finished update, or of one in progress."""
        for name, path in (("shop", ""), ("notes", "records/"), ("blog", "records"), ("tasks", "records")):
            self.file = self.server.project / name / "zlayer.yaml"
            with self._visitors(f"https://{name}.example.com/{path}") as statuses:
                for number, options in enumerate(((), ("--detach",))):
                    with (self.file.parent / "Dockerfile").open("a") as dockerfile:
                        dockerfile.write(f"ENV IMAGE_VARIANT={number}\n")
                    self.server.type("ship", str(self.file), *options)
                    self.server.wait(partial(self._has_newest_ready, name), "a new replica", 120)
                    self.server.type("rollout", "undo", name)
            self.report(f"{name}: {dict(statuses)}")
            assert statuses.keys() - {204} == {200}, [line for line in self._trace(name) if " 502 " in line]

    def _trace(self, name: str) -> list[str]:
        return self.server.zlayer("proxy", "trace", "--endpoint", name, "-n", "1000", check=False).stdout.splitlines()

    def _has_newest_ready(self, name: str) -> bool:
        revision = json.loads(self.server.api("GET", f"/api/v1/deployments/{name}").body)["revision"]
        return any(one["is_ready"] and one["revision"] == revision for one in self.server.replicas(f"{name}/web"))

    @contextlib.contextmanager
    def _visitors(self, url: str) -> Iterator[Counter[int]]:
        """Count the statuses of eight clients. Half of them send POST, which the proxy does not repeat."""
        statuses: Counter[int] = Counter()
        is_over, order = threading.Event(), {"data": {"price": 7}, "files": {"receipt": ("load", "text")}}

        def visit(is_writer: bool) -> None:
            while not is_over.wait(0.1):
                if is_writer:
                    statuses[self.http.post(url, params={"name": secrets.token_hex(8)}, **order).status_code] += 1
                else:
                    statuses[self.http.get(url).status_code] += 1

        with contextlib.ExitStack() as visitors:
            for is_writer in (False, True) * 4:
                visitors.enter_context(self.in_background(partial(visit, is_writer)))
            visitors.callback(is_over.set)
            yield statuses

    def _ship(self, heading: str) -> str:
        """Ship the section's file, and return the URL that the command prints."""
        [text] = re.findall(r"^```yaml\n(.*?)^```$", read_section(heading), re.MULTILINE | re.DOTALL)
        self.file = self.server.project / yaml.safe_load(text)["deployment"] / "zlayer.yaml"
        self.file.parent.mkdir()
        self.file.write_text(text)
        (self.file.parent / "Dockerfile").write_text(f"FROM {BUILDS[heading]}\n")
        [url] = re.findall(r"https://\S+", self.server.type("ship", str(self.file)))
        return url

    def _check_records(self, url: str) -> None:
        """The migration has made the table, and the app knows the visitor's scheme and address."""
        self.http.post(url, params={"name": "first"}).raise_for_status()
        page = self.http.get(url, headers={"X-Forwarded-For": "198.51.100.1"}).raise_for_status().json()
        assert page == {"records": ["first"], "url": url, "client": CLIENT_ADDRESS}


class Drivers(WithoutRecords):
    """One container has the drivers of all languages, and a variable for each URL."""

    name = "drivers"
    steps = ("deploy", "generated_password", "special_password")

    @classmethod
    def images(cls) -> set[str]:
        return {"example/drivers:1", *(":".join(line) for line in SERVERS.values())}

    def deploy(self) -> None:
        for image in self.images():
            write_to_registry(self.server.storage, image)
        env = {f"URL_{number}": login.url for number, login in enumerate(read_logins())}
        services: dict[str, Any] = {"client": {"image": {"name": "example/drivers:1"}, "env": env}}
        for server, version in SERVERS.values():
            services[server] = {server: version}
            env |= {f"{server}_{part}": f"${{URL:{server}.{part}}}" for part in ("user", "password")}
        self.file.parent.mkdir()
        self.file.write_text(json.dumps({"version": "v1", "deployment": self.name, "services": services}))
        self.deploy_file()
        for server in ("postgres", "mysql"):
            self._type(server, f"create table records (name text); insert into records values ('in-{server}')")  # noqa: S608
        self._type("redis", "set records in-redis\n")

    def generated_password(self) -> None:
        assert re.fullmatch(r"\w{50}\n", self.run("client", "printenv", "mysql_password"))
        self._log_in()

    def special_password(self) -> None:
        for server, _ in SERVERS.values():
            rotate_secret(self, f"{self.name}/{server}", "client", value=SPECIAL_PASSWORD)
            assert self.run("client", "printenv", f"{server}_password") == f"{SPECIAL_PASSWORD}\n"
        self._log_in()

    def _log_in(self) -> None:
        logins, failures = [*read_logins()], []
        assert {login.driver for login in logins} == COMMANDS.keys()
        for number, (driver, server, url) in enumerate(logins):
            if server == "mysql":  # after one login, the server accepts drivers that cannot do the first one
                self._type(server, "flush privileges")
            query = "get records" if server == "redis" else "select name from records"
            variables = f"URL=$URL_{number} DB_USER=${server}_user DB_PASSWORD=${server}_password QUERY='{query}'"
            output = self.run("client", "sh", "-c", f"{variables} timeout 100 {COMMANDS[driver]} 2>&1 || :")
            if output != f"in-{server}\n":
                failures.append(f"{driver} with {url}: {output}")
        assert not failures, "\n".join(failures)
        self.report(f"{len(logins)} logins with {len(COMMANDS)} drivers")

    def _type(self, server: str, statements: str) -> None:
        self.server.type("db", "shell", f"{self.name}/{server}", piped=statements)
