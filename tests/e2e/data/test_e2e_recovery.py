"""Recoveries after rehearsals, upgrades and other earlier steps, with real PostgreSQL, restic and MinIO."""

import contextlib
import json
import os
import subprocess
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from rig.data.continuous import use_newest_restic
from rig.data.recovery_steps import WAIT_S, RealStory
from rig.data.s3_gateway import S3Gateway
from rig.data.s3_target import KEY, SECRET, S3Server
from rig.earlier_release import ROOT, earlier_release
from rig.instance import Instance
from rig.namespaces import Namespaces
from rig.specs import deployment, service

pytestmark = [pytest.mark.root, pytest.mark.timeout(1800)]

PAIRS = [
    ("drill", "settle", False),
    ("drill", "move_to_used_machine", True),
    ("rehearsal", "move_to_used_machine", False),
    ("recovery", "old_server_returns", False),
    ("new_key", "rehearsal", False),
    ("rename", "restore_moment", True),
    ("recreate", "move_target", True),
    ("wipe", "restore", False),
    ("restore", "undo", False),
    ("load", "older_state", False),
]


@pytest.mark.long
@pytest.mark.parametrize(("first", "second", "is_continuous"), PAIRS)
def test_a_recovery_after_two_steps_returns_the_rows(
    tmp_path: Path, first: str, second: str, is_continuous: bool
) -> None:
    with RealStory(tmp_path, is_continuous=is_continuous) as story:
        story.begin()
        for step in (first, second):
            getattr(story, step)()
            if not story.branch:
                story.wait_until_good()
        assert first != "wipe" or story.rows() == ["1"]
        story.recovery()
        assert ("--at original" in story.warnings) == (second in ("move_to_used_machine", "older_state"))


@contextlib.contextmanager
def writing(story: RealStory) -> Iterator[list[float]]:
    """Yield the time of each acknowledged row."""
    times, has_ended = [time.monotonic()], threading.Event()  # `begin` has written one

    def write() -> None:
        while not has_ended.wait(1.0):
            story.write()
            times.append(time.monotonic())

    (thread := threading.Thread(target=write)).start()
    try:
        yield times
    finally:
        has_ended.set()
        thread.join()


@pytest.mark.long
def test_a_rehearsal_under_writes_only_reads_and_the_recovery_lacks_only_seconds(tmp_path: Path) -> None:
    with RealStory(tmp_path, is_continuous=True) as story:
        story.begin()
        spare = story.new_machine()
        story.gateways[spare].is_read_only = True
        with writing(story) as times:
            story.recover_on(spare, "--rehearsal")
            story.sql("delete from orders", spare)
            spare.zlayer("backup", "verify", "shop/db", timeout_s=WAIT_S)
            assert "a rehearsal changes nothing" in spare.zlayer("backup", "create", "shop/db", check=False).stderr
            story.wait_until_good()
        story.power_off(story.node)
        rows = story.rows(story.recover_on(story.new_machine()))
        print(f"lost {len(times) - len(rows)} of {len(times)} rows, {times[-1] - times[len(rows) - 1]:.1f} s")
        assert rows == [str(number + 1) for number in range(len(rows))]
        assert times[-1] - times[len(rows) - 1] <= 10 + 15
        assert {*story.gateways[spare].methods} <= {"GET", "HEAD"}


@pytest.mark.long
def test_the_target_and_the_volume_of_the_last_release_continue_and_recover(tmp_path: Path) -> None:
    with RealStory(tmp_path, is_continuous=True) as story:
        story.begin(earlier_release(tmp_path / "release", "53ff6525"))
        story.write()
        story.wait_until_good()
        story.rehearsal()
        node, backups = story.node, [one["id"] for one in story.node.json("backup", "ls", "shop/db")]
        node.stop_server()
        node.program = ROOT
        node.start()
        story.write()
        story.run("backup", "target", "add", "offsite", "--all")  # lists the target at once
        story.wait_until_good()
        assert story.run("backup", "ls", "shop/db").count("any moment") == 1
        assert [one["id"] for one in node.json("backup", "ls", "shop/db")] == backups
        assert [one["formers"] for one in node.json("volume", "ls")] == [[]]
        assert "fork" not in {one["kind"] for one in json.loads(node.api("GET", "/api/v1/problems").body)["problems"]}
        story.recovery()


@pytest.mark.long
@pytest.mark.parametrize("is_newest", [False, True])
def test_a_days_listings_of_20_deployments_need_at_most_300_requests(
    instance: Instance, tmp_path: Path, is_newest: bool
) -> None:
    """The simulation counts the listings: 16 of the state, and one of each deployment."""
    if is_newest:
        use_newest_restic(instance)
    login = {"AWS_ACCESS_KEY_ID": KEY, "AWS_SECRET_ACCESS_KEY": SECRET, "RESTIC_PASSWORD": "word"}
    restic = instance.space.enter(["restic", "--cache-dir", str(tmp_path / "cache"), "-r", f"{S3Server.address}/shop"])
    with (
        contextlib.closing(Namespaces()) as space,
        S3Server(tmp_path / "s3", space),
        S3Gateway(instance.space, space) as gateway,
    ):
        for words in (["init"], ["backup", __file__], ["snapshots", "--json", "--no-lock"]):
            gateway.methods.clear()
            subprocess.run([*restic, *words], env=os.environ | login, capture_output=True, check=True, timeout=120)
    print(f"one listing: {gateway.methods}")
    assert 0 < (16 + 20) * len(gateway.methods) <= 300


def read_files(folder: Path) -> dict[Path, int]:
    return {path: path.stat().st_mtime_ns for path in folder.rglob("*")}


def test_a_rehearsal_reaches_nothing_until_a_real_restore_ends_it(tmp_path: Path) -> None:
    target, key, copies, uploads = (tmp_path / name for name in ("offsite", "key", "copies", "uploads"))
    uploads.mkdir()
    never = {"schedule": "never"}
    web = service(volumes=[{"name": "data", "target": "/data"}, {"host": str(uploads), "target": "/up"}], backup=never)
    cron = {"rtype": "cron", "schedule": "*/2 * * * * *", "image": web["image"], "command": {"entrypoint": ["true"]}}

    def restore(machine: Instance, *words: str) -> str:
        options = ("--from", str(target), "--key-file", str(key), "--config-dir", str(machine.config), "--yes")
        done = machine.run_on_machine("backup", "restore", *options, *words, timeout_s=200)
        return done.stdout + done.stderr

    def last_run() -> int:
        return max((one["run"] for one in spare.json("job", "ls", "shop/mail")), default=0)

    def count_refused() -> int:
        spare.zlayer("exec", "shop/web", "--", "nc", "-w", "1", "192.0.2.1", "80", check=False)  # the rig's router
        listed = subprocess.run(spare.space.enter(["nft", "-j", "list", "counters"]), capture_output=True, timeout=60)
        counters = (one.get("counter", {}) for one in json.loads(listed.stdout)["nftables"])
        return next(one["packets"] for one in counters if one.get("name") == "enclosed_refused")

    with Instance() as node:
        settings = {
            "api_listen": "127.0.0.1",
            "backup_dir": str(copies),
            "backup_command": f"touch {copies}/$$",
            "allow_host_path": [str(uploads)],
        }
        (node.config / "config.yaml").write_text(json.dumps(settings | {"allow_host_network": True}))
        node.start()
        node.add_target("offsite", str(target))
        node.zlayer("notify", "add", "hook", "http://127.0.0.1:9/hook")
        node.deploy(deployment("shop", web=web, mail=cron))
        for note in (node.data / "volumes/shop/data/note", uploads / "note"):
            note.write_text("production")
        key.write_text(node.zlayer("backup", "key").stdout)
        node.zlayer("backup", "create", "shop/web")
        node.stop_server()
        assert "cannot rehearse" in restore(node, "--rehearsal")
    (uploads / "note").unlink()
    before = read_files(target), read_files(copies)
    with Instance() as spare:
        notes = (spare.data / "volumes/shop/data/note", uploads / "note")
        assert "rehearsal:" in restore(spare, "--rehearsal")
        spare.start()
        first_run = last_run()
        spare.zlayer("restore", "--all")
        (uploads / "practice").touch()
        assert "no new recovery key" in spare.zlayer("backup", "key", "--new", check=False).stderr
        spare.stop_server()
        spare.start()
        print(status := spare.zlayer("status", check=False).stdout)
        assert ("rehearsal:" in status, "being opened" in status) == (True, False)
        assert (spare.try_get("/"), count_refused() > 0, spare.json("notify", "ls")) == (200, True, [])
        spare.zlayer("backup", "create")
        assert "a rehearsal changes nothing" in spare.zlayer("backup", "create", "shop/web", check=False).stderr
        refused = spare.deploy(deployment("host", web=service(endpoints=[], network={"host": True})), check=False)
        assert "a rehearsal starts no service" in refused.stderr
        assert (read_files(target), read_files(copies), last_run()) == (*before, first_run)
        for note in notes:
            note.write_text("rehearsal")
        spare.stop_server()

        assert "another branch" in restore(spare)
        assert not spare.container_pids()
        spare.start()
        assert "rehearsal:" not in spare.zlayer("status", check=False).stdout
        assert (len(spare.json("notify", "ls")), last_run()) == (1, first_run)
        spare.zlayer("restore", "--all")
        assert ([note.read_text() for note in notes], count_refused()) == (["production"] * 2, 0)
        assert [one.read_text() for one in spare.data.glob("volumes/shop/.data.former-*/note")] == ["rehearsal"]
        spare.wait(lambda: last_run() > first_run, "a run of the cron")
        assert [path.parent.name[:14] for path in uploads.rglob("practice")] == [".zlayer-former"]
