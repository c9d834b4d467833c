"""Targets for backups: S3 with problems that the operator is told about, and SFTP."""

import fcntl
import os
import random
import signal
import subprocess
import time
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from apps.images.layers import build, unpack
from apps.images.programs import RESTIC
from apps.images.publish import write_layout
from rig.cli.sshd import NAME, Sshd
from rig.data.rest_target import PASSWORD, USER, rest_server
from rig.data.s3_target import KEY, SECRET, S3Server
from rig.instance import PYTHON, Instance
from rig.namespaces import need
from rig.observability.receivers import WebReceiver, with_limits
from rig.specs import deployment, service

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(600)]

PORT = 9876
SHORT_TIMES = """
import zlayer.node.agent.data.restic as restic, zlayer.data.backups.data_core as core
import zlayer.data.backups.data_schedule as schedule, zlayer.data.backups.recovery_core as recovery
restic.Restic.__init__.__kwdefaults__["stall_s"] = 4.0
restic.CHECK_EVERY_S = schedule.START_S = core.QUICK_RETRY_S = core.RETRY_S = 0.5
core.next_time = recovery.next_time = lambda line, zone, after: after + 3.0
core.LATE_SCHEDULES = 1000.0
"""
# No restic starts while a test holds the lock
PAUSE = """
import asyncio, fcntl
async def enter_after_pause(self, enter=restic.ResticProcess.__aenter__):
    with open("{base}/pause", "w") as lock:
        await asyncio.wait_for(asyncio.to_thread(fcntl.flock, lock, fcntl.LOCK_SH), 120)
        return await enter(self)
restic.ResticProcess.__aenter__ = enter_after_pause
"""


@pytest.fixture
def hook(instance: Instance) -> Iterator[WebReceiver]:
    """A webhook that gets the messages of a node whose backups are due every 3 seconds."""
    channel = instance.space.socket()
    channel.bind(("127.0.0.1", PORT))
    with WebReceiver(channel) as made:
        instance.preparation = with_limits(check_s=0.2, group_s=0.5, retry_first_s=0.5) + SHORT_TIMES
        instance.preparation += PAUSE.format(base=instance.base)
        instance.start()
        instance.zlayer("notify", "add", "hook", f"http://127.0.0.1:{PORT}/")
        yield made


def files(replicas: int = 1) -> str:
    """Return the deployment `lab`, which keeps files in volumes and does not mention backups. Several replicas have
    their own."""
    volume = {"name": "files", "target": "/files", "per_replica": replicas > 1}
    return deployment("lab", echo=service(replicas=replicas, volumes=[volume]))


def is_restic(pid: int) -> bool:
    try:
        return b"restic" in Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")
    except OSError:  # it has exited
        return False


def contents(instance: Instance) -> list[str]:
    """Return the content of the file `data` in the volumes of two replicas."""
    return [(instance.data / "volumes/lab/files" / replica / "data").read_text() for replica in "12"]


def test_the_backups_of_a_removed_deployment_are_shown_and_can_be_removed(node: Instance, tmp_path: Path) -> None:
    node.deploy(files())
    node.add_target("near", str(tmp_path / "target"))
    node.zlayer("backup", "create", "lab/echo")
    assert "is deployed" in node.zlayer("backup", "rm", "lab/echo", "--yes", check=False).stderr
    node.zlayer("down", "lab", "--yes")
    assert "still have backups: lab/echo" in node.zlayer("backup", "ls").stderr
    assert node.zlayer("backup", "rm", "lab/echo", check=False).returncode == 2
    snapshots = tmp_path / "target" / "lab" / "snapshots"
    assert list(snapshots.iterdir())
    node.zlayer("backup", "rm", "lab/echo", "--yes")
    assert (list(snapshots.iterdir()), node.zlayer("backup", "ls").stderr) == ([], "")


def test_a_new_target_announces_the_backups_that_it_starts(node: Instance) -> None:
    node.deploy(deployment("lab", echo=service(volumes=[{"name": "files", "target": "/files"}], backup={})))
    assert "are backed up now" in node.add_target("disk", str(node.base / "disk"))
    node.wait(lambda: node.json("backup", "ls", "lab/echo"), "the backup", 60)


def test_each_problem_of_a_target_is_one_message_and_one_when_it_is_solved(
    instance: Instance, hook: WebReceiver
) -> None:
    instance.deploy(files())

    def expect(problem: Callable[[], object], cause: str, solution: Callable[[], object]) -> None:
        before = len(hook.messages)
        problem()
        instance.wait(lambda: len(hook.messages) > before, f"the message about {cause}", 60)
        assert cause in hook.messages[before]["text"]
        solution()
        instance.wait(lambda: len(hook.messages) > before + 1, "the message that it works again", 60)
        assert hook.messages[before + 1]["title"] == "backups of lab/echo are good again"
        states = [[problem["state"] for problem in message["problems"]] for message in hook.messages[before:]]
        assert states == [["new"], ["resolved"]]

    disk = instance.base / "s3"
    disk.mkdir()
    ballast = disk / "ballast"
    instance.inside("mount", "-t", "tmpfs", "-o", "size=64m", "tmpfs", str(disk))
    instance.inside("mkdir", str(disk / "files"))
    with S3Server(disk / "files", instance.space) as server:
        added = instance.zlayer("backup", "target", "add", "s3", server.address, "--all", piped=f"{KEY}\n{SECRET}\n")
        instance.zlayer("backup", "key")
        assert "All services with data" in added.stdout
        instance.wait(lambda: "data backups: 1 of 1 good" in instance.zlayer("status", check=False).stdout, "it")

        def restart(secret: str) -> None:
            with (instance.base / "pause").open("w") as lock:  # a refused connection would be another problem
                fcntl.flock(lock, fcntl.LOCK_EX)
                instance.wait(lambda: not any(map(is_restic, instance.space.processes())), "the end of restic", 60)
                server.stop()
                server.start(secret)

        def fill() -> None:
            instance.inside("sh", "-c", f"cat /dev/zero >{ballast} 2>/dev/null || true")

        expect(lambda: restart("another secret"), "signature", lambda: restart(SECRET))
        expect(lambda: server.send(signal.SIGSTOP), "does not answer", lambda: server.send(signal.SIGCONT))
        expect(fill, "the target is full", lambda: instance.inside("rm", str(ballast)))


def test_the_volumes_of_all_replicas_are_backed_up_by_sftp(instance: Instance, tmp_path: Path) -> None:
    with Sshd(tmp_path, "Subsystem sftp internal-sftp", instance.space):
        instance.start()
        instance.deploy(files(replicas=2))
        for replica in "12":
            (instance.data / "volumes/lab/files" / replica / "data").write_text(replica)
        instance.add_target("nas", f"sftp:root@{NAME}:{tmp_path}/backups")
        instance.zlayer("backup", "create", "lab/echo")
        instance.zlayer("restore", "lab/echo", "--file", "files/2/data", "--to", str(tmp_path))
        assert (tmp_path / "data").read_text() == "2"
        instance.zlayer("restore", "lab/echo", "--beside")
        restored = instance.data / "volumes/lab-restored/files"
        assert [(restored / replica / "data").read_text() for replica in "12"] == ["1", "2"]
        for replica in "12":
            (instance.data / "volumes/lab/files" / replica / "data").write_text("new")
        instance.zlayer("restore", "lab/echo", "--yes")
        assert contents(instance) == ["1", "2"]
        instance.zlayer("restore", "lab/echo", "--undo", "--yes")
        assert contents(instance) == ["new", "new"]
        (first, second) = instance.replicas("lab/echo")
        instance.zlayer("restore", "lab/echo/2", "--yes")
        assert contents(instance) == ["new", "2"]
        assert [
            replica["pid"] == before["pid"]
            for replica, before in zip(instance.replicas("lab/echo"), (first, second), strict=True)
        ] == [True, False]


def test_a_kill_during_a_restore_leaves_all_volumes_with_data_of_the_same_time(instance: Instance) -> None:
    chance, volumes = random.Random(7), [{"name": name, "target": f"/{name}", "per_replica": True} for name in "ab"]
    instance.start()
    instance.deploy(deployment("lab", echo=service(replicas=2, volumes=volumes, backup={"schedule": "never"})))
    instance.add_target("nas", str(instance.base / "nas"))
    notes = [instance.data / f"volumes/lab/{name}/{replica}/note" for name in "ab" for replica in "12"]

    def write(text: str) -> None:
        for note in notes:
            note.write_text(text)

    def are_ready() -> bool:
        return [replica["is_ready"] for replica in instance.replicas("lab/echo")] == [True, True]

    write("backup")
    instance.zlayer("backup", "create", "lab/echo")
    results = Counter[str]()
    content = "backup"
    for number in range(24):
        is_undone = content == "backup" and number > 0
        if not is_undone:
            write("former")
        client = instance.spawn("restore", "lab/echo", "--yes", *(["--undo"] if is_undone else []))
        if number % 4:  # else a kill at any moment
            instance.wait(lambda: client.poll() is not None or not are_ready(), "the exchange", 60)  # noqa: B023
        time.sleep(chance.uniform(0, 1 if number % 4 else 5))
        instance.kill_server()
        client.wait(60)
        instance.start()
        instance.wait(are_ready, "both replicas")
        (content,) = {note.read_text() for note in notes}
        results[f"{content}, {'undo' if is_undone else 'restore'}"] += 1
    assert len(results) == 4, results


def test_a_broken_target_stops_no_other_and_each_has_the_state(node: Instance) -> None:
    for name in ("near", "far"):
        node.add_target(name, str(node.base / name))
    node.wait(lambda: any((node.base / "far/@cluster/snapshots").iterdir()), "the state at the second target")
    (node.base / "near/lab").touch()
    backup = {"to": ["near", "far"], "proof": {"every": "never"}}
    node.deploy(deployment("lab", echo=service(volumes=[{"name": "files", "target": "/files"}], backup=backup)))
    node.wait(lambda: "target near:" in node.zlayer("status", check=False).stdout, "the failure", 60)
    assert [backup["target"] for backup in node.json("backup", "ls", "lab/echo")] == ["far"]
    assert "0 of 1 good" in node.zlayer("status", check=False).stdout
    assert "--to far" in node.zlayer("backup", "create", "lab/echo", check=False).stderr


@pytest.mark.parametrize("has_space", [True, False])
def test_a_target_that_stops_answering_does_not_keep_a_service_paused(instance: Instance, has_space: bool) -> None:
    # The target stops at the moment of the pause
    instance.preparation = f"""
import os, signal, zlayer.node.agent.agent as agent, zlayer.node.agent.data.folder_save as save
import zlayer.node.agent.data.moment_copy as copy
save.PAUSE_S, copy.COPY_BYTES, held = 2.0, {"copy.COPY_BYTES" if has_space else -1}, agent.Agent.held
def stop_target(*given):
    os.kill(int(open("{instance.base}/target.pid").read()), signal.SIGSTOP)
    return held(*given)
agent.Agent.held = stop_target
"""
    instance.start()
    instance.deploy(files())
    note_pid = ["sh", "-c", f'echo $$ >{instance.base}/target.pid; exec "$@"', "sh"]
    with rest_server(instance.base / "nas", instance.space.enter(note_pid)) as address:
        instance.add_target("nas", address, piped=f"{USER}\n{PASSWORD}\n")
        (instance.data / "volumes/lab/files/note").write_text("kept")
        if not has_space:
            assert "the target is too slow" in instance.zlayer("backup", "create", "lab/echo", check=False).stderr
            assert instance.get("/")[0] == 200
            return
        client, pid = instance.spawn("backup", "create", "lab/echo"), int((instance.base / "target.pid").read_text())
        instance.wait(lambda: ") T " in Path(f"/proc/{pid}/stat").read_text(), "the pause", 60)
        assert (instance.get("/")[0], client.poll()) == (200, None)
        os.kill(pid, signal.SIGCONT)
        assert client.wait(60) == 0
        assert not any((instance.data / "backup-staging").iterdir())
        instance.zlayer("restore", "lab/echo", "--file", "note", "--to", str(instance.base))
        assert (instance.base / "note").read_text() == "kept"


def test_a_restore_after_which_the_service_is_not_healthy_is_undone(node: Instance) -> None:
    check = {"type": "command", "command": ["sh", "-c", "! test -e /files/broken"]}
    fields = {"health": {"interval": "200ms", "check": check}, "volumes": [{"name": "files", "target": "/files"}]}
    node.deploy(deployment("lab", echo=service(**fields, update={"min_healthy_time": "0s", "healthy_deadline": "20s"})))
    node.add_target("nas", str(node.base / "nas"))
    broken = node.data / "volumes/lab/files/broken"
    broken.touch()
    node.zlayer("backup", "create", "lab/echo")
    broken.unlink()
    node.wait(lambda: node.replicas("lab/echo")[0]["health"] == "healthy", "the service")
    failed = node.zlayer("restore", "lab/echo", "--yes", check=False)
    assert (failed.returncode, "has its former data again" in failed.stderr) == (1, True)
    assert not broken.exists()
    node.wait(lambda: node.try_get("/") == 200, "the proxy")


def test_a_restore_after_which_the_service_answers_500_is_undone(node: Instance, tmp_path: Path) -> None:
    write_layout(tmp_path / "image", ["python:3.13"])
    program = """
import http.server, os
class Page(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(500 if os.path.exists("/files/broken") else 200)
        self.end_headers()
http.server.HTTPServer(("", 8080), Page).serve_forever()
"""
    web = {
        "image": {"name": f"oci:{tmp_path}/image"},
        "command": {"args": ["python3", "-c", program]},
        "endpoints": [{"name": "http", "protocol": "http", "port": 8080, "expose": "public"}],
        "volumes": [{"name": "files", "target": "/files"}],
        "update": {"min_healthy_time": "0s", "healthy_deadline": "30s"},
        "stop": {"grace": "1s"},
    }
    node.zlayer("deploy", str(node.spec_file(deployment("lab", web=web))), timeout_s=400)
    node.add_target("nas", str(node.base / "nas"))
    broken = node.data / "volumes/lab/files/broken"
    broken.touch()
    node.zlayer("backup", "create", "lab/web")
    broken.unlink()
    failed = node.zlayer("restore", "lab/web", "--yes", check=False, timeout_s=400)
    assert (failed.returncode, "has its former data again" in failed.stderr) == (1, True)
    assert not broken.exists()


def test_the_second_target_alone_brings_a_server_back_with_the_newest_restic(
    instance: Instance, tmp_path: Path
) -> None:
    node, login = instance, f"{KEY}\n{SECRET}\n"
    unpack(build(RESTIC["newest"]), tmp_path / "restic")
    node.inside("mount", "--bind", str(next(tmp_path.glob("restic/usr/**/bin/restic"))), need("restic", "restic"))
    print(node.inside("restic", "version"))
    node.start()
    (tmp_path / "s3").mkdir()
    with S3Server(tmp_path / "s3", node.space) as s3:
        for wrong in (f"{KEY}\nwrong\n", f"wrong\n{SECRET}\n"):  # restic would repeat this for 15 minutes
            refused = node.zlayer("backup", "target", "add", "s3", s3.address, piped=wrong, check=False, timeout_s=60)
            assert "check the credentials" in refused.stderr
        node.add_target("cellar", str(node.data / "cellar"))
        node.add_target("s3", s3.address, piped=login, timeout_s=200)  # creates the bucket
        node.zlayer("secret", "set", "word", "--grant", "lab", piped="leaf")
        fields = {"volumes": [{"name": "files", "target": "/files"}], "env": {"WORD": "$S:word"}}
        node.deploy(deployment("lab", echo=service(**fields, backup={"schedule": "never", "to": ["s3"]})))
        (node.data / "volumes/lab/files/note").write_text("kept")
        (tmp_path / "key").write_text(node.zlayer("backup", "key").stdout)
        assert "new at s3" in node.zlayer("backup", "create", "lab/echo").stdout
        assert "state: none yet" not in node.zlayer("status", check=False).stdout
        node.kill_server()
        node.uninstall()

        words = ["--key-file", str(tmp_path / "key"), *node.folders(), "--config-dir", str(node.config)]
        argv = [PYTHON, "-m", "zlayer", "backup", "restore", "--from", s3.address, *words, "--instance", node.tag]
        subprocess.run(node.space.enter(argv), input=login, text=True, check=True, timeout=200)
        node.start()
        node.zlayer("restore", "--all", timeout_s=300)
        assert (
            node.zlayer("exec", "lab/echo", "--", "sh", "-c", "echo $WORD $(cat /files/note)").stdout == "leaf kept\n"
        )
