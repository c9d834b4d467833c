"""Previews get the masked data of a real PostgreSQL, or files, and production's data stays as it is."""

import json
import subprocess
import time
from functools import partial

import pytest
from apps.images.publish import write_layout
from rig.data.rest_target import PASSWORD, USER, rest_server
from rig.instance import Instance

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(1200)]

EMAIL, REMOTE = "ada@private.example", "login-of-publisher"
MASKED = {"data": "production", "prepare": "mask", "allow": ["10.0.0.0/8"]}
MASK = "update people set email = 'masked'"
# The node sends SIGKILL to itself after the method that the file names
KILLS = """
import os, pathlib
from zlayer.data.databases.seed_making import SeedMaking
from zlayer.data.databases.seeds import Seeds
def killing(method):
    async def run(*words):
        result, wanted = await method(*words), pathlib.Path({file!r})
        if wanted.exists() and wanted.read_text() == method.__name__:
            wanted.unlink()
            os.kill(os.getpid(), 9)
        return result
    return run
SeedMaking._prepare, Seeds._copy = killing(SeedMaking._prepare), killing(Seeds._copy)
"""
QUICK = {"update": {"min_healthy_time": "0s"}, "stop": {"drain": "0s"}, "backup": {"schedule": "never"}}


def shop_file(image: str, sql: str = MASK, major: int = 17, more: dict | None = None, **preview: object) -> str:
    mask = {
        "rtype": "job",
        "job": {"on_deploy": "register"},
        "image": {"name": image},
        "env": {"URL": "${URL:db}"},
        "command": {"entrypoint": ["sh", "-c", f'psql "$URL" -c "{sql}"'], "args": []},
    }
    db = {"postgres": major, "image": {"name": image}, "health": {"interval": "1s"}, **QUICK}
    services, environments = {"db": db, "mask": mask, **(more or {})}, {"staging": {}, "preview": preview}
    return json.dumps({"version": "v1", "deployment": "shop", "services": services, "environments": environments})


def layout(folder, name: str) -> str:
    write_layout(folder / name.replace(":", ""), [name])
    return f"oci:{folder / name.replace(':', '')}"


def answer(node: Instance, *argv: str, code: int = 0) -> str:
    started_at = time.monotonic()
    done = node.zlayer(*argv, timeout_s=600, check=False)
    print(f"{time.monotonic() - started_at:.0f} s: {' '.join(argv)[:100]}\n{done.stderr}", end="", flush=True)
    assert done.returncode == code, f"{done.stdout}{done.stderr}\n{node.zlayer('events').stdout[-5000:]}"
    return " ".join((done.stdout + done.stderr).split())


def query(node: Instance, name: str, text: str) -> str:  # the image demands the password at this address
    script = 'PGPASSWORD=$POSTGRES_PASSWORD psql -h "$(hostname)" -qAtc "$1" 2>&1'
    return answer(node, "exec", f"{name}/db", "--", "sh", "-c", script, "sh", text)


def list_seeds(node: Instance) -> list[str]:
    return [one["name"] for one in json.loads(node.api("GET", "/api/v1/volumes").body) if "-seed-" in one["name"]]


def wait_until(condition) -> None:
    deadline = time.monotonic() + 300
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(1)


def test_previews_get_masked_copies_with_their_own_password(tmp_path) -> None:
    image, file = layout(tmp_path, "postgres:17"), tmp_path / "zlayer.yaml"
    file.write_text(shop_file(image, "update persons set email = 1", **MASKED))
    with Instance() as node:
        node.start()

        run, sql, seeds = partial(answer, node), partial(query, node), partial(list_seeds, node)
        run("deploy", str(file))
        subscribe = f"create subscription s connection 'password={REMOTE}' publication p with (connect = false)"
        sql("shop", f"create table people as select '{EMAIL}' as email; create role clerk password 'own'")
        run("db", "shell", "shop/db", "-U", "zlayer_admin", "-c", subscribe)
        assert "backup target add" in run("ship", str(file), "--preview", "a", code=1)
        with rest_server(node.base / "offsite", node.space.enter([])) as address:
            node.add_target("nas", address, piped=f"{USER}\n{PASSWORD}\n")
            run("backup", "create", "shop/db")
            run("restore", "shop/db", "--table", "people", "--yes")  # into a second database, which no job masks
            run("backup", "create", "shop/db")
            assert 'relation "persons" does not exist' in run("ship", str(file), "--preview", "a", code=1)
            assert 'relation "persons" does not exist' in run("events", "shop")
            assert not seeds()
            file.write_text(shop_file(image, **MASKED))
            run("deploy", str(file))
            printed = run("ship", str(file), "--preview", "a")
            assert "waiting for a seed of shop/db" in printed
            assert "copied db from shop as of" in printed
            assert "the database shop_restored of db is left out" in printed
            assert sql("shop-preview-a", "select email from people") == "masked"
            with_password = "select rolname from pg_authid where rolpassword is not null"
            assert run("db", "shell", "shop-preview-a/db", "-U", "zlayer_admin", "-Atc", with_password) == "shop"
            assert sql("shop-preview-a", "select count(*) from pg_subscription") == "0"
            (first,) = seeds()
            folders = [node.data / "volumes" / name for name in (first, "shop-preview-a")]
            assert subprocess.run(["grep", "-rl", "-e", EMAIL, "-e", REMOTE, *folders], check=False).returncode == 1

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
        assert "would show it to everyone" in run("ship", str(file), "--preview", "a", code=1)
        assert sql("shop", "select email from people order by 1") == f"{EMAIL} later"


def test_previews_get_the_files_of_staging_but_not_its_passwords(tmp_path) -> None:
    image, file = layout(tmp_path, "postgres:18"), tmp_path / "zlayer.yaml"
    volumes = [{"name": name, "target": f"/{name}"} for name in ("uploads", "settings")]
    idle = {"image": {"name": image}, "command": {"entrypoint": ["sleep", "1d"], "args": []}, "init_process": True}
    more = {
        "web": {**idle, "env": {"URL": "${URL:db}"}, "volumes": volumes, **QUICK},
        "thumbs": {**idle, "volumes": [{"name": "thumbs", "target": "/thumbs"}], **QUICK},
        "cache": {"redis": 7, "image": {"name": layout(tmp_path, "redis:7")}, "health": {"interval": "1s"}, **QUICK},
    }
    file.write_text(shop_file(image, major=18, more=more, data="staging"))
    with Instance() as node, rest_server(node.base / "offsite", node.space.enter([])) as address:
        node.start()
        run, sql = partial(answer, node), partial(query, node)
        production = tmp_path / "production.yaml"
        production.write_text(shop_file(image, major=18, data="staging"))
        run("deploy", str(production), "--detach")
        assert "zlayer ship --env staging" in run("ship", str(file), "--preview", "a", code=1)
        run("ship", str(file), "--env", "staging")
        sql("shop-staging", "create table people as select 'tester' as email")
        run("exec", "shop-staging/web", "--", "sh", "-c", 'echo cat >/uploads/photo; echo "$URL" >/settings/app.ini')
        run("exec", "shop-staging/cache", "--", "redis-cli", "set", "cart", "full")
        node.add_target("nas", address, piped=f"{USER}\n{PASSWORD}\n")
        for service in ("db", "web", "cache"):
            run("backup", "create", f"shop-staging/{service}")

        earlier = tmp_path / "earlier.yaml"
        earlier.write_text(shop_file(layout(tmp_path, "postgres:17"), data="staging"))
        assert "db is PostgreSQL 17, and the data of shop-staging/db is for version 18" in run(
            "ship", str(earlier), "--preview", "a", code=1
        )
        printed = run("ship", str(file), "--preview", "a")
        assert all(f"copied {name} from shop-staging" in printed for name in ("db", "uploads", "cache"))
        assert "volume settings starts empty: its file 'app.ini' has the secret" in printed
        assert "volume thumbs starts empty: it has no backup" in printed
        assert sql("shop-preview-a", "select email from people") == "tester"
        assert run("exec", "shop-preview-a/cache", "--", "redis-cli", "get", "cart") == "full"
        assert run("exec", "shop-preview-a/web", "--", "sh", "-c", "cat /uploads/*; ls /settings") == "cat"
        run("exec", "shop-preview-a/web", "--", "sh", "-c", "echo dog >/uploads/photo")
        assert run("exec", "shop-staging/web", "--", "cat", "/uploads/photo") == "cat"


def test_a_killed_node_leaves_neither_unmasked_data_nor_half_a_preview(tmp_path) -> None:
    file = tmp_path / "zlayer.yaml"
    file.write_text(shop_file(layout(tmp_path, "postgres:17"), **MASKED))
    with Instance() as node, rest_server(node.base / "offsite", node.space.enter([])) as address:
        node.preparation = KILLS.format(file=str(node.base / "kill"))
        node.start()
        run, sql = partial(answer, node), partial(query, node)

        def kill_after(method: str) -> None:
            (node.base / "kill").write_text(method)
            assert node.zlayer("ship", str(file), "--preview", "a", timeout_s=600, check=False).returncode != 0
            assert node.server.wait(timeout=30) == -9, method
            node.start()

        run("deploy", str(file))
        sql("shop", f"create table people as select '{EMAIL}' as email")
        node.add_target("nas", address, piped=f"{USER}\n{PASSWORD}\n")
        run("backup", "create", "shop/db")
        kill_after("_prepare")
        assert "-seed-" not in run("status")
        wait_until(lambda: not list_seeds(node))
        assert [folder.name for folder in (node.data / "volumes").iterdir()] == ["shop"]
        kill_after("_copy")
        # The seed survives a kill during its copy, so the next ship reuses that seed.
        assert "waiting for a seed" not in run("ship", str(file), "--preview", "a")
        assert len(list_seeds(node)) == 1
        assert [sql(name, "select email from people") for name in ("shop-preview-a", "shop")] == ["masked", EMAIL]
