"""Some steps of `tests/histories/recovery/story.py` on real nodes, with PostgreSQL, restic and MinIO."""

import contextlib
import itertools
import json
import shutil
import subprocess
from pathlib import Path

from rig.data.postgres import write_postgres_image
from rig.data.s3_gateway import S3Gateway
from rig.data.s3_target import KEY, SECRET, S3Server
from rig.earlier_release import ROOT
from rig.instance import Instance
from rig.namespaces import Namespaces
from rig.specs import deployment

LOGIN = f"{KEY}\n{SECRET}\n"
WAIT_S = 400
_INSERT = "create table if not exists orders (n int); insert into orders values"


class RealStory(contextlib.ExitStack):
    """`node` is production. The machines and MinIO are removed at the end."""

    def __init__(self, folder: Path, *, is_continuous: bool) -> None:
        super().__init__()
        self.folder, self._is_continuous, self._numbers = folder, is_continuous, itertools.count(1)
        self.address, self.name, self.branch = S3Server.address, "db", ""
        self.gateways: dict[Instance, S3Gateway] = {}

    def begin(self, program: Path = ROOT, **services: object) -> None:
        self._space, self._image = Namespaces(), write_postgres_image(self.folder / "image")
        self.callback(self._space.close)
        self.enter_context(S3Server(self.folder / "s3", self._space))
        self.node = self.new_machine()
        self.node.program = program
        self.node.start()
        self.deploy(**services)
        self.write()
        self.run("backup", "target", "add", "offsite", self.address, "--all", piped=LOGIN)
        (self.folder / "key").write_text(self.run("backup", "key"))
        self.wait_until_good()

    def new_machine(self) -> Instance:
        machine = self.enter_context(Instance())
        self.gateways[machine] = self.enter_context(S3Gateway(machine.space, self._space))
        return machine

    def run(self, *words: str, piped: str | None = None) -> str:
        return self.node.zlayer(*words, piped=piped, timeout_s=WAIT_S).stdout

    def deploy(self, **services: object) -> None:
        db = {
            "image": {"name": self._image},
            "env": {"PGDATA": "/data/db"},
            "volumes": [{"name": "data", "target": "/data"}],
            "health": {"start_grace": "3m", "check": {"type": "command", "command": ["pg_isready"]}},
            "update": {"min_healthy_time": "0s"},
            "backup": {"proof": {"every": "never"}} | ({"continuous": {"every": "10s"}} if self._is_continuous else {}),
        }
        self.run("deploy", str(self.node.spec_file(deployment("shop", **{self.name: db}, **services))), "--yes")

    def sql(self, statement: str, node: Instance | None = None) -> str:
        return (node or self.node).zlayer("exec", f"shop/{self.name}", "--", "psql", "-qtAc", statement).stdout.strip()

    def write(self, node: Instance | None = None) -> None:
        self.sql(f"{_INSERT} ({next(self._numbers)})", node)

    def rows(self, node: Instance | None = None) -> list[str]:
        return self.sql("select n from orders order by 1", node).split()

    def wait_until_good(self) -> None:
        """Wait for `status`, and for the end of the interval."""
        self.node.wait(lambda: json.loads(self.node.api("GET", "/api/v1/data-backups").body)["good"], "good", WAIT_S)
        self.wait_until_uploaded(self.node)

    def wait_until_uploaded(self, node: Instance) -> None:
        def is_uploaded() -> bool:
            path = f"/api/v1/deployments/shop/services/{self.name}/backups/continuous"
            return any(one["until"] > now for one in json.loads(node.api("GET", path).body)["targets"][0]["spans"])

        if self._is_continuous:
            now = float(self.sql("select extract(epoch from clock_timestamp())", node))
            node.wait(is_uploaded, "the upload", WAIT_S)

    def restore_state(self, machine: Instance, *options: str) -> subprocess.CompletedProcess[str]:
        words = ["backup", "restore", "--from", self.address, "--key-file", str(self.folder / "key"), "--yes", *options]
        words += [*machine.folders(), "--config-dir", str(machine.config), "--instance", machine.tag]
        argv = machine.space.enter([*machine.command(), *words])
        done = subprocess.run(argv, input=LOGIN, capture_output=True, text=True, timeout=WAIT_S)
        print(done.stdout, done.stderr)
        return done

    def recover_on(self, machine: Instance, *options: str) -> Instance:
        restored = self.restore_state(machine, *options)
        if self.branch:
            assert (restored.returncode, f"--at {self.branch}" in restored.stderr) == (1, True), restored
            restored, self.branch = self.restore_state(machine, "--at", self.branch, *options), ""
        assert restored.returncode == 0, restored.stderr
        self.warnings = restored.stderr
        machine.start(ready=False)
        machine.wait(lambda: machine._is_ready() or not machine.zlayer("node", "confirm", check=False), "ready", WAIT_S)
        done = machine.zlayer("restore", "--all", timeout_s=WAIT_S)
        print(done.stdout, done.stderr)
        return machine

    def power_off(self, machine: Instance) -> None:
        machine.kill_server()
        machine.simulate_reboot()
        shutil.rmtree(machine.run)

    # -- steps: each ends with the rows that a recovery must return ----------------------------------------------------

    def backup(self) -> None:
        self.write()
        self.run("backup", "create", f"shop/{self.name}")

    def restore(self) -> None:
        self.write()
        self.run("restore", f"shop/{self.name}", "--yes")

    def undo(self) -> None:
        self.run("restore", f"shop/{self.name}", "--undo", "--yes")

    def load(self) -> None:
        dump = f"CREATE TABLE orders (n int);\nINSERT INTO orders VALUES ({next(self._numbers)});\n"
        self.run("db", "load", f"shop/{self.name}", "--yes", piped=dump)

    def rename(self) -> None:
        self._moment = self.sql("select clock_timestamp()"), self.rows()
        self.write()
        self.name = "main"
        self.deploy()

    def restore_moment(self) -> None:
        self.run("restore", f"shop/{self.name}", "--at", self._moment[0], "--yes")
        assert self.rows() == self._moment[1]

    def wipe(self) -> None:
        self.run("stop", "shop")
        shutil.rmtree(self.node.data / "volumes/shop/data/db")
        self.run("start", "shop")
        self.write()

    def recreate(self) -> None:
        self.run("down", "shop", "--yes")
        self.run("volume", "rm", "shop/data", "--yes")
        self.deploy()
        self.write()

    def move_target(self) -> None:
        self.address += "-new"
        self.run("backup", "target", "add", "offsite", self.address, piped=LOGIN)

    def new_key(self) -> None:
        (self.folder / "key").write_text(self.run("backup", "key", "--new"))
        self.run("backup", "target", "add", "offsite", "--all")  # `status` is good again when the state is there

    def rehearsal(self) -> None:
        self.spare = self.recover_on(self.new_machine(), "--rehearsal")
        assert self.rows(self.spare) == self.rows()
        self.write(self.spare)
        self.spare.stop_server()

    def drill(self) -> None:
        self.spare = self.recover_on(self.new_machine())
        self.write(self.spare)
        assert "the former key still opens" in self.spare.zlayer("backup", "key", "--new", timeout_s=WAIT_S).stderr
        self.spare.zlayer("backup", "create", f"shop/{self.name}", timeout_s=WAIT_S)
        self.spare.stop_server()
        self.backup()
        self.branch = "original"

    def settle(self) -> None:
        self.run("backup", "target", "add", "offsite", "--all")  # lists the target at once
        command = f"zlayer node confirm --branch {self.branch}"
        self.node.wait(lambda: command in self.node.api("GET", "/api/v1/problems").body.decode(), "the fork", WAIT_S)
        print(self.node.zlayer("status", check=False).stdout)
        for words in ((), ("--branch", "0a1b2c3d")):
            assert self.node.zlayer("node", "confirm", *words, check=False).returncode == 1
        print(self.run(*command.split()[1:]))
        self.branch = ""

    def recovery(self, machine: Instance | None = None) -> None:
        rows, self.replaced = self.rows(), self.node
        self.power_off(self.node)
        self.node = self.recover_on(machine or self.new_machine())
        assert self.rows() == rows

    def move_to_used_machine(self) -> None:
        self.backup()
        self.recovery(self.spare)
        formers = [one for volume in self.node.json("volume", "ls") for one in volume["formers"]]
        assert [one["left_s"] for one in formers if "another branch" in one["why"]] == [None]

    def old_server_returns(self) -> None:
        self.branch = self.node.json("backup", "ls", f"shop/{self.name}")[0]["stamp"]["writer"]
        self.replaced.start()
        self.replaced.zlayer("rollout", "status", "shop", timeout_s=WAIT_S)
        self.write(self.replaced)
        self.replaced.zlayer("backup", "create", f"shop/{self.name}", timeout_s=WAIT_S)
        self.power_off(self.replaced)

    def older_state(self) -> None:
        file = self.run("backup", "create").split()[-1]
        self.backup()
        rows = self.rows()
        self.node.stop_server()
        assert not self.node.run_on_machine(
            "backup", "restore", file, "--yes", "--config-dir", str(self.node.config)
        ).returncode
        self.node.start()
        assert self.rows() == rows
