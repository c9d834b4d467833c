"""A compose project stays the source, and its mounted paths reach the node."""

import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from apps.images.publish import write_layout
from rig import specs
from rig.cli.docker_engine import DockerEngine
from rig.cli.git import clone, commit_all
from rig.cluster import cluster_of
from rig.convert.project_folder import ProjectFolder
from rig.earlier_release import earlier_release
from rig.instance import ROOT, Instance

pytestmark = [pytest.mark.root, pytest.mark.timeout(400)]

QUICK = "update: {min_healthy_time: 0s}"


def test_edits_of_the_project_are_deployed_and_the_apps_files_stay(shared: Instance, tmp_path: Path) -> None:
    shop = ProjectFolder(shared, tmp_path)
    mounts = "./run.sh:/run.sh:ro, ./conf:/conf, ./conf/a:/a:ro, ./state.json:/state.json, ./.new:/new"
    shop.compose(web=f"user: '1000', environment: {{LEVEL: $LEVEL}}, volumes: [{mounts}]")
    shop.write({".env": "LEVEL=1", "run.sh": "#!/bin/sh\necho 1", "conf/a": "1\n", "conf/b": "1\n", "state.json": "1"})
    (shop.path / "run.sh").chmod(0o700)
    shop.write({"zlayer.yaml": f"compose: [compose.yaml]\nservices: {{web: {{{QUICK}}}}}\n"})
    shop.type("deploy", "compose.yaml")
    shop.inside("web", "echo app | tee /conf/b /state.json /new/file")
    shop.write({".env": "LEVEL=2", "run.sh": "#!/bin/sh\necho 2", "conf/a": "2\n"})
    shop.type("plan", "zlayer.yaml", code=3)
    assert "sent      ./conf  1 of 2 files" in shop.type("ship").stderr
    seen = shop.inside("web", "echo $LEVEL; /run.sh; cat /a /conf/a /conf/b /state.json /new/file")
    assert seen.split() == ["2", "2", "2", "2", "app", "app", "app"]
    shop.write({"conf/b": "2\n"})
    assert "no change of ./conf reaches the node, because b has changed there" in shop.type("ship", code=2).stderr
    assert "unchanged shop revision 2" in shop.type("ship", "--yes").stderr


@pytest.mark.long
def test_a_clone_removes_what_git_has_deleted_and_keeps_the_uploads(shared: Instance, tmp_path: Path) -> None:
    laptop, ci = ProjectFolder(shared, tmp_path, "pics"), ProjectFolder(shared, tmp_path / "ci", "pics")
    laptop.compose(web="volumes: ['./www:/www', './www/conf:/conf:ro']")
    laptop.write({"zlayer.yaml": f"compose: [compose.yaml]\nservices: {{web: {{{QUICK}}}}}\n", ".gitignore": "*.jpg"})
    laptop.write({"www/2025/a b.jpg": "1", "www/old/page": "1", "www/conf/old": "1", "www/conf/new": "1"})
    laptop.type("ship")
    commit_all(laptop.path)
    laptop.type("ship")
    (laptop.path / "www/conf/old").unlink()
    shutil.rmtree(laptop.path / "www/old")
    commit_all(laptop.path)
    clone(laptop.path, ci.path, "--depth=1")
    assert "the server's files in ./www that git ignores" in ci.type("ship").stderr
    ci.write({".zlayerignore": "www/2025"})
    [warning] = [line for line in ci.type("ship").stderr.splitlines() if "stays on the node" in line]
    listing = "cd /www; find * -type f | sort"
    assert ci.inside("web", listing).splitlines() == ["2025/a b.jpg", "conf/new"]
    assert "warning: services" not in laptop.type("ship").stderr + ci.type("ship").stderr
    ci.type(*shlex.split(warning.partition("To remove it: zlayer ")[2]))
    assert ci.inside("web", listing) == "conf/new"
    said = laptop.type("ship").stderr
    assert "sent " not in said
    laptop.type(*shlex.split(said.partition("To bring it back: zlayer ")[2].splitlines()[0]))
    assert ci.inside("web", "cat /www/2025/*") == "1"


@pytest.mark.long
@pytest.mark.parametrize("runtime", ["oci", "userns", "containerd"])
def test_no_path_and_no_link_leads_out_of_the_project(
    instance: Instance, tmp_path: Path, runtime: str, request: pytest.FixtureRequest
) -> None:
    if runtime == "containerd":
        request.getfixturevalue("daemon")
    instance.extra += {"userns": ["--userns", "auto"], "containerd": ["--runtime", "containerd"]}.get(runtime, [])
    instance.start()
    shop, outside = ProjectFolder(instance, tmp_path), tmp_path / "outside"
    outside.mkdir()
    (outside / "key").write_text("private")
    shop.write({"data/inner/a": "1", "own.conf": "2"})
    (shop.path / "data" / "link").symlink_to(outside / "key")
    (shop.path / "keys").symlink_to(outside)
    shop.compose(web="volumes: ['./keys:/keys:ro']")
    assert "outside of the project" in shop.type("ship", code=1).stderr

    shop.compose(web="volumes: [./data:/data]", reader="volumes: ['./data/inner:/inner', './own.conf:/own.conf:ro']")
    shop.type("ship")
    assert shop.inside("reader", "cat /inner/a /own.conf; echo 3 >/inner/b") == "12"
    assert shop.inside("web", "cat /data/link /data/inner/b || true") == "3"
    shop.inside("web", f"mv /data/inner /data/moved && ln -s {outside} /data/inner")
    refused = instance.zlayer("restart", "shop/reader", "--timeout", "20s", check=False)
    assert "inner cannot be mounted at /inner" in refused.stderr
    instance.zlayer("down", "shop")
    assert [path.name for path in outside.iterdir()] == ["key"]
    assert (instance.data / "volumes/shop/data/moved/b").exists()


@pytest.mark.long
def test_a_large_folder_takes_little_memory_and_one_changed_file_is_sent_alone(
    shared: Instance, tmp_path: Path
) -> None:
    shop = ProjectFolder(shared, tmp_path)
    shop.write({f"site/{number % 100}/{number}": f"{number:10}" * 1500 for number in range(20_000)})  # 300 MB
    shop.compose(web="volumes: ['./site:/site']")
    commit_all(shop.path)
    argv = [sys.executable, "-m", "zlayer", "ship", "--yes"]
    watch = "import resource as r, subprocess as s, sys; s.run(sys.argv[1:], check=True); print(r.getrusage(-1)[2])"
    env = shop.env | {"PYTHONPATH": str(ROOT)}
    done = subprocess.run([sys.executable, "-c", watch, *argv], cwd=shop.path, env=env, capture_output=True, text=True)
    assert "20000 of 20000 files" in done.stderr
    peak_mib = int(done.stdout.split()[-1]) / 1024
    assert peak_mib < 120
    shop.write({"site/7/7": "new"})
    (shop.path / "site/8/8").unlink()
    [line] = [line for line in shop.type("ship").stderr.splitlines() if line.startswith("sent ")]
    print(f"{peak_mib:.0f} MiB; {line}")
    assert "1 of 19999 files" in line
    assert line.endswith("Ki transferred")
    assert shop.inside("web", "cat /site/7/7; ls /site/8 | wc -l").split() == ["new199"]
    shutil.rmtree(tmp_path / "cache")
    assert "sent " not in shop.type("ship").stderr


@pytest.mark.long
def test_the_folder_comes_back_from_a_backup_on_a_new_machine(instance: Instance, tmp_path: Path) -> None:
    instance.start()
    shop = ProjectFolder(instance, tmp_path)
    shop.compose(web="volumes: ['./data:/data', './app.db:/app.db', './conf:/conf:ro']")
    shop.write({"data/a": "1\n", "app.db": "", "conf/c": "3\n"})
    shop.type("ship")
    shop.inside("web", "echo 2 | tee /data/b /app.db")
    instance.add_target("nas", str(tmp_path / "nas"), "--all")
    instance.wait(lambda: "1 of 1 good, 1 proven" in instance.zlayer("status", check=False).stdout, "a proof", 200)
    instance.zlayer("backup", "create")
    (key := tmp_path / "recovery.key").write_text(instance.zlayer("backup", "key").stdout)
    instance.stop_server()
    instance.uninstall()
    shutil.rmtree(instance.data, ignore_errors=True)
    restored = instance.run_on_machine(
        "backup",
        "restore",
        "--from",
        str(tmp_path / "nas"),
        "--key-file",
        str(key),
        "--config-dir",
        str(instance.config),
    )
    assert restored.returncode == 0, restored.stderr
    instance.start()
    instance.zlayer("restore", "--all", timeout_s=200)
    assert shop.inside("web", "cat /data/a /data/b /app.db /conf/c").split() == ["1", "2", "2", "3"]
    shop.write({"data/a": "4\n"})
    shop.type("ship")
    assert shop.inside("web", "cat /data/a /data/b").split() == ["4", "2"]


@pytest.mark.long
@pytest.mark.timeout(900)
def test_postgresql_in_the_projects_folder_is_proven_and_restored(node: Instance, tmp_path: Path) -> None:
    write_layout(tmp_path / "image", ["postgres:17"])
    shop = ProjectFolder(node, tmp_path)
    compose = f"""\
services:
  db:
    image: oci:{tmp_path}/image
    environment: {{POSTGRES_PASSWORD: $PASSWORD}}
    volumes: [./data/db:/var/lib/postgresql/data, ./init.sql:/docker-entrypoint-initdb.d/init.sql]
    healthcheck: {{test: pg_isready -h 127.0.0.1, interval: 1s, start_period: 5m}}
"""
    script = "create user app; create database app owner app; create table orders as select 7 n"
    shop.write({"compose.yaml": compose, ".env": "PASSWORD=swordfish", "init.sql": script})
    shop.type("ship")
    node.add_target("nas", str(tmp_path / "nas"), "--all")
    node.wait(lambda: "1 of 1 good, 1 proven" in node.zlayer("status", check=False).stdout, "the proof", 300)
    listed = node.zlayer("backup", "ls", "shop/db").stdout
    assert "files" not in listed, "the dump has failed its proof"
    shop.inside("db", "psql -U postgres -c 'update orders set n = 8'")
    node.zlayer("restore", "shop/db", "--yes", timeout_s=400)
    assert shop.inside("db", "psql -U postgres -Atc 'table orders'") == "7"
    shop.write({".env": "PASSWORD=another-password"})
    assert "a password inside the database" in shop.type("ship", code=1).stderr


@pytest.mark.long
def test_the_folder_reaches_a_second_node_from_a_laptop(tmp_path: Path) -> None:
    with cluster_of(2) as cluster:
        server = cluster.server
        server.extra += ["--api-listen", server.address]
        cluster.start()
        shop = ProjectFolder(server, tmp_path)
        shop.env |= {"ZLAYER_SOCKET": "", "XDG_CONFIG_HOME": str(tmp_path / "config")}
        shop.type(*shlex.split(server.zlayer("ctx", "invite", "lab").stdout)[1:])
        shop.compose(each="deploy: {mode: global}, volumes: ['./conf:/conf:ro']", web="volumes: ['./data:/data']")
        shop.write({"conf/a": "1", "data/a": "1\n"})
        shop.type("ship")
        server.wait(lambda: len(server.addresses("shop/each")) == 2, "a replica on each node")
        assert [shop.inside(f"each/{number}", "cat /conf/a") for number in (1, 2)] == ["1", "1"]
        shop.inside("web", "echo app >/data/b")
        [volume] = server.json("volume", "ls")
        server.zlayer("volume", "move", "shop/data", "node-2" if volume["node"] == "node-1" else "node-1")
        shop.write({"conf/a": "2", "data/a": "2\n"})
        shop.type("ship")
        assert shop.inside("web", "cat /data/a /data/b").split() == ["2", "app"]
        shop.type("rollout", "undo", "shop")
        assert [shop.inside(f"each/{number}", "cat /conf/a") for number in (1, 2)] == ["1", "1"]


@pytest.mark.long
def test_environments_previews_and_a_limited_key_work_with_a_compose_file(instance: Instance, tmp_path: Path) -> None:
    instance.extra = ["--api-listen", "127.0.0.1"]
    instance.start()
    shop = ProjectFolder(instance, tmp_path)
    shop.compose(web="environment: {API_TOKEN: $TOKEN}, volumes: ['./a:/a:ro', './data:/data']")
    shop.write({".env": "TOKEN=hunter2", "a": "1"})
    shop.type("ship")
    own = (shop.path / "zlayer.yaml").read_text()
    shop.write(
        {"zlayer.yaml": f"{own}services: {{web: {{{QUICK}}}}}\nenvironments: {{staging: {{}}, preview: {{}}}}\n"}
    )
    shop.type("ship")
    shop.write({".env": "TOKEN=swordfish", "a": "2"})
    assert "cp .env .env.preview" in shop.type("ship", "--preview", "try", code=1).stderr
    shop.write({".env.staging": "TOKEN=of-staging", ".env.preview": "TOKEN=of-previews", "a.preview": "own"})
    shop.type("ship", "--env", "staging")
    shop.type("ship", "--preview", "try")
    script = "echo $API_TOKEN $(cat /a)"
    seen = [shop.inside("web", script, name) for name in ("shop", "shop-staging", "shop-preview-try")]
    assert seen == ["hunter2 1", "of-staging 2", "of-previews own"]
    shop.type("ship", "--from", "staging")
    assert shop.inside("web", script) == "swordfish 2"

    shop.env |= {"ZLAYER_SOCKET": "", "XDG_CONFIG_HOME": str(tmp_path / "config")}
    invitation = instance.zlayer("ctx", "invite", "ci", "--role", "deployer", "--deployment", "shop").stdout
    shop.type(*shlex.split(invitation)[1:])
    shop.write({"a": "3"})
    assert "changed passwords are not deployed" in shop.type("ship").stderr
    assert shop.inside("web", script) == "swordfish 3"
    assert "swordfish" not in instance.api("GET", "/api/v1/deployments/shop/spec").body.decode()
    shop.compose(web="environment: {API_TOKEN: $TOKEN, PASSWORD: new-4711}, volumes: ['./a:/a:ro', './data:/data']")
    assert "zlayer secret set shop-password --grant shop" in shop.type("ship", code=1).stderr


@pytest.mark.long
def test_a_preview_gets_no_ignored_files_and_ship_says_so(instance: Instance, tmp_path: Path) -> None:
    instance.start()
    shop = ProjectFolder(instance, tmp_path, "album")
    shop.compose(web="volumes: ['./www:/www', './uploads:/uploads']")
    own = f"compose: [compose.yaml]\nservices: {{web: {{{QUICK}}}}}\n"
    policy = "environments: {preview: {data: production, prepare: none, allow: 10.0.0.0/8}}\n"
    shop.write({"zlayer.yaml": own + policy, ".gitignore": "*.jpg"})
    shop.write({"www/page": "1", "www/passport.jpg": "1", "uploads/a.jpg": "1"})
    commit_all(shop.path)
    shop.type("ship")
    assert shop.inside("web", "cat /www/.zlayer-sent | grep -c passport || true") == "0"
    said = shop.type("ship", "--preview", "try").stderr
    assert shop.inside("web", "find /www /uploads -type f ! -name .zlayer-sent", "album-preview-try") == "/www/page"
    assert "volume www starts with only the sent files" in said
    assert "volume uploads starts empty" in said
    assert "./www is sent without passport.jpg" in said

    # An edit arrives in a copy of the volume only if the copy has the list's key
    instance.add_target("nas", str(tmp_path / "nas"), "--all")
    instance.zlayer("backup", "create", "album/web")
    shop.write({"www/page": "2"})
    shop.type("ship", "--preview", "copy")
    assert shop.inside("web", "cat /www/page /www/passport.jpg", "album-preview-copy") == "21"
    instance.zlayer("volume", "backup", "album/www", "-o", str(tmp_path / "www.tar.zst"))
    instance.zlayer("stop", "album")
    instance.zlayer("volume", "restore", "--replace", "album/www", str(tmp_path / "www.tar.zst"))
    instance.zlayer("start", "album")
    shop.type("ship")
    assert shop.inside("web", "cat /www/page") == "2"


@pytest.mark.long
def test_a_project_of_an_earlier_release_keeps_all_its_data(instance: Instance, tmp_path: Path) -> None:
    shop = ProjectFolder(instance, instance.base)
    shop.program = instance.program = earlier_release(tmp_path / "release", "4e13353f")
    instance.extra = ["--allow-host-path", str(shop.path)]
    instance.start()
    services = {
        "db": "volumes: ['./db/data:/data', 'named:/named', /anonymous, '../beside:/beside']",
        "web": "user: root, volumes: ['./web/data:/data', './uploads:/uploads', /x/cache, /y/cache]",
    }
    shop.compose(**services)
    shop.write({"uploads/photo": "\0"})
    shop.type("ship", code=1)  # it asks for the setting
    shop.type("ship")
    targets = {"db": ("data", "named", "anonymous", "beside"), "web": ("data", "uploads", "x/cache")}
    marks = [(service, f"/{target}/mark") for service in targets for target in targets[service]]
    for service, mark in marks:
        shop.inside(service, f"echo {service}{mark} >{mark}")

    shop.program = ROOT
    newer = ProjectFolder(instance, tmp_path, "newer")  # a new command line with the old node
    newer.compose(web="volumes: ['./data:/data', './a:/a:ro']")
    newer.write({"a": "1"})
    newer.type("ship")
    newer.inside("web", "echo 2 >/data/b")
    instance.stop_server()
    instance.program = ROOT
    instance.start()
    assert "unchanged" in shop.type("ship").stderr
    newer.type("ship")
    assert newer.inside("web", "cat /a /data/b") == "12"

    (shop.path / "zlayer.yaml").unlink()
    shop.compose(files="volumes: ['./files/data:/data']", web=services["web"], db=services["db"])
    shop.type("ship", "--yes")
    instance.zlayer("restart", "shop")
    assert [shop.inside(service, f"cat {mark}") for service, mark in marks] == ["".join(mark) for mark in marks]
    assert shop.inside("files", "ls /data") == ""
    assert "unchanged" in shop.type("ship").stderr


@pytest.mark.long
@pytest.mark.parametrize("exported", ["shop", "zlayer.yaml"])
def test_a_shipped_app_runs_under_docker_after_an_export(shared: Instance, tmp_path: Path, exported: str) -> None:
    shop = ProjectFolder(shared, tmp_path)
    dockerfile = 'FROM busybox\nARG WORD\nRUN mkdir /www; echo $WORD >/word\nCMD ["httpd", "-f", "-h", "/www"]\n'
    dockerfile += "STOPSIGNAL SIGKILL\n"
    file = """\
version: v1
deployment: shop
expand: true
services:
  web:
    image: {build: {context: app, args: {WORD: built}}}
    env: {KEY: "$R:key"}
    endpoints: [{name: web, protocol: http, port: 80, expose: public}]
    health: {interval: 1s, check: {type: command, command: [test, -f, /word]}}
    volumes: [{source: ./www, target: /www, read_only: true}, {name: data, target: /data}]
  worker:
    image: {build: {context: app, args: {WORD: built}}}
    depends: [{service: web}]
  site: {static: ./www, endpoints: [{name: web, protocol: http}]}
"""
    shop.write({"app/Dockerfile": dockerfile, "www/index.html": "page\n", "zlayer.yaml": file})
    with DockerEngine() as docker:
        docker.import_busybox()
        shop.env |= docker.env
        shop.type("ship")
        (out := shop.path / "docker").mkdir()
        said = shop.type("export", "compose", exported, "-o", "docker/compose.yaml").stderr
        variables = said.partition("write these variables into .env: ")[2].split()
        (out / ".env").write_text("".join(f"{name}=1\n" for name in variables))
        docker.run("compose", "up", "--detach", "--wait", folder=out)
        script = "cat /word; wget -qO- http://web/; wget -qO- http://site:8080/"
        assert docker.run("compose", "exec", "worker", "sh", "-c", script, folder=out).split() == [
            "built",
            "page",
            "page",
        ]


def test_a_second_host_is_named_but_is_no_second_line_for_scripts(node: Instance, tmp_path: Path) -> None:
    shop = ProjectFolder(node, tmp_path)
    web = specs.service(endpoints=specs.endpoint(host=["one.test", "two.test"]))
    shop.write({"zlayer.yaml": specs.deployment("shop", web=web)})
    shipped = shop.type("ship")
    assert (shipped.stdout, "also at   http://two.test:8080/" in shipped.stderr) == ("http://one.test:8080/\n", True)
    overview, details = shop.type("status"), shop.type("status", "shop")
    assert all("http://one.test:8080/" in one.stdout and "two.test" not in one.stdout for one in (overview, details))
    assert "also at http://two.test:8080/" in details.stderr
