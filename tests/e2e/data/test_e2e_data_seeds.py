"""Previews get the masked data of a real PostgreSQL, and production's data stays as it is."""

import json
import subprocess
import time

import pytest
from apps.images.publish import write_layout
from rig.data.rest_target import PASSWORD, USER, rest_server
from rig.instance import Instance

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(1200)]

EMAIL, REMOTE = "ada@private.example", "login-of-publisher"
MASK = "update people set email = 'masked'"
# The node sends SIGKILL to itself after the method that the file names
KILLS = """
import os, pathlib
from zlayer.data.databases.seeds import Seeds
def killing(method):
    async def run(*words):
        result, wanted = await method(*words), pathlib.Path({file!r})
        if wanted.exists() and wanted.read_text() == method.__name__:
            wanted.unlink()
            os.kill(os.getpid(), 9)
        return result
    return run
Seeds._prepare, Seeds._copy = killing(Seeds._prepare), killing(Seeds._copy)
"""


def shop_file(image: str, **preview: object) -> str:
    mask = {
        "rtype": "job",
        "job": {"on_deploy": "register"},
        "image": {"name": image},
        "env": {"URL": "${URL:db}"},
        "command": {"entrypoint": ["sh", "-c", f'psql "$URL" -c "{MASK}"'], "args": []},
    }
    db = {"postgres": 17, "image": {"name": image}, "update": {"min_healthy_time": "0s"}, "health": {"interval": "1s"}}
    services = {"db": db, "mask": mask}
    return json.dumps(
        {"version": "v1", "deployment": "shop", "services": services, "environments": {"preview": preview}}
    )


def test_previews_get_masked_copies_with_their_own_password(tmp_path) -> None:
    write_layout(tmp_path / "17", ["postgres:17"])
    image, file = f"oci:{tmp_path / '17'}", tmp_path / "zlayer.yaml"
    file.write_text(shop_file(image, data="production", prepare="mask", allow=["10.0.0.0/8"]))
    with Instance() as node:
        node.start()

        def run(*argv: str, code: int = 0) -> str:
            done = node.zlayer(*argv, timeout_s=600, check=False)
            assert done.returncode == code, f"{done.stdout}{done.stderr}\n{node.zlayer('events').stdout[-5000:]}"
            return " ".join((done.stdout + done.stderr).split())

        def sql(name: str, text: str) -> str:  # the image demands the password at this address
            script = 'PGPASSWORD=$POSTGRES_PASSWORD psql -h "$(hostname)" -qAtc "$1" 2>&1'
            return run("exec", f"{name}/db", "--", "sh", "-c", script, "sh", text)

        def seeds() -> list[str]:
            return [volume["name"] for volume in node.json("volume", "ls") if "-seed-" in volume["name"]]

        def wait_until(condition) -> None:
            deadline = time.monotonic() + 300
            while not condition():
                assert time.monotonic() < deadline, seeds()
                time.sleep(1)

        run("deploy", str(file))
        subscribe = f"create subscription s connection 'password={REMOTE}' publication p with (connect = false)"
        sql("shop", f"create table people as select '{EMAIL}' as email; create role clerk password 'own'; {subscribe}")
        assert "backup target add" in run("ship", str(file), "--preview", "a", code=1)
        with rest_server(node.base / "offsite", node.space.enter([])) as address:
            node.zlayer("backup", "target", "add", "nas", address, piped=f"{USER}\n{PASSWORD}\n")
            run("backup", "create", "shop/db")
            assert "copied db from shop as of" in run("ship", str(file), "--preview", "a")
            assert sql("shop-preview-a", "select email from people") == "masked"
            assert sql("shop-preview-a", "select rolname from pg_authid where rolpassword is not null") == "shop"
            assert sql("shop-preview-a", "select count(*) from pg_subscription") == "0"
            (first,) = seeds()
            folders = [node.data / "volumes" / name for name in (first, "shop-preview-a")]
            assert subprocess.run(["grep", "-rl", "-e", EMAIL, "-e", REMOTE, *folders], check=False).returncode == 1
            print("first preview is checked", flush=True)

            sql("shop-preview-a", "drop table people")
            sql("shop", "insert into people values ('later')")
            run("backup", "create", "shop/db")
            run("ship", str(file), "--preview", "b")
            assert sql("shop-preview-b", "select count(*) from people") == "1"
            wait_until(lambda: len(found := seeds()) == 1 and found != [first])
            run("down", "shop-preview-a")
            run("ship", str(file), "--preview", "a")
            assert sql("shop-preview-a", "select count(*) from people where email = 'masked'") == "2"

        file.write_text(shop_file(image))
        run("deploy", str(file))
        wait_until(lambda: not seeds())
        assert sql("shop", "select email from people order by 1") == f"{EMAIL} later"


def test_a_killed_node_leaves_neither_unmasked_data_nor_half_a_preview(tmp_path) -> None:
    write_layout(tmp_path / "17", ["postgres:17"])
    file = tmp_path / "zlayer.yaml"
    file.write_text(shop_file(f"oci:{tmp_path / '17'}", data="production", prepare="mask", allow=["10.0.0.0/8"]))
    with Instance() as node:
        node.preparation = KILLS.format(file=str(node.base / "kill"))
        node.start()

        def sql(name: str, text: str) -> str:
            return node.zlayer("exec", f"{name}/db", "--", "psql", "-qAtc", text).stdout.strip()

        def others() -> list[str]:
            return [one["name"] for one in node.json("volume", "ls") if not one["name"].startswith("shop/")]

        node.zlayer("deploy", str(file), timeout_s=600)
        sql("shop", f"create table people as select '{EMAIL}' as email")
        with rest_server(node.base / "offsite", node.space.enter([])) as address:
            node.zlayer("backup", "target", "add", "nas", address, piped=f"{USER}\n{PASSWORD}\n")
            node.zlayer("backup", "create", "shop/db", timeout_s=600)
            for point, seeds in (("_prepare", 0), ("_copy", 1)):
                (node.base / "kill").write_text(point)
                node.zlayer("ship", str(file), "--preview", "a", timeout_s=600, check=False)
                assert node.server.wait(timeout=30) == -9, point
                node.start()
                node.wait(lambda seeds=seeds: len(others()) == seeds, f"the removal after {point}", 300)
                assert all("-seed-" in name and "-raw" not in name for name in others())
            node.zlayer("ship", str(file), "--preview", "a", timeout_s=600)
        assert [sql(name, "select email from people") for name in ("shop-preview-a", "shop")] == ["masked", EMAIL]
