"""`release` of an app whose SQLite database is in a volume."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from rig.instance import Instance
from rig.specs import deployment, service

pytestmark = pytest.mark.root

# The app locks /data/running while it lives, and answers with the names of its tables
APP = """
import fcntl, http.server, signal, sqlite3, sys
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
fcntl.flock(lock := open("/data/running", "w"), fcntl.LOCK_SH)
class App(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        names = sqlite3.connect("file:/data/app.db?mode=ro", uri=True).execute("select name from sqlite_master")
        self.wfile.write(f"HTTP/1.0 200 OK\\r\\n\\r\\n{' '.join(name for name, in names)}".encode())
http.server.HTTPServer(("", 8080), App).serve_forever()
"""
# An unchanged service of another image, which has the file /data/working while it lives
WORKER = "trap 'rm /data/working; exit' TERM; : >/data/working; while :; do sleep 0.1; done"
PRINT_VERSION = "import os; print(os.environ['VERSION'])"
LOCK = "import fcntl, sqlite3; fcntl.flock(lock := open('/data/running', 'w'), fcntl.LOCK_EX | fcntl.LOCK_NB); "


def shop(version: int, release: str, worker_version: int = 1) -> str:
    web = service(
        command={"entrypoint": ["python3", "-c"], "args": [APP]},
        user="0",
        env={"VERSION": str(version)},
        volumes=[{"name": "data", "target": "/data"}],
        release=[release],
    )
    worker = service(f"web:v{worker_version}", user="0", endpoints=[], volumes=web["volumes"], health={})
    worker["command"] = {"entrypoint": ["sh", "-c"], "args": [WORKER]}
    return deployment("tables", web=web, worker=worker)


def migrate(statement: str, *, is_first: bool = False) -> str:
    """Return a migration that fails while the app runs."""
    no_worker = "" if is_first else "import os; assert not os.path.exists('/data/working'); "
    return f"{LOCK}{no_worker}sqlite3.connect('/data/app.db').execute({statement!r})"


def test_the_service_stops_for_the_migration_of_its_sqlite_and_returns_after_a_failed_one(shared: Instance) -> None:
    shared.deploy(shop(1, migrate("create table orders (n)", is_first=True)))
    assert shared.ask().body == b"orders"

    with ThreadPoolExecutor(1) as pool:
        deployed = pool.submit(shared.deploy, shop(2, migrate("create table users (n)")))
        answers = []
        while not deployed.done():
            answers.append(shared.ask())
    deployed.result()
    assert {(answer.status, answer.body) for answer in answers} <= {(200, b"orders"), (200, b"orders users")}
    assert shared.ask().body == b"orders users"

    shared.deploy(shop(2, migrate("create table only_the_release (n)")))
    shared.deploy(shop(2, migrate("drop table only_the_release"), worker_version=2))
    for version in (2, 3):
        failed = shared.deploy(shop(version, migrate("no statement"), worker_version=2), check=False)
        assert (failed.returncode, "syntax error" in failed.stderr) == (1, True), failed
        assert shared.ask().body == b"orders users"
    assert shared.zlayer("exec", "tables/web", "--", "python3", "-c", PRINT_VERSION).stdout == "2\n"
    shared.wait(lambda: [one["is_ready"] for one in shared.replicas("tables/worker")] == [True], "the worker")


def test_neither_an_undo_nor_an_operators_run_lets_the_app_run_beside_a_migration(shared: Instance) -> None:
    def deploy(release: str, *options: str) -> None:
        shared.zlayer("deploy", str(shared.spec_file(shop(1, release).replace("tables", "undone"))), *options)

    def is_held() -> bool:
        """The rollout has acted on the undo, which is revision 3, and the worker still waits."""
        has_acted = any(one["revision"] == 3 for one in shared.json("events", "undone") if one["kind"] == "rolling")
        return has_acted and "until web-release" in shared.zlayer("status", "undone", check=False).stdout

    data = shared.data / "volumes/undone/data"
    deploy(migrate("create table if not exists orders (n)", is_first=True))
    shared.zlayer("job", "run", "undone/web-release", "--wait")  # it gets no lock while the app runs

    wait = "import os, time; open('/data/begun', 'w')\nwhile not os.path.exists('/data/end'): time.sleep(0.1)"
    deploy(wait, "--detach")
    shared.wait((data / "begun").exists, "the migration")
    shared.zlayer("rollout", "undo", "undone", "--no-wait")
    shared.wait(is_held, "the end of the undo's first step")
    assert not (data / "working").exists()
    (data / "end").touch()
    shared.wait(lambda: (data / "working").exists() and shared.try_get("/") == 200, "the app")
    shared.zlayer("rollout", "status", "undone")


def test_a_service_without_sqlite_serves_during_its_release(shared: Instance) -> None:
    shared.deploy(shop(1, "pass").replace("tables", "uploads"))
    is_running = f"try: {LOCK}\nexcept BlockingIOError: exit(0)\nexit(1)"
    shared.deploy(shop(2, is_running).replace("tables", "uploads"))
