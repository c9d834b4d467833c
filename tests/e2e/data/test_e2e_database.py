"""PostgreSQL as a container's first process: commands that run beside it must not end its sessions.

PostgreSQL treats an unknown child that died by a signal as a crashed backend, and then closes every session.
"""

import os
import pty
import re
import select
import subprocess
import sys
from collections.abc import Iterator

import pytest
from rig.data.postgres import BINARIES, write_postgres_image
from rig.instance import ROOT, Instance
from rig.specs import deployment, service

pytestmark = pytest.mark.root

LOAD = "create temp table if not exists seen (n int); insert into seen select count(*) from seen;\n"
CHECK = "psql -qtc 'select 1' | cat; test ! -e /tmp/overloaded || psql -qtc 'select pg_sleep(20)' | cat; pg_isready -q"


class Database:
    """The replica `lab/db` with two busy sessions."""

    def __init__(self, node: Instance, image: str) -> None:
        self.node = node
        self.image = image
        node.deploy(self.spec(image))
        (replica,) = node.replicas("lab/db")
        script = node.base / "load.sql"
        script.write_text(LOAD)
        load = ["pgbench", "-n", "-c", "2", "-R", "40", "-T", "600", "-U", "postgres"]
        self._load = subprocess.Popen(
            node.space.enter(
                [str(BINARIES / load[0]), *load[1:], "-f", str(script), "-h", replica["address4"], "postgres"]
            ),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            text=True,
        )
        node.wait(lambda: self.sessions() == 2, "the load to begin")

    def spec(self, image: str, **others: dict[str, object]) -> str:
        """Return a deployment whose database runs this image; `others` are more services."""
        db = {
            "image": {"name": image},
            "endpoints": [{"name": "sql", "protocol": "tcp", "port": 5432}],
            "volumes": [{"name": "data", "target": "/data"}],
            "health": {
                "interval": "300ms",
                "timeout": "1s",
                "retries": 2,
                "check": {"type": "command", "command": CHECK},
            },
            "update": {"min_healthy_time": "0s", "healthy_deadline": "20s"},
        }
        return deployment("lab", db=db, **others)

    def sql(self, text: str) -> str:
        """Run SQL with psql in the replica and return the result."""
        return self.node.zlayer("exec", "lab/db", "--", "psql", "-qtAc", text).stdout.strip()

    def processes(self) -> str:
        """Return the processes in the replica."""
        return self.node.zlayer("exec", "lab/db", "--", "ps").stdout

    def sessions(self) -> int:
        """Return the number of open load sessions."""
        return int(self.sql("select count(*) from pg_stat_activity where application_name = 'pgbench'"))

    def assert_nothing_happened(self) -> None:
        """Assert that both sessions are open and that the log reports no crash."""
        assert self.sessions() == 2
        assert self._load.poll() is None
        text = self.node.zlayer("logs", "lab/db").stdout
        assert "ready to accept connections" in text
        assert re.search("signal|terminat|crash|recover", text) is None, text

    def close(self) -> None:
        self._load.terminate()
        self._load.communicate(timeout=10)


@pytest.fixture(scope="module")
def database(module_node: Instance, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Database]:
    found = Database(module_node, write_postgres_image(tmp_path_factory.mktemp("postgres")))
    yield found
    found.close()


def words(node: Instance, *argv: str) -> list[str]:
    return [sys.executable, "-m", "zlayer", "--socket", str(node.socket), "exec", *argv]


@pytest.mark.long
def test_a_command_that_takes_too_long_ends_no_session(database: Database) -> None:
    scripts = ["sleep 5; true", "psql -c 'select pg_sleep(20)' | cat", "(sleep 60 &); sleep 5 | sleep 5"]
    argv = words(database.node, "--timeout", "1s", "lab/db", "--", "sh", "-c")
    running = [subprocess.Popen([*argv, script], stderr=subprocess.DEVNULL, cwd=ROOT) for script in scripts]
    assert [one.wait(20) for one in running] == [124, 124, 124]
    database.assert_nothing_happened()


def test_a_terminal_that_is_closed_ends_no_session(database: Database) -> None:
    ours, childs = pty.openpty()
    argv = words(database.node, "-it", "lab/db", "--", "sh")
    child = subprocess.Popen(argv, stdin=childs, stdout=childs, stderr=childs, cwd=ROOT, start_new_session=True)
    os.close(childs)
    try:
        for prompt, answer in ((b"$ ", b"psql\n"), (b"postgres=#", b"")):
            output = b""
            while prompt not in output:
                assert select.select([ours], [], [], 20)[0], output
                output += os.read(ours, 4096)
            os.write(ours, answer)
    finally:
        os.close(ours)
        child.kill()
        child.wait()
    database.node.wait(lambda: not re.search("(?m) psql$", database.processes()), "psql to be gone")
    database.assert_nothing_happened()


def test_a_health_check_that_takes_too_long_ends_no_session(database: Database) -> None:
    node = database.node
    health = lambda: node.replicas("lab/db")[0]["health"]  # noqa: E731
    node.zlayer("exec", "lab/db", "--", "touch", "/tmp/overloaded")
    node.wait(lambda: health() == "unhealthy", "two checks to fail")
    node.zlayer("exec", "lab/db", "--", "rm", "/tmp/overloaded")
    node.wait(lambda: health() == "healthy", "a check to pass")
    database.assert_nothing_happened()


def test_adding_another_service_ends_no_session(database: Database) -> None:
    database.node.deploy(database.spec(database.image, web=service("web:v1")))
    database.assert_nothing_happened()


@pytest.mark.long
def test_a_dump_by_a_single_command_can_be_restored(database: Database, tmp_path) -> None:
    node = database.node
    database.sql("create table orders as select n, md5(n::text) from generate_series(1, 50000) n")
    tools = {"image": {"name": database.image}, "rtype": "job", "job": {"on_deploy": "register"}}
    node.deploy(database.spec(database.image, tools=tools | {"command": {"entrypoint": ["env"], "args": ["true"]}}))
    with (tmp_path / "dump").open("wb") as file:
        argv = [*node.command(), "run", "lab/tools", "--", "pg_dump", "-h", "db", "-v", "-Fc", "postgres"]
        done = subprocess.run(argv, stdout=file, stderr=subprocess.PIPE, cwd=ROOT, timeout=40, check=True)
    assert b"pg_dump: dumping contents" in done.stderr
    restored = subprocess.check_output([BINARIES / "pg_restore", "-f", "-", tmp_path / "dump"], text=True)
    assert len(re.findall(r"(?m)^\d+\t[0-9a-f]{32}$", restored)) == 50000


@pytest.mark.long
def test_an_update_to_a_missing_image_ends_no_session(database: Database) -> None:
    done = database.node.deploy(database.spec(f"{database.image}x"), check=False, timeout="10s")
    assert done.returncode != 0
    database.assert_nothing_happened()


@pytest.mark.parametrize("end", [Instance.stop_server, pytest.param(Instance.kill_server, marks=pytest.mark.long)])
def test_a_restart_of_the_node_during_a_health_check_ends_no_session(database: Database, end) -> None:
    node = database.node
    node.zlayer("exec", "lab/db", "--", "touch", "/tmp/overloaded")
    node.wait(lambda: "psql -qtc select pg_sleep" in database.processes(), "a check to be under way")
    end(node)
    node.start()
    node.zlayer("exec", "lab/db", "--", "rm", "/tmp/overloaded")
    database.assert_nothing_happened()
