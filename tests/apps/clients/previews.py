"""Previews of a Django shop with production's masked data, shipped from a laptop, a CI job and a coding agent."""

import contextlib
import json
import os
import shlex
import shutil
import sqlite3
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import httpx
import yaml
from rig.cli.mcp_client import CLIENT, PACKAGES
from rig.instance import PYTHON
from rig.security.issuer import MAIN, PULL_REQUEST, REQUEST_SECRET, Issuer

from apps.app import NO_EXAMPLES, App, run_client
from apps.images.publish import write_to_registry
from apps.server import CLIENT_ADDRESS, COMMAND_LIMIT_S
from zlayer.model.storage.database_logins import ADMIN
from zlayer.node.runtime.protocol import CONTAINER_ID

DATA_MB = 1000
ANSWER_LIMIT_S, WAKE_LIMIT_S, MEMORY_LIMIT_MB = 15, 5, 10
MAX_PREVIEWS = 10  # the default of `max`
LOGIN = ("ann", "open-sesame")
ROWS_PER_MB = 855  # of HISTORY: 7 rows fill a page
HISTORY = "create table history as select n, repeat(md5(n::text), 32) as entry from generate_series(1, {rows}) n"
MIGRATION = """\
from django.db import migrations
class Migration(migrations.Migration):
    dependencies = [("shop", "0001_initial")]
    operations = [migrations.RunSQL("alter table shop_order add column coupon text")]
"""
HAS_COUPON = "select count(*) from information_schema.columns where column_name = 'coupon'"
SOON_ASLEEP = {"scale": {"min": 0, "max": 1, "idle": "5s"}}
_WEB = {"name": "web", "protocol": "https", "port": 8000, "expose": "public"}
_PORT = {"name": "raw", "protocol": "tcp", "port": 8001, "expose": "public", "listen": 2222}
# What a branch writes for its service `web`, by a part of the reason for the refusal
REFUSED = {
    "cannot have the host": {"endpoints": [{**_WEB, "host": "pay.example.com"}]},
    "can be public": {"endpoints": [_WEB, _PORT]},
    "shop/db is not granted to shop-preview": {"env": {"PASSWORD": "$S:shop/db"}},
    "for-all is not granted to shop-preview": {"env": {"PASSWORD": "$S:for-all"}},
    "no variable of the node": {"env": {"PASSWORD": "$E:TOKEN"}},
    "the folder /srv/shop": {"volumes": [{"host": "/srv/shop", "target": "/data"}]},
    "/dev/fuse": {"devices": ["/dev/fuse"]},
    "SYS_ADMIN": {"capabilities": {"add": ["SYS_ADMIN"]}},
    "all privileges": {"privileged": True},
    "port 5432": {"network": {"host_ports": [5432]}},
    "nothing of the node, such as the network": {"network": {"host": True}},
}


class Previews(App):
    """A record is a row in production's PostgreSQL. Previews have `masked` in its place."""

    name = "previews"
    data_outside = ("web:/app/media",)  # its file has no volume for the uploads
    projects = NO_EXAMPLES
    steps = ("deploy", "use", "masked", "guards", "ci", "agent", "worker", "sleep", "expiry", "large")
    timed_steps = ("sleep", "large")
    restic = "newest"
    is_website = True

    @classmethod
    def images(cls) -> set[str]:
        return {"example/shop:1", "postgres:17", "redis:7"}

    def write(self, record: str) -> None:
        self.http.post("/", data={"price": 7}, files={"receipt": (record, record)}).raise_for_status()

    def read(self) -> set[str]:
        return _receipts(self.http.get("/"))

    def damage(self) -> None:
        self.http.delete("/").raise_for_status()

    # -- steps -----------------------------------------------------------------------------------------------------

    def deploy(self) -> None:
        """Ship production, and give the laptop a key for previews."""
        shutil.copytree(self.projects / self.name, self.file.parent)
        self._git("init", "-q", "-b", "main")
        self._commit()
        for image in self.images():
            write_to_registry(self.server.storage, image)
        self.server.open_api()
        self.server.start_docker()
        self.server.type("secret", "set", "preview-users", "--grant", "shop-preview", piped=":".join(LOGIN))
        self.deploy_file()
        invitation = self.server.type("ctx", "invite", "agent", "--deployment", "shop", "--previews")
        self._laptop(*shlex.split(invitation)[1:])

    def masked(self) -> None:
        """The branch's file asks for unmasked data, no login and more resources, and gets production's policy."""
        assert "backup target add" in self._refused("ship", "--preview", "greedy")
        self.server.type("backup", "target", "add", "disk", str(self.server.backups))
        self.when_free("backup", "create", "shop/db")
        policy = {"host": "*.example.com", "prepare": "none", "keep": "99d", "max": 99, "allow": "0.0.0.0/0"}
        with self._branch("greedy", {"web": {"resources": {"memory": "9Gi"}}}, **policy, auth=None):
            shipped = self._laptop("ship", "--preview")
        assert "host, keep, max, auth, allow, prepare in environments.preview had no effect" in shipped
        assert "is removed 7 days after" in shipped
        assert self.http.get(_url("greedy")).status_code == 401
        page = self._get("greedy")
        assert (_receipts(page), page.headers["x-robots-tag"]) == ({"masked"}, "noindex")
        stored = yaml.safe_load(self.server.api("GET", "/api/v1/deployments/shop-preview-greedy/spec").body)
        limits = stored["services"]["web"]["resources"]
        assert (limits["memory"], limits["cpu_weight"]) == ("512Mi", 20)
        self._sql("shop", "checkpoint")
        found = run_client("grep", "-rlF", "-e", "\n".join(self.records), str(self.server.data / "volumes"))
        owners = {Path(path).relative_to(self.server.data).parts[1] for path in found.split()}
        self.report(f"grep finds the masked values in the volumes of: {', '.join(owners)}")
        assert owners == {"shop"}

    def guards(self) -> None:
        """Try with the key for previews what a branch must not do."""
        self.server.type("secret", "set", "for-all", "--random")
        self.server.type("secret", "grant", "for-all", "--all")
        for why, fields in REFUSED.items():
            with self._branch("try", {"web": fields}):
                assert why in self._refused("ship", "--preview")
        with self._branch("try", prepare=None, auth=None):
            refusal = self._refused("ship", "--preview")
        assert "add `prepare: JOB`" in refusal
        assert "add `auth` or `allow`" in refusal
        for command in ("ship", "ship --env staging", "down shop"):
            assert "may only change the previews of shop" in self._refused(*command.split())
        for command in ("exec shop/db -- true", "job run shop/mask", "restart shop", "backup create shop/db"):
            assert "role" in self._refused(*command.split())
        self._check_network()
        with self._small_disk():
            assert "the copy was not done: it needs" in self._refused("ship", "--preview", "try")
        assert self._list_previews() == ["shop-preview-greedy"]
        self._laptop("down", "shop-preview-greedy")
        self.check_records()

    def ci(self) -> None:
        """The job of a branch has only the preview of that branch; that of a fork has nothing."""
        issuer = Issuer(self.server.base, CLIENT_ADDRESS)
        with issuer.serving():
            rule = ("github", "acme/shop", "--deployment", "shop", "--previews", "--issuer", issuer.url)
            workflow = yaml.safe_load(self.server.type("access", "trust", "add", *rule, "--issuer-ca", str(issuer.ca)))
            job = {
                **self.server.laptop_variables("runner"),
                "ZLAYER_SERVER": workflow["jobs"]["deploy"]["steps"][-1]["with"]["server"],
                "ZLAYER_DEPLOYMENT": "shop",
                "ACTIONS_ID_TOKEN_REQUEST_URL": f"{issuer.url}/token?api-version=2.0",
                "ACTIONS_ID_TOKEN_REQUEST_TOKEN": REQUEST_SECRET,
                "SSL_CERT_FILE": str(issuer.ca),
            }
            push = {**MAIN, "ref": "refs/heads/from-ci"}
            forks = {
                "refs/pull/7/merge": PULL_REQUEST,
                "pull_request_target": {**push, "event_name": "pull_request_target"},
                "eve/shop": {**push, "repository": "eve/shop", "repository_id": "43"},
            }
            with self._branch("from-ci"):
                for why, issuer.job in forks.items():
                    assert why in self._refused("ship", "--preview=from-ci", env=job)
                issuer.job = push
                for command in ("ship", "ship --preview=other", "down shop", "logs shop"):
                    assert "from-ci" in self._refused(*command.split(), env=job)
                assert _url("from-ci") in self._laptop("ship", "--preview=from-ci", env=job)
            assert _receipts(self._get("from-ci")) == {"masked"}
            issuer.job = {**MAIN, "event_name": "delete"}
            self._laptop("down", "shop", "--preview=from-ci", env=job)
        assert self._list_previews() == []

    def agent(self) -> None:
        """The client of MCP's SDK ships a branch that lacks a variable, asks why, and then tries production."""
        assert (PACKAGES / "mcp").exists(), "the SDK is missing: make setup-long"
        calls = [("ship", {"options": ["--preview"]}), ("why", {"target": "shop-preview-mail"}), ("ship", {})]
        variables = {**self.server.laptop_variables("laptop"), "PYTHONPATH": str(PACKAGES)}
        with self._branch("mail", files={"shop/__init__.py": "import os\nSMTP_HOST = os.environ['SMTP_HOST']\n"}):
            output = run_client(PYTHON, "-c", CLIENT, str(self.file.parent), "agent", json.dumps(calls), env=variables)
        _, results = json.loads(output)
        for (tool, _), (_, text) in zip(calls, results, strict=True):
            print(f"--- {tool}\n{text}")
        assert [is_error for is_error, _ in results] == [True, False, True]
        assert "KeyError: 'SMTP_HOST'" in results[1][1]
        self.report("the agent has the cause after 2 calls")
        assert "may only change the previews of shop" in results[2][1]
        self._laptop("down", "shop-preview-mail")

    def worker(self) -> None:
        """Celery's connections to Redis and PostgreSQL do not keep a preview awake, and a request starts Celery."""
        production, queue = self._list_containers(), {"REDIS_URL": "${URL:queue}"}
        worker = {
            "image": {"build": "."},
            "command": {"args": ["celery", "-A", "shop", "worker", "--pool", "solo"]},
            "env": {"DATABASE_URL": "${URL:db}", "DJANGO_SECRET_KEY": "$R:secret-key", **queue},
        }
        web = {**SOON_ASLEEP, "env": queue}
        with self._branch(
            "totals", {"web": web, "worker": worker, "db": SOON_ASLEEP, "queue": {"redis": 7, **SOON_ASLEEP}}
        ):
            self._laptop("ship", "--preview")
        self._wait(lambda: self._list_containers() == production, "the preview to stop", 60)
        assert self._get("totals", "total").json() == {"total": 7}
        self._laptop("down", "shop-preview-totals")

    def sleep(self) -> None:
        """Ten previews stop. A request starts Django, which starts PostgreSQL."""
        production, before_mb = self._list_containers(), self._node_memory_mb()
        names = [f"idle-{number}" for number in range(MAX_PREVIEWS)]
        with self._branch("idle", {"web": SOON_ASLEEP, "db": SOON_ASLEEP}):
            for name in names:
                self._laptop("ship", "--preview", name, "--detach")
            assert "zlayer down shop-preview-idle-0" in self._refused("ship", "--preview", "eleventh")
        for name in names:
            self._laptop("rollout", "status", f"shop-preview-{name}")
        self._wait(lambda: self._list_containers() == production, "the previews to stop", 60)
        asleep = f"{MAX_PREVIEWS} previews of shop asleep"
        self._wait(lambda: asleep in self.server.zlayer("status", check=False).stdout, asleep, 20)
        more_mb = self._node_memory_mb() - before_mb
        self.report(
            f"{MAX_PREVIEWS} stopped previews: 0 processes, {more_mb:.1f} MB more than the node's {before_mb:.0f} MB"
        )
        with self._measured("the first request to a stopped preview") as took_s:
            assert _receipts(self._get(names[0])) == {"masked"}
        assert len(self._list_containers() - production) == 2
        assert more_mb <= MEMORY_LIMIT_MB
        assert took_s() <= WAKE_LIMIT_S

    def expiry(self) -> None:
        """Production shortens `keep`, and nothing of its previews is left."""
        assert all(self._find_remains().values())
        with self._branch("short", files={}, keep="1s"):
            self.deploy_file()
        try:
            self._wait(lambda: not self._list_previews(), "the previews to expire", 60)
            with contextlib.suppress(AssertionError):  # the next assertion names what is left
                self._wait(lambda: not any(self._find_remains().values()), "the last removals", 10)
        finally:
            self.deploy_file()
        remains = self._find_remains()
        self.report(
            "left of the expired previews: " + ", ".join(f"{len(found)} {kind}" for kind, found in remains.items())
        )
        assert not any(remains.values()), remains
        self.check_records()

    def large(self) -> None:
        """A preview with a migration and DATA_MB of data answers soon after its build, and production notices none."""
        self._sql("shop", HISTORY.format(rows=DATA_MB * ROWS_PER_MB))
        self.when_free("backup", "create", "shop/db")
        with self._production_queries() as queries:
            old_seeds = self._list_seeds()
            with self._measured("a new seed"):
                self._laptop("ship", "--preview", "earlier")  # gets the old seed, and starts its renewal
                self._wait(lambda: (now := self._list_seeds()) and now.isdisjoint(old_seeds), "the seed", 300)
            with self._branch("fix-cart", files={"shop/migrations/0002_coupon.py": MIGRATION}):
                took_s = self._ship_until_answer("fix-cart")
            self._laptop("ship", "--preview", "later")
        size_mb = int(self._sql("shop-preview-fix-cart", "select pg_database_size('shop')")) / 1e6
        self.report(f"a preview with {size_mb:.0f} MB answers {took_s:.1f} s after its build")
        self.report(f"queries to production: {len(queries)}")
        assert size_mb >= DATA_MB
        assert int(self._sql("shop-preview-fix-cart", "select sum(size) from pg_ls_waldir()")) < 100e6
        assert queries == []
        databases = ("shop-preview-fix-cart", "shop", "shop-preview-earlier", "shop-preview-later")
        assert [self._sql(name, HAS_COUPON) for name in databases] == ["1", "0", "0", "0"]
        assert self.read() == self.records
        assert took_s <= ANSWER_LIMIT_S

    # -- the developer ---------------------------------------------------------------------------------------------

    def _laptop(self, *argv: str, env: dict[str, str] | None = None, code: int = 0) -> str:
        return self.server.type_on_laptop(*argv, folder=self.file.parent, env=env, code=code)

    def _refused(self, *argv: str, env: dict[str, str] | None = None) -> str:
        return self._laptop(*argv, env=env, code=1)

    @contextlib.contextmanager
    def _branch(
        self, name: str, services: dict[str, Any] | None = None, files: dict[str, str] | None = None, **policy: object
    ) -> Iterator[None]:
        """Check out a branch with other keys in `environments.preview` (None removes one), and with other files in
        its image. By default, the image has one new file."""
        self._git("switch", "-q", "-C", name)
        deployment = yaml.safe_load(self.file.read_text())
        entry = deployment["environments"]["preview"] | policy | {"services": services}
        deployment["environments"]["preview"] = {key: value for key, value in entry.items() if value is not None}
        self.file.write_text(json.dumps(deployment, indent=1))
        with self.dockerfiles[0].open("a") as dockerfile:
            for path, text in ({"BRANCH": name} if files is None else files).items():
                (self.file.parent / Path(path).name).write_text(text)
                dockerfile.write(f"COPY {Path(path).name} /app/{path}\n")
        self._commit()
        try:
            yield
        finally:
            self._git("switch", "-q", "main")

    def _commit(self) -> None:
        self._git("add", ".")
        self._git("-c", "user.name=Ann", "-c", "user.email=ann@example.com", "commit", "-qm", "change")

    def _git(self, *words: str) -> None:
        run_client("git", "-C", str(self.file.parent), *words)

    def _get(self, branch: str, path: str = "") -> httpx.Response:
        return self.http.get(_url(branch) + path, auth=LOGIN).raise_for_status()

    def _ship_until_answer(self, branch: str) -> float:
        """Return the seconds from the end of the build, so with the upload, until a visitor gets the page."""

        def has_page() -> bool:
            with contextlib.suppress(httpx.HTTPError):
                return _receipts(self._get(branch)) == {"masked"}
            return False

        argv = ["timeout", str(COMMAND_LIMIT_S), PYTHON, "-m", "zlayer", "ship", "--preview"]
        place = {"cwd": self.file.parent, "env": self.server.laptop_variables("laptop"), "stdin": subprocess.DEVNULL}
        with subprocess.Popen(argv, stderr=subprocess.PIPE, text=True, **place) as ship:
            assert any(line.startswith("built ") for line in ship.stderr), "nothing was built"
            with self._measured("from the build to the answer") as took_s:
                self._wait(lambda: has_page() or ship.poll(), "the preview's page", 100)
            print(ship.stderr.read())
        assert ship.returncode == 0
        return took_s()

    # -- the operator ----------------------------------------------------------------------------------------------

    def _sql(self, deployment: str, statement: str) -> str:
        return self.server.type(
            "exec", f"{deployment}/db", "--", "psql", "-U", ADMIN, "-d", "shop", "-qAtc", statement
        ).strip()

    def _list(self, *command: str) -> list[str]:
        return self.server.zlayer(*command, "-o", "name").stdout.split()

    def _list_previews(self) -> list[str]:
        return [name for name in self._list("get", "deployments") if "-preview-" in name]

    def _list_seeds(self) -> set[str]:
        return {name.partition("/")[0] for name in self._list("volume", "ls") if name.startswith("shop-seed-")}

    def _check_network(self) -> None:
        """Another deployment reaches production's database, and the preview does not."""
        client = {"image": {"name": "postgres:17"}, "command": {"args": ["sleep", "infinity"]}, "stop": {"grace": "0s"}}
        self.server.deploy(json.dumps({"version": "v1", "deployment": "report", "services": {"db": client}}))
        ask = ("sh", "-c", "pg_isready -t 2 -h db.shop.zlayer.internal; true")
        assert "accepting connections" in self.server.type("exec", "report/db", "--", *ask)
        assert "no response" in self.server.type("exec", "shop-preview-greedy/db", "--", *ask)
        self.server.type("down", "report")

    @contextlib.contextmanager
    def _small_disk(self) -> Iterator[None]:
        """Put the volumes of the preview `try` on a file system that a copy of the seed would fill to 98 %."""
        (name,) = self._list_seeds()
        seed, disk = self.server.data / "volumes" / name, self.server.data / "volumes/shop-preview-try"
        size_kb = int(int(self.server.inside("du", "-sk", str(seed)).split()[0]) / 0.98)
        self.server.inside("sh", "-ec", f"mkdir -p {disk}; mount -t tmpfs -o size={size_kb}k disk {disk}")
        try:
            yield
        finally:
            self.server.inside("sh", "-ec", f"umount {disk}; rmdir {disk}")

    @contextlib.contextmanager
    def _production_queries(self) -> Iterator[list[str]]:
        """Yield a list that afterwards has the statements which production's server has logged meanwhile."""
        self._sql("shop", "alter system set log_statement = 'all'")
        self._sql("shop", "select pg_reload_conf()")

        def logged(mark: str) -> list[str]:
            self._sql("shop", f"select '{mark}'")
            lines = self.server.zlayer("logs", "shop/db", "--tail", "10000").stdout.splitlines()
            statements = [line for line in lines if "statement: " in line or "execute " in line]
            return statements if statements and mark in statements[-1] else []

        queries: list[str] = []
        before = self.server.wait(lambda: logged("start"), "the first mark in the log")
        yield queries
        after = self.server.wait(lambda: logged("end"), "the last mark in the log")
        queries += [line for line in after[len(before) :] if "select 'end'" not in line]

    def _list_containers(self) -> set[str]:
        """Return the containers that have a process or a monitor."""
        pids = self.server.container_pids() | set(self.server.space.processes())
        texts = (_read_process(pid, "cgroup") + _read_process(pid, "cmdline") for pid in pids)
        return {name for text in texts for name in CONTAINER_ID.findall(text)}

    @contextlib.contextmanager
    def _measured(self, what: str) -> Iterator[Callable[[], float]]:
        """Report how long the block takes. Yields a function that afterwards returns those seconds."""
        started_at = time.monotonic()
        yield lambda: took_s
        took_s = time.monotonic() - started_at
        self.report(f"{what}: {took_s:.1f} s at a load of {os.getloadavg()[0]:.1f}")

    def _wait(self, condition: Callable[[], object], what: str, timeout_s: float) -> None:
        """Wait with few checks, which would take CPU time from the node."""
        self.server.wait(lambda: condition() or time.sleep(0.25), what, timeout_s)

    def _node_memory_mb(self) -> float:
        """Return the private memory of the control process and the data plane. Shared pages would depend on others."""
        planes = (pid for pid in self.server.space.processes() if "zlayer-dataplane" in _read_process(pid, "cmdline"))
        lines = "".join(_read_process(pid, "status") for pid in {self.server.server_pid(), *planes}).splitlines()
        return sum(int(line.split()[1]) for line in lines if line.startswith(("RssAnon:", "RssShmem:"))) * 1024 / 1e6

    def _find_remains(self) -> dict[str, list[str]]:
        """Return everything that has the name of a preview. Events are history, and stay."""
        with contextlib.closing(sqlite3.connect(f"file:{self.server.data}/store.sqlite?mode=ro", uri=True)) as store:
            keys = [key for (key,) in store.execute("select key from live") if not key.startswith("decisions/")]
        lists = {
            "records": keys,
            "volumes": self._list("volume", "ls"),
            "secrets": self._list("secret", "ls"),
            "images": self._list("images", "ls"),
            "files": self.server.inside("find", str(self.server.data), "-maxdepth", "4").splitlines(),
        }
        marks = ("shop-preview-", ".preview.example.net")
        named = {kind: [one for one in found if any(mark in one for mark in marks)] for kind, found in lists.items()}
        return {**named, "layers": [str(path) for path in self.server.data.glob("layers/*/app/BRANCH")]}


def _url(branch: str) -> str:
    return f"https://{branch}.preview.example.net/"


def _receipts(page: httpx.Response) -> set[str]:
    return {order["receipt"] for order in page.raise_for_status().json()["orders"]}


def _read_process(pid: int, file: str) -> str:
    with contextlib.suppress(OSError):  # it has exited
        return Path(f"/proc/{pid}/{file}").read_text(errors="replace")
    return ""
