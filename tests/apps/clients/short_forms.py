"""The examples that have no compose file: databases in one line, generated secrets, `release`, environments."""

import contextlib
import itertools
import json
import re
import secrets
import shlex
import shutil
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from urllib.parse import urlsplit

import httpx
import pytest
from rig.data.kill_points import AFTER_SWITCH, BEFORE_SWITCH, PASSWORD_POINTS, kill_at, prepare_kills, wait_for_kill
from rig.instance import ROOT

from apps.app import EXAMPLES, App, run_client
from apps.images.publish import write_to_registry
from apps.log_flood import check_log_flood
from zlayer.model.storage.database_logins import ADMIN

STAGING = "https://staging.example.com/"
IMAGE_MB, UPGRADE_MB, KILLED_UPGRADE_MB = 200, 1024, 20
LIVE_LIMIT_S, ROTATION_LIMIT_S, UPGRADE_LIMIT_S = 15, 10, 90
ROWS_PER_MB = 5200  # of HISTORY
HISTORY = """create table history as select n as id, n % 1000 as customer, now() as at, repeat(md5(n::text), 4) as text
from generate_series(1, {rows}) as n; alter table history add primary key (id)"""
URLS = ROOT / "tests/apps/images/files/django/app/shop/urls.py"
GREETING = 'urlpatterns.append(path("greeting", lambda _: JsonResponse({"text": "hello"})))\n'
GZIP_OR_ZSTD = (b"\x1f\x8b", b"\x28\xb5\x2f\xfd")


def rotate_secret(
    app: App, secret: str, client: str, meanwhile: Callable[[], None] = lambda: None, value: str | None = None
) -> None:
    """Give a secret the value or a random one, and wait for the rollout. `client`: a service that is then replaced."""
    server, name = app.server, f"{app.name}/{client}"
    before = {replica["revision"] for replica in server.replicas(name)}
    server.type("secret", "rotate", secret, *(() if value else ("--random",)), piped=value)
    assert f"new connections to the database {secret.partition('.')[0]} may fail" in server.last_errors
    meanwhile()
    server.wait(lambda: {replica["revision"] for replica in server.replicas(name)} - before, "a new replica", 120)
    server.type("rollout", "status", app.name, "--timeout", app.deploy_limit)


def wait_for_roll_back(app: App, client: str, reason: str) -> None:
    """Wait until zlayer has gone back to the former password."""

    def has_ended() -> bool:
        _, _, later = app.server.zlayer("events", app.name).stdout.partition(reason)
        return "the database has this revision's value" in later

    def is_serving() -> bool:
        replicas = app.server.replicas(f"{app.name}/{client}")
        return bool(replicas) and all(replica["is_ready"] for replica in replicas)

    app.server.wait(has_ended, "the roll-back", 60)
    app.server.wait(is_serving, f"{client} after the roll-back", 60)


def _other_than_python(folder: str, names: list[str]) -> list[str]:
    return [name for name in names if not (name.endswith(".py") or Path(folder, name, "__init__.py").exists())]


class WithoutCompose(App):
    """Starts with the example's deployment file. No command before the deploy stores a password."""

    def deploy(self) -> None:
        shutil.copytree(EXAMPLES / self.name, self.file.parent)
        self.file.write_text(self.file.read_text().partition("environments:")[0])
        for image in self.images():
            write_to_registry(self.server.storage, image)
        if self.dockerfiles:
            self.server.start_docker()
        self.deploy_file()


class Shop(WithoutCompose):
    """Django. A record is a row in PostgreSQL."""

    name = "shop"
    data_outside = ("web:/app/media",)  # its file has no volume for the uploads
    steps = (
        *("deploy", "use", "staging", "promote", "failed_release", "rotate", "interrupted_rotations"),
        *("refused_rotation", "backup"),
        *("restore", "killed_upgrades", "large_data", "major_upgrade", "sources", "changed_line", "classic_store"),
        *("changed_line_classic", "changed_line_saved", "log_flood"),
    )
    timed_steps = ("rotate", "major_upgrade", "changed_line", "changed_line_classic", "changed_line_saved", "log_flood")
    with_data = ("db",)
    restic = "newest"
    is_website = True

    @classmethod
    def images(cls) -> set[str]:
        return {"example/shop:1", "postgres:17", "postgres:18"}

    def write(self, record: str, url: str = "/") -> None:
        self.http.post(url, data={"price": 7}, files={"receipt": (record, record)}).raise_for_status()

    def read(self, url: str = "/") -> set[str]:
        return {order["receipt"] for order in self.http.get(url).raise_for_status().json()["orders"]}

    def damage(self) -> None:
        self.http.delete("/").raise_for_status()

    def try_features(self) -> None:
        assert self.run("web", "printenv", "DJANGO_ALLOWED_HOSTS") == f"{self.host}\n"
        assert self.run("db", "psql", "-Atc", "select count(*) from shop_order") == f"{len(self.records)}\n"

    def deploy(self) -> None:
        """Ship the example without its environments."""
        super().deploy()
        lines, status = len(self.file.read_text().splitlines()), self.http.get("/").status_code
        self.report(f"{lines} lines, 1 command, no password typed: status {status} from a migrated table")
        assert (lines, status) == (9, 200)

    def staging(self) -> None:
        """Ship a new commit to staging, which shares neither data nor secrets with production."""
        shutil.copy(EXAMPLES / self.name / self.file.name, self.file)
        self._git("init", "-q")
        self._commit("ENV IMAGE_VARIANT=next")
        assert STAGING in self.server.type("ship", str(self.file), "--env", "staging")
        self.write("staged", STAGING)
        assert (self.read(STAGING), self.read()) == ({"staged"}, self.records)
        for variable in ("DATABASE_URL", "DJANGO_SECRET_KEY"):
            theirs = self.server.type("exec", "shop-staging/web", "--", "printenv", variable)
            assert theirs != self.run("web", "printenv", variable)
        rows = [line.split()[:2] for line in self.server.type("status").splitlines()]
        assert rows.index(["shop/web", "production"]) < rows.index(["shop-staging/web", "staging"])

    def promote(self) -> None:
        """Give production the images of staging under load: equal digests, no build, no layer, no failed request."""
        before, blobs = self._digests("shop"), self._blobs()
        assert blobs
        with self._load() as results:
            self.server.type("ship", str(self.file), "--from", "staging")
        steps = [line.split()[0] for line in self.server.last_errors.splitlines() if line.strip()]
        assert "taken" in steps
        assert not {"built", "sent"} & set(steps)
        assert self._digests("shop") == self._digests("shop-staging") != before
        assert self._blobs() == blobs
        assert results.keys() == {"ok"}, results
        self.report(
            f"{len(self._digests('shop'))} equal digests, {steps.count('built')} builds, "
            f"{len(self._blobs() - blobs)} layers sent; requests: {dict(results)}"
        )
        assert self.run("web", "printenv", "IMAGE_VARIANT") == "next\n"
        self._commit("ENV IMAGE_VARIANT=untested")
        with pytest.raises(AssertionError, match="and this folder is at"):
            self.server.type("ship", str(self.file), "--from", "staging")
        self._git("reset", "-q", "--hard", "HEAD^")
        self.server.type("down", "shop-staging")
        self.server.type("images", "prune", "--yes")
        self.server.type("restart", "shop/web")
        self.check_records()

    def failed_release(self) -> None:
        """A migration that fails leaves the old replicas serving."""
        text = self.file.read_text()
        self.file.write_text(text.replace("migrate]", "migrate, missing]").replace("env: {", "env: {NEW: 1, "))
        with self._load() as results, pytest.raises(AssertionError, match="No installed app with label 'missing'"):
            self.deploy_file()
        assert results.keys() == {"ok"}, results
        self.file.write_text(text)
        self.deploy_file()
        assert "failed" not in self.server.last_errors + self.server.type("status", "shop") + self.server.type("status")
        self.check_records()

    def rotate(self) -> None:
        """Give the database a new password under load. Only the app restarts."""
        former, container = self._password(), self.server.replicas("shop/db")[0]["container"]
        with self._requests(self.request) as results:
            rotate_secret(self, "shop/db", "web")
        failed = [index for index, (_, is_ok) in enumerate(results) if not is_ok]
        failing_s = results[failed[-1] + 1][0] - results[failed[0] - 1][0] if failed else 0.0
        self.report(f"{len(failed)} of {len(results)} requests failed, within {failing_s:.1f} s")
        password = self._password()
        assert (self._can_log_in(former), self._can_log_in(password)) == (False, True)
        assert self.server.replicas("shop/db")[0]["container"] == container
        assert password not in self.server.type("logs", "shop") + self.server.type("events") + self.server.log_end()
        self.check_records()
        assert failing_s <= ROTATION_LIMIT_S

    def interrupted_rotations(self) -> None:
        """Kill the node before and after the database gets the password; undo a rotation; deploy the file again."""
        self._allow_kills()
        for point in PASSWORD_POINTS:
            former = self._password()
            kill_at(self.server, point)
            rotate_secret(self, "shop/db", "web", self._start_after_kill)
            assert not self._can_log_in(former)
            self.check_records()
        self.server.type("rollout", "undo", "shop")
        assert self._password() == former
        self.check_records()
        self.deploy_file()
        assert self._password() == former

    def refused_rotation(self) -> None:
        """A database that cannot store the password keeps the old one, and so does the app."""
        former = self._password()
        self._sql("alter database postgres set default_transaction_read_only = on")
        with self._requests(self.request) as results:
            self.server.type("secret", "rotate", "shop/db", "--random")
            wait_for_roll_back(self, "web", "db refuses the change of its password shop/db")
        self._sql("alter database postgres reset all")
        assert (self._password(), all(is_ok for _, is_ok in results)) == (former, True)

    def killed_upgrades(self) -> None:
        """Kill the node at each step of an upgrade, while a client writes."""
        self._allow_kills()
        self._fill(KILLED_UPGRADE_MB)
        self.file.write_text(self.file.read_text().replace("postgres: 17", "postgres: 18"))
        for point in (step.format(major=18) for step in (*BEFORE_SWITCH, *AFTER_SWITCH)):
            kill_at(self.server, point)
            with self._writer(f"killed at {point!r}"):
                with pytest.raises(AssertionError):  # the client loses its connection
                    self.when_free("ship", str(self.file), "--yes")
                self._start_after_kill()
                self.server.wait(self._has_upgrade_ended, "the end of the upgrade", 60)
            major = self._major()
            self.figures[-1] += f"; version {major} serves"
            assert major == (18 if point in AFTER_SWITCH else 17)
            if major == 18:
                self.when_free("restore", "shop/db", "--undo", "--yes")
                self.records = self.read()

    def large_data(self) -> None:
        """Store the data for the next step."""
        self._fill(UPGRADE_MB)

    def major_upgrade(self) -> None:
        """Change only the version, while a client writes. The image of 18 has its volume at another path."""
        self.file.write_text(self.file.read_text().replace("postgres: 17", "postgres: 18"))
        size_mb = int(self._sql("select pg_database_size('shop') >> 20"))
        assert (self._major(), size_mb >= UPGRADE_MB) == (17, True)
        with self._writer(f"{size_mb} MiB from 17 to 18"):
            self.when_free("ship", str(self.file), "--yes")
        assert (self._major(), self._sql("select count(*) from history")) == (18, str(UPGRADE_MB * ROWS_PER_MB))
        self._sql("drop table history")
        self.use()

    def sources(self) -> None:
        """Give the image a layer with a few megabytes of source code, as a real project has. Invite a laptop."""
        self.server.open_api()
        self._sql("drop table if exists history")
        shutil.copytree(ROOT / "zlayer", self.file.parent / "shop" / "vendor", ignore=_other_than_python)
        (self.file.parent / "shop" / "urls.py").write_text(URLS.read_text() + GREETING)
        self.dockerfiles[0].write_text(f"{self.dockerfiles[0].read_text()}COPY shop /app/shop\n")
        self.deploy_file()
        invitation = self.server.type("ctx", "invite", "ann", "--deployment", self.name)
        self.server.type_on_laptop(*shlex.split(invitation)[1:], folder=self.file.parent)

    def changed_line(self, *, is_beside_docker: bool = False) -> None:
        """Change one line and ship it under load, from the laptop: uploads by the unix socket are not compressed."""
        urls, text = self.file.parent / "shop" / "urls.py", f"hello{secrets.token_hex(4)}"
        urls.write_text(URLS.read_text() + GREETING.replace("hello", text))
        blobs, live_s = self._blobs(), []

        def request() -> None:
            if self.http.get("/greeting").raise_for_status().json() == {"text": text}:
                live_s.append(time.monotonic() - started_at)

        started_at = time.monotonic()
        with self._requests(request) as results:
            started_at = time.monotonic()
            shipped = self.server.type_on_laptop(
                "ship", str(self.file), folder=self.file.parent, is_beside_docker=is_beside_docker
            )
        export_s = sum(map(int, re.findall(r"(\d+) s to export it", shipped)))
        sent = re.search(r"sent +1 new layer, ([\d.]+) MiB", shipped)
        assert sent is not None
        layer = max(self._blobs() - blobs, key=lambda path: path.stat().st_size)
        source_mb = sum(path.stat().st_size for path in urls.parent.rglob("*.py")) / 2**20
        image_mb, failed = int(self.run("web", "du", "-smx", "/usr").split()[0]), sum(not ok for _, ok in results)
        self.report(
            f"image of {image_mb} MiB: live after {live_s[0]:.1f} s, {export_s} s of them for the export; "
            f"{sent[1]} MiB sent for a layer of {source_mb:.1f} MiB; {failed} of {len(results)} requests failed"
        )
        assert image_mb >= IMAGE_MB
        assert layer.read_bytes().startswith(GZIP_OR_ZSTD)
        assert float(sent[1]) < source_mb / 2
        assert failed == 0
        assert live_s[0] <= LIVE_LIMIT_S

    def classic_store(self) -> None:
        """Replace Docker by one with its classic image store, and ship its first build."""
        self.server.start_docker("classic")
        self.deploy_file()

    def changed_line_classic(self) -> None:
        """Docker pushes the new layer from its classic image store to `ship`."""
        self.changed_line(is_beside_docker=True)

    def changed_line_saved(self) -> None:
        """Docker cannot reach `ship`, and saves the whole image."""
        self.changed_line()

    def log_flood(self) -> None:
        """Send 5,000 lines per second to a collector, beside the shop."""
        check_log_flood(self, "example/shop:1")

    @contextlib.contextmanager
    def _requests(self, request: Callable[[], object]) -> Iterator[list[tuple[float, bool]]]:
        """Repeat the request, from a success before the block to one after it. Yields the end and success of each."""
        results: list[tuple[float, bool]] = []
        is_over = threading.Event()

        def send() -> None:
            while not is_over.wait(0.1):
                try:
                    request()
                except httpx.HTTPError:
                    results.append((time.monotonic(), False))
                else:
                    results.append((time.monotonic(), True))

        with self.in_background(send):
            try:
                self.server.wait(lambda: results and results[0][1], "the first request", 40)
                yield results
                count = len(results)
                self.server.wait(lambda: len(results) > count + 1 and results[-1][1], "a later request", 120)
            finally:
                is_over.set()

    @contextlib.contextmanager
    def _writer(self, title: str) -> Iterator[None]:
        """Store records through the app. Check that no acknowledged one is lost, and the longest pause between two."""
        unsure: set[str] = set()  # a write that failed may have been stored

        def write() -> None:
            unsure.add(record := f"load{secrets.token_hex(6)}")
            self.write(record)
            self.records.add(record)

        with self._requests(write) as results:
            yield
        stored, times = self.read(), [at for at, is_ok in results if is_ok]
        pause_s = max(later - earlier for earlier, later in itertools.pairwise(times))
        lost = self.records - stored
        self.report(f"{title}: {len(times)} rows acknowledged, {len(lost)} lost; unavailable for {pause_s:.1f} s")
        self.records |= unsure & stored
        assert stored == self.records
        assert pause_s <= UPGRADE_LIMIT_S

    def _allow_kills(self) -> None:
        if not self.server.preparation:
            prepare_kills(self.server)
            self.server.stop_server()
            self.server.start(warm=False)

    def _start_after_kill(self) -> None:
        wait_for_kill(self.server)
        self.server.start(warm=False)

    def _has_upgrade_ended(self) -> bool:
        events = [line for line in self.server.zlayer("events", "shop").stdout.splitlines() if " upgrade " in line]
        return bool(re.search("(stays at|runs) PostgreSQL", events[-1]))

    def _sql(self, statement: str) -> str:
        return self.run("db", "psql", "-U", ADMIN, "-d", "shop", "-qAtc", statement).strip()

    def _major(self) -> int:
        return int(self._sql("show server_version_num")) // 10000

    def _fill(self, size_mb: int) -> None:
        self._sql(f"drop table if exists history; {HISTORY.format(rows=size_mb * ROWS_PER_MB)}; checkpoint")

    def _password(self) -> str:
        return str(urlsplit(self.run("web", "printenv", "DATABASE_URL")).password)

    def _can_log_in(self, password: str) -> bool:
        login = 'PGPASSWORD=$(cat) psql -wh "$(hostname)" -Atc "select 1" 2>&1 || :'
        output = self.run("db", "sh", "-c", login, piped=password)
        assert output == "1\n" or "password authentication failed" in output, output
        return output == "1\n"

    def _digests(self, deployment: str) -> dict[str, str]:
        revisions = json.loads(self.server.type("rollout", "history", deployment, "-o", "json"))
        changes = [change for revision in reversed(revisions) for change in revision["fields"]]
        return {change["field"]: change["after"] for change in changes if change["field"].endswith(".image")}

    def _blobs(self) -> set[Path]:
        return set(self.server.data.glob("content/blobs/sha256/*"))

    def _commit(self, line: str) -> None:
        self.dockerfiles[0].write_text(f"{self.dockerfiles[0].read_text()}{line}\n")
        self._git("add", ".")
        self._git("-c", "user.name=Ann", "-c", "user.email=ann@example.com", "commit", "-qm", line)

    def _git(self, *words: str) -> None:
        run_client("git", "-C", str(self.file.parent), *words)


class Databases(WithoutCompose):
    """MySQL, MariaDB and Redis. Each has every record, and its clients know only the URL."""

    name = "databases"
    steps = ("deploy", "use", "restart", "rotate", "failed_rotation", "backup", "restore")
    with_data = ("mysql", "maria", "cache")
    restic = "newest"

    @classmethod
    def images(cls) -> set[str]:
        return {"mysql:8.4", "mariadb:10.11", "redis:7"}

    def sql(self, statement: str) -> list[str]:
        """Return the output of each SQL server."""
        outputs = []
        for url in map(urlsplit, self.run("sql-client", "printenv", "MYSQL_URL", "MARIA_URL").split()):
            login = (f"-h{url.hostname}", f"-P{url.port}", f"-u{url.username}", f"-D{url.path[1:]}")
            outputs.append(
                self.run("sql-client", "env", f"MYSQL_PWD={url.password}", "mysql", *login, "-NBe", statement)
            )
        return outputs

    def redis(self, *words: str) -> str:
        script = 'exec redis-cli -e --no-auth-warning -u "$REDIS_URL" "$@"'
        return self.run("redis-client", "sh", "-c", script, "sh", *words)

    def install(self) -> None:
        self.sql("create table orders (name varchar(40) primary key)")

    def write(self, record: str) -> None:
        self.sql(f"insert into orders values ('{record}')")  # noqa: S608
        assert self.redis("sadd", "orders", record) == "1\n"

    def read(self) -> set[str]:
        mysql, maria = (set(output.split()) for output in self.sql("select name from orders"))
        assert mysql == maria == set(self.redis("smembers", "orders").split())
        return mysql

    def damage(self) -> None:
        self.sql("truncate table orders")
        self.redis("flushall")

    def try_features(self) -> None:
        assert self.redis("config", "get", "maxmemory").split() == ["maxmemory", str(100 << 20)]
        assert "NOAUTH" in self.run("redis-client", "redis-cli", "-h", "cache", "ping")

    def rotate(self) -> None:
        """Change every password, and undo one change. The SQL servers restart only for that of their root."""
        containers = self._containers()
        for server in ("mysql", "maria"):
            former = self.run("sql-client", "printenv", f"{server.upper()}_URL")
            rotate_secret(self, f"databases/{server}", "sql-client")
            assert self.run("sql-client", "printenv", f"{server.upper()}_URL") != former
            self.check_records()
        self.server.type("rollout", "undo", self.name)
        assert self.run("sql-client", "printenv", "MARIA_URL") == former
        assert self._containers() == containers
        for secret, client in (("mysql.root", "mysql"), ("maria.root", "maria"), ("cache", "redis-client")):
            rotate_secret(self, f"databases/{secret}", client)
        self.check_records()

    def failed_rotation(self) -> None:
        """A client that crashes with the new password is rolled back, and the database with it."""
        with self.edited() as services:
            script = "case $MYSQL_URL in *crash*) exit 1;; esac; exec sleep infinity"
            services["sql-client"]["command"] = {"args": ["sh", "-c", script]}
        self.deploy_file()
        with pytest.raises(AssertionError, match="only passwords of printable ASCII"):
            self.server.type("secret", "rotate", "databases/mysql", piped="two\nlines")
        self.server.type("secret", "rotate", "databases/mysql", piped='crash: it\'s \\ "$HOME" `id` #x')
        wait_for_roll_back(self, "sql-client", "crashed")
        self.check_records()

    def when_free(self, *argv: str) -> str:
        """A restore must report the exact number of rows."""
        output = super().when_free(*argv)
        if argv[0] == "restore" and argv[1] != "databases/cache":
            assert f"1 table, {len(self.records)} rows" in output + self.server.last_errors
        return output

    def _containers(self) -> list[str]:
        return [self.server.replicas(f"databases/{server}")[0]["container"] for server in ("mysql", "maria")]
