"""A world for histories on real nodes: a server and three workers with PostgreSQL, driven by the command line.

Each row is a marked text, so the rows of a copy can be read from its files without starting a server on it.
"""

import asyncio
import contextlib
import itertools
import json
import re
import shutil
import subprocess
import tempfile
import time
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path
from typing import Any

from rig.cluster import Cluster, Machine, cluster_of
from rig.data.postgres import BINARIES, write_postgres_image
from rig.waiting import DEADLINE_S

from histories.edits import MAX_FORMAT, SECRET, Parts, apply_edits
from histories.rules import PREVIEW_ROW, WORKERS, Answer, Run, ViolationError, is_lasting, is_other
from histories.steps import Step, has_moments
from zlayer.model.storage.moments_core import format_utc

STANDBY = {"plain": {}, "streaming": {"standby": {"synchronous": False}}, "copied": {"standby": {"every": "1m"}}}
ASKING = ("restore", "down", "rollout undo", "volume release", "volume move", "volume rm", "node lost", "node rm")
QUIET_S = 200.0
WRITE_S = 1.0
KEEP_S = 120.0  # of previews; a history waits for their expiry in real time
# Faults that only the simulation has: all nodes here share one disk and one clock
SIMULATED_ONLY = ("fill disk", "nearly fill disk", "clock ahead")
_ROW = re.compile(rb"row-(-?\d+)-end")
_TABLE = "create table if not exists orders (n text)"
_HOME = "/var/lib/postgresql"  # previews get dumps only of servers with a volume there
_CONVERT = f'[ "$(cat {_HOME}/format || echo 0)" -le ${{VARIANT:=0}} ] || exit 1; echo $VARIANT >{_HOME}/format; '
# As in the official image, the password is set only in an empty volume, and the socket needs none
_START = f"""\
test -d {_HOME}/db || {{
  echo "$POSTGRES_PASSWORD" | initdb -D {_HOME}/db -U postgres --pwfile /proc/self/fd/0 --auth-local trust \\
    --auth-host scram-sha-256 --no-sync --no-locale -E UTF8 >/dev/null &&
  echo 'host all all all scram-sha-256' >>{_HOME}/db/pg_hba.conf
}}
exec postgres -D {_HOME}/db -k /tmp -c listen_addresses='*' -c jit=off -c fsync=off -c log_timezone=GMT"""
_AS_APP = 'PGPASSWORD=$POSTGRES_PASSWORD exec psql -h 127.0.0.1 -U "${POSTGRES_USER:-postgres}" -wqtAc "$1"'
_PASSWORD = "first"


class RealWorld:
    """Implements `histories.rules.World`."""

    def __init__(self, cluster: Cluster, folder: Path, method: str, *, is_continuous: bool) -> None:
        self.acknowledged: set[int] = set()
        self.written_twice: list[str] = []
        self.is_masked = True
        self.keep_s = KEEP_S
        self._changes = itertools.count()
        self._server, self._folder = cluster.server, folder
        self._backup = {
            "schedule": "never",
            "method": method,
            "continuous": {"every": "10s"} if is_continuous else None,
        }
        self._machines = {machine.name: machine for machine in cluster.machines}
        self._image = write_postgres_image(folder / "image", MAX_FORMAT)
        databases = (self._image, *(f"{self._image}-{number + 1}" for number in range(MAX_FORMAT)))
        self._parts = Parts(databases, self._image, str(folder / "shared"))
        self._edits: list[str] = []
        self._rows = itertools.count(1)
        self._cut: set[str] = set()
        self._backups: dict[str, set[int]] = {}  # by ID: the rows of the service before the backup
        self._server.add_target("nas", str(folder / "nas"))

    async def keep_writing(self) -> None:
        """Write a row to each server that accepts it, also on a node that is cut off."""
        while True:
            written = []
            for name, pid in self._find_servers():
                row = next(self._rows)
                marked = f"row-{row}-end " * 2  # the header of a page of the log may split one of them
                text = f"{_TABLE}; insert into orders values ('{marked}')"  # noqa: S608
                if await self._ask(pid, text) is not None:
                    self.acknowledged.add(row)
                    written.append((name, pid))
            if len(written) > 1 and set(written) <= set(self._find_servers()):
                self.written_twice.append(str(written))
            await asyncio.sleep(WRITE_S)

    async def type(self, line: str) -> Answer:
        words = [*line.split(), *(["--yes"] if line.startswith(ASKING) else [])]
        if words[0] == "deploy":
            words = ["deploy", str(self._write_file(words[1])), "--timeout", "60s"]
        elif words[0] == "edit":
            return await self._edit(*words[1:])
        elif words[0] == "ship":
            words = ["ship", str(self._write_file("plain", words[1])), "--preview", words[1], "--detach", "--yes"]
        before = await self.read_service() if words[0] == "backup" else None
        done = await asyncio.to_thread(self._server.zlayer, *words, timeout_s=1500, check=False)
        assert done.returncode != 2, done.stderr
        if words[0] == "backup":
            for backup in await self._list("backup", "ls", "shop/db"):
                self._backups.setdefault(backup["id"], before or set())
        text = " ".join(done.stderr.split())
        return Answer(done.returncode == 0, text, is_refused=bool(re.search("is being |is not lost|is in use", text)))

    async def _edit(self, kind: str, name: str) -> Answer:
        file, secret = str(self._write_file(kind, edit=name)), ("secret", "set", SECRET, "--grant", "shop")
        await asyncio.to_thread(self._server.zlayer, *secret, piped="other", check=False)
        done = await asyncio.to_thread(self._server.zlayer, "deploy", file, "--detach", timeout_s=1500, check=False)
        if done.returncode != 0:
            return Answer(False, " ".join(done.stderr.split()), is_refused=True)
        self._edits.append(name)
        words = ("rollout", "status", "shop", "--timeout", f"{QUIET_S:.0f}s")
        done = await asyncio.to_thread(self._server.zlayer, *words, timeout_s=1500, check=False)
        return Answer(done.returncode == 0, " ".join(done.stdout.split()))

    async def cause(self, fault: str, argument: str = "") -> None:
        await asyncio.to_thread(self._cause, fault, argument)

    def _cause(self, fault: str, argument: str) -> None:
        machine, nas, away = self._machines.get(argument), self._folder / "nas", self._folder / "away"
        if fault == "power off":
            machine.kill_server()
            machine.simulate_reboot()
        elif fault == "cut":
            machine.inside("ip", "link", "set", "lan0", "down")
            self._cut.add(argument)
        elif fault == "return":
            machine.inside("ip", "link", "set", "lan0", "up")
            self._cut.discard(argument)
            if machine.server is None:
                machine.start(ready=False)
        elif fault == "lose folders":
            shutil.rmtree(machine.data / "volumes", ignore_errors=True)
        elif fault == "create other folders":
            for one in self._machines.values():
                if (one.data / "volumes/shop/data").exists():
                    (one.data / "volumes/shop/more").mkdir(exist_ok=True)
        elif fault == "kill leader":
            self._server.kill_server()
            self._server.start()
        elif fault == "target" and argument == "well" and away.exists():
            nas.unlink()
            away.rename(nas)
        elif fault == "target" and argument != "well" and not away.exists():
            nas.rename(away)
            nas.touch()

    async def sleep(self, seconds_s: float) -> None:
        await asyncio.sleep(seconds_s)

    async def settle(self) -> None:
        deadline = time.monotonic() + QUIET_S
        while await self.read_service() is None and time.monotonic() < deadline:
            if "there is no deployment" in await self.read_advice():
                return
            await asyncio.sleep(5.0)

    async def wait_for_nodes(self, names: Collection[str]) -> None:
        deadline = time.monotonic() + QUIET_S
        while time.monotonic() < deadline:
            ready = {node["name"] for node in await self._list("node", "ls") if node["state"] == "ready"}
            formers = [former for volume in await self._volumes() for former in volume["formers"]]
            if ready >= set(names) and not any(former["is_pending"] for former in formers):
                return
            await asyncio.sleep(2.0)

    async def find_nodes(self) -> dict[str, str]:
        homes = [volume for volume in await self._volumes() if volume["name"] == "shop/data"]
        found = {"home": homes, "standby": await self._get("/api/v1/standbys")}
        return {role: views[0]["node"] for role, views in found.items() if views and views[0].get("node")}

    def read_time(self) -> str:
        return format_utc(time.time())

    async def find_former(self) -> str:
        commands = [former["command"] for volume in await self._volumes() for former in volume["formers"]]
        return next((command.removeprefix("zlayer ") for command in commands if "--former" in command), "")

    async def read_service(self) -> set[int] | None:
        home = (await self.find_nodes()).get("home")
        for name, pid in self._find_servers():
            text = f"{_TABLE}; select n from orders"  # noqa: S608
            if name == home and name not in self._cut and (rows := await self._ask(pid, text)) is not None:
                return set(map(int, _ROW.findall(rows)))
        return None

    async def read_as_app(self) -> set[int] | None:
        text = f"{_TABLE}; select n from orders"  # noqa: S608
        for service in ("shop/db", "shop/database"):
            words = ("exec", service, "--", "sh", "-c", _AS_APP, "sh", text)
            done = await asyncio.to_thread(self._server.zlayer, *words, check=False)
            if done.returncode == 0:
                return set(map(int, _ROW.findall(done.stdout.encode())))
        return None

    async def read_shown(self, without: Sequence[str]) -> set[int]:
        rows = set().union(*(self._backups.get(one["id"], ()) for one in await self._list("backup", "ls", "shop/db")))
        for _ in range(2):  # a folder that is renamed while it is read is found the second time
            places = []
            for volume in (volume for volume in await self._volumes() if is_lasting(volume["name"])):
                parent, name = volume["name"].split("/")
                places.append((volume["node"], parent, name))
                if volume["standby"] and volume["standby"]["copied_at"]:
                    places += [(volume["standby"]["node"], parent, one) for one in (f".{name}.standby", name)]
                for former in volume["formers"]:
                    names = (f".{name}.former-{former['id']}", *((name, f".{name}.standby") * former["is_pending"]))
                    places += [(former["node"], parent, one) for one in names]
            for node, parent, name in places:
                if node in self._machines and node not in without:
                    rows |= await _read_rows(self._machines[node].data / "volumes" / parent / name)
            if self.acknowledged <= rows:
                break
        return rows

    async def read_disk(self, node: str) -> set[int]:
        return await _read_rows(self._machines[node].data / "volumes")

    async def write_previews(self) -> None:
        text = f"{_TABLE}; delete from orders; insert into orders values ('row-{PREVIEW_ROW}-end')"  # noqa: S608
        for _, pid in self._find_previews():
            await self._ask(pid, text)

    async def read_previews(self) -> dict[str, set[int]]:
        text = f"{_TABLE}; select n from orders"  # noqa: S608
        answers = {name: await self._ask(pid, text) for name, pid in self._find_previews()}
        return {name: set(map(int, _ROW.findall(rows))) for name, rows in answers.items() if rows is not None}

    async def list_others(self) -> list[str]:
        listed = (*await self._volumes(), *await self._get("/api/v1/deployments"))
        return [one["name"] for one in listed if is_other(one["name"])]

    async def read_advice(self) -> str:
        asked = [
            asyncio.to_thread(self._server.zlayer, *words, check=False) for words in (["status"], ["why", "shop/db"])
        ]
        return " ".join(" ".join(done.stdout + done.stderr for done in await asyncio.gather(*asked)).split())

    def _write_file(self, kind: str, branch: str = "", edit: str = "") -> Path:
        service = {
            "image": {"name": self._image},
            "command": {"entrypoint": ["sh", "-c", _CONVERT + _START]},
            "env": {"POSTGRES_PASSWORD": _PASSWORD, "PGDATA": f"{_HOME}/db"},
            "endpoints": [{"name": "sql", "protocol": "tcp", "port": 5432}],
            "volumes": [{"name": "data", "target": _HOME}],
            "placement": {"nodes": WORKERS, "singleton": True},
            "backup": {name: value for name, value in self._backup.items() if value},
        }
        masking = f"{_TABLE}; update orders set n = replace(n, 'row-', 'row--')"  # noqa: S608
        mask = {"rtype": "job", "job": {"on_deploy": "register"}, "image": {"name": self._image}}
        mask["depends"] = [{"service": "db"}]
        mask["command"] = {"entrypoint": ["psql", "-h", "db", "-c", masking]}
        mask["env"] = {"PGPASSWORD": _PASSWORD}
        policy = {"data": "production", "prepare": "mask", "allow": ["10.0.0.0/8"], "keep": f"{KEEP_S:.0f}s"}
        changed = {"db": {"placement": None, "env": {"CHANGE": str(next(self._changes))}}}
        file = {"version": "v1", "deployment": "shop", "services": {"db": service | STANDBY[kind], "mask": mask}}
        file["environments"] = {"preview": policy | {"services": changed}}
        path = self._folder / f"{branch or edit or kind}.yaml"
        path.write_text(json.dumps(apply_edits(file, self._parts, self._edits, edit)))
        return path

    def _find_previews(self) -> list[tuple[str, int]]:
        """Return the name and process of each preview that runs."""
        return [(name, pid) for _, name, pid in self._find_postgres() if name.startswith("shop-preview-")]

    def _find_servers(self) -> Iterator[tuple[str, int]]:
        """Yield the node and process of each PostgreSQL that runs on the service's volume."""
        return ((node, pid) for node, name, pid in self._find_postgres() if name == "shop")

    def _find_postgres(self) -> Iterator[tuple[str, str, int]]:
        for name in WORKERS:
            machine = self._machines[name]
            with contextlib.suppress(OSError):  # a container is removed meanwhile
                for pid in machine.container_pids():
                    yield name, _find_deployment(machine, pid), pid

    async def _ask(self, pid: int, text: str) -> bytes | None:
        """Return the result of SQL; None: the server has not acknowledged it."""
        argv = ["timeout", "20", f"{BINARIES}/psql", "-h", f"/proc/{pid}/root/tmp", "-U", "postgres", "-qtAc", text]
        done = await asyncio.to_thread(subprocess.run, argv, capture_output=True)
        return done.stdout if done.returncode == 0 else None

    async def _volumes(self) -> list[dict[str, Any]]:
        return await self._get("/api/v1/volumes")

    async def _get(self, path: str) -> Any:
        """Ask the API, and wait while the server restarts."""
        async with asyncio.timeout(DEADLINE_S):
            while True:
                with contextlib.suppress(OSError):
                    answer = await asyncio.to_thread(self._server.api, "GET", path)
                    if answer.status == 200:
                        return json.loads(answer.body)
                await asyncio.sleep(0.5)

    async def _list(self, *words: str) -> list[dict[str, Any]]:
        done = await asyncio.to_thread(self._server.zlayer, *words, "-o", "json", check=False)
        return json.loads(done.stdout) if done.returncode == 0 else []


def _find_deployment(machine: Machine, pid: int) -> str:
    """Return the deployment on whose volume a PostgreSQL was started; empty: the process is no such server."""
    with contextlib.suppress(OSError):
        argv = Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")
        if argv[0] == b"postgres" and b"-D" in argv:
            mounts = Path(f"/proc/{pid}/mountinfo").read_text()
            return "".join(re.findall(rf"{machine.data.name}/volumes/([^/ ]+)/", mounts)[:1])
    return ""


async def _read_rows(folder: Path) -> set[int]:
    argv = ["grep", "-rahoE", "row--?[0-9]+-end", "--exclude-dir=*-proof-*", str(folder)]
    done = await asyncio.to_thread(subprocess.run, argv, capture_output=True, env={"LC_ALL": "C"}, timeout=120)
    return set(map(int, _ROW.findall(done.stdout)))


def run_on_nodes(steps: Sequence[Step], method: str = "auto") -> tuple[str, list[str]]:
    """Run a history. Return the violation (empty: none) and the log."""

    async def play(world: RealWorld, run: Run) -> str:
        writing = asyncio.create_task(world.keep_writing())
        try:
            await run.play([step for step in steps if step.action not in SIMULATED_ONLY])
        except ViolationError as exc:
            return str(exc)
        finally:
            if writing.done():
                writing.result()
            writing.cancel()
        return "" if world.acknowledged else "no row was acknowledged"

    with tempfile.TemporaryDirectory(prefix="zlayer-history-") as folder, cluster_of(1 + len(WORKERS)) as cluster:
        Path(folder).chmod(0o755)
        Path(folder, "shared").mkdir()
        for machine in cluster.machines:
            machine.extra += ["--allow-host-path", f"{folder}/shared"]
        cluster.start()
        world = RealWorld(cluster, Path(folder), method, is_continuous=has_moments(steps))
        run = Run(world)
        try:
            return asyncio.run(play(world, run)), run.log
        finally:
            for machine in cluster.machines:
                if machine.server is None:  # `uninstall` refuses a folder that has only this file of the power cut
                    (machine.run / "boot_id").unlink(missing_ok=True)
