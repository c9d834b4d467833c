"""The commands in the guide work as described: those of docs/install.md, from-compose.md and others.

They run on a machine with systemd; a local ACME server issues the certificates.
"""

import json
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from rig.cli.pages import HOST, LAPTOP, Laptop, pasted, shown
from rig.cli.release import OF_THIS_CHECKOUT, write_release
from rig.control.pebble import Pebble
from rig.systemd import Systemd

pytestmark = [pytest.mark.root, pytest.mark.timeout(400)]

URL = "file:///srv/releases"
_, FROM_ARCHIVE, _, _, ACCEPT, SHIP, GO_BACK, REMOVE, _ = pasted("install.md")
*_, MANAGE_VOLUMES, BACK_UP_VOLUME, RESTORE_VOLUME = pasted("volumes.md")
INSTALL = f"(cd /srv/releases\n{FROM_ARCHIVE})\n{ACCEPT}"
TRUSTING = {"CURL_CA_BUNDLE": f"{LAPTOP}/root.pem"}
YES = {"ZLAYER_AUTO_CONFIRM": "yes"}
SHOP = """\
version: v1
deployment: shop
services:
  db:
    image: {name: "shop:v1"}
    endpoints: [{name: web, protocol: http, port: 8080}]
    volumes: [{name: data, target: /data}]
"""

GUIDE = """\
version: v1
deployment: shop
services:
  web:
    image: {name: "shop:v1"}
    errors: {on_panic: {action: isolate}}
  db:
    image: {name: "shop:v1"}
    endpoints: [{name: web, protocol: http, port: 8080}]
    volumes: [{name: data, target: /data}]
"""
MY_APP = """\
version: v1
deployment: my-app
services:
  web:
    image: {name: "shop:v1"}
    scale: {mode: fixed, replicas: 2}
    endpoints:
      - {name: web, protocol: https, host: www.example.com, port: 8080, expose: public, tls: manual, tls_secret: shop}
"""
SIGNED = (
    "openssl req -x509 -newkey rsa:2048 -nodes -keyout privkey.pem -out fullchain.pem -days 30 -subj /CN=x "
    "-addext subjectAltName=DNS:www.example.com"
)


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Systemd]:
    """A machine with a folder of releases, but no installation. The releases run the program of this checkout."""
    with Systemd(tmp_path, is_installed=False) as made:
        publish(made, tmp_path, "0.1.0")
        yield made


def publish(server: Systemd, folder: Path, version: str) -> None:
    write_release(folder / version, version, program=OF_THIS_CHECKOUT, url=URL)
    shutil.copytree(folder / version, server.path("/srv/releases"), dirs_exist_ok=True)


@pytest.fixture
def laptop(server: Systemd) -> Laptop:
    return Laptop(server)


@pytest.mark.long
def test_a_dockerfile_and_a_compose_project_are_served_over_https(
    server: Systemd, laptop: Laptop, tmp_path: Path
) -> None:
    with Pebble(enter=server.in_network, http=80, tls=443) as authority:
        trust(server, authority)
        laptop.paste(INSTALL, "/root")

        server.path("/srv/app").mkdir()
        server.path("/srv/app/Dockerfile").touch()
        for tag in ("v1", "v2"):
            laptop.has_built(f"my-app:{tag}", 8080, tmp_path)
            laptop.paste(SHIP.replace("V=v1", f"V={tag}"), "/srv/app", DOMAIN=HOST, **TRUSTING)
            answer = laptop.paste(f"curl -sSL http://{HOST}/version", "/srv/app", **TRUSTING)
            assert answer == f"{tag}\n"
        assert authority.orders() == 1
        laptop.paste("zlayer down my-app", "/root")

        server.path("/srv/shop").mkdir()
        server.path("/srv/shop/compose.yaml").write_text(shown("from-compose.md", "yaml"))
        server.path("/srv/shop/.env").write_text("DB_PASSWORD=planted\n")
        for name, port in {"shop-web": 8080, "postgres:16": 5432, "redis:7": 6379}.items():
            laptop.has_built(name, port, tmp_path)
        for name in ("postgres:16", "redis:7"):  # otherwise the server would pull them from a public registry
            laptop.paste(f"docker save {name} | zlayer push -", "/root")
        server.path(f"{LAPTOP}/data").mkdir()
        server.path(f"{LAPTOP}/data/rows").write_text("of docker\n")
        data, there, here, *_ = pasted("from-compose.md")
        laptop.paste(there, "/srv/shop", DOMAIN=HOST)
        laptop.paste(data, "/srv/shop", DOMAIN=HOST)
        laptop.paste(here, "/root")
        assert laptop.paste(f"curl -sSL http://{HOST}/version", "/srv/app", **TRUSTING) == "v1\n"
        laptop.paste("zlayer exec shop/web -- sh -c 'wget -qO- db:5432/version cache:6379/version'", "/root")
        assert laptop.paste("zlayer exec shop/db -- cat /var/lib/postgresql/data/rows", "/root") == "of docker\n"

        laptop.has_built("shop-web", 8080, tmp_path, says="v2")  # like `docker compose up -d --build`
        laptop.paste("".join(there.splitlines(keepends=True)[:2]), "/srv/shop", DOMAIN=HOST)
        laptop.paste("zlayer restart shop/web", "/root")
        assert laptop.paste(f"curl -sSL http://{HOST}/version", "/srv/app", **TRUSTING) == "v2\n"


def test_the_guides_commands_work_on_one_node(server: Systemd, laptop: Laptop, tmp_path: Path) -> None:
    """Pastes the blocks of the pages whose commands need neither a cluster nor a public domain."""
    laptop.paste(INSTALL, "/root")
    laptop.has_built("shop:v1", 8080, tmp_path)
    laptop.paste("docker save shop:v1 | zlayer push -", "/root")
    laptop.paste(f"zlayer deploy - <<END\n{GUIDE}END", "/root")
    laptop.paste(SIGNED, "/root")
    accept, add = pasted("https.md")
    laptop.paste(f"{accept}{add}", "/root")
    assert "www.example.com" in server.zlayer("certificate", "show", "shop")
    laptop.paste(f"zlayer deploy - <<END\n{MY_APP}END", "/root")

    why, history, search, requests, _ = pasted("monitor.md")
    assert laptop.paste(why, "/root").startswith("my-app/web is ready")
    laptop.paste(history + "".join(line for line in search.splitlines(keepends=True) if " -f " not in line), "/root")
    trace = f"traceparent: 00-{requests.split('proxy trace ')[1].split()[0]}-00f067aa0ba902b7-01"
    laptop.paste(f"curl -sSk -H '{trace}' https://{HOST}/", "/root")
    laptop.paste("curl -sS localhost/cart -H 'Host: shop.example.com'", "/root")
    assert "GET shop.example.com/cart  404" in laptop.paste(requests, "/root")

    assert "all.db" in laptop.paste(pasted("network.md")[0], "/root")
    laptop.paste("zlayer exec shop/web -- sh -c 'echo kept >/tmp/core; kill 1' || true", "/root")
    server.wait(lambda: "kept for" in server.run("zlayer", "status", "shop").stdout, "the crashed container")
    laptop.paste(pasted("updates.md")[0], "/root")
    assert server.path("/root/core").read_text() == "kept\n"

    laptop.paste("ip addr add 10.0.0.5/32 dev lo", "/root")  # the address in the example
    laptop.paste(pasted("metrics.md")[0].replace("/etc/prometheus/", ""), "/root")
    server.wait(lambda: server.run("curl", "-fsS", "10.0.0.5:9100/metrics").returncode == 0, "the metrics")
    assert laptop.paste(pasted("remote.md")[1], "/root").count("\n") == 2  # only the token and the key
    assert "shop/data" in laptop.paste(MANAGE_VOLUMES.splitlines()[0], "/root")


@pytest.mark.long
def test_a_node_is_upgraded_backed_up_removed_and_restored(server: Systemd, laptop: Laptop, tmp_path: Path) -> None:
    [look] = pasted("operate.md")
    restore, _, back_up = pasted("recovery.md")
    laptop.paste(INSTALL, "/root")
    laptop.has_built("shop:v1", 8080, tmp_path)
    laptop.paste("docker save shop:v1 | zlayer push -", "/root")
    laptop.paste(f"zlayer deploy - <<END\n{SHOP}END", "/root")
    pid = pid_of_db(server)

    publish(server, tmp_path, "0.2.0")
    assert "ready" in laptop.paste(f"curl -fsSL {URL}/install.sh | sh", "/root")
    assert server.path("/usr/local/bin/zlayer").readlink() == Path("/opt/zlayer/0.2.0/bin/zlayer")
    assert pid_of_db(server) == pid
    laptop.paste(GO_BACK, "/root")
    assert server.path("/usr/local/bin/zlayer").readlink() == Path("/opt/zlayer/0.1.0/bin/zlayer")
    assert pid_of_db(server) == pid
    assert "volumes" in laptop.paste(look, "/root")

    laptop.paste("zlayer secret set password --random", "/root")
    laptop.paste("zlayer exec shop/db -- sh -c 'echo paid >/data/ledger'", "/root")
    laptop.paste(BACK_UP_VOLUME, "/root")
    laptop.paste("zlayer exec shop/db -- rm /data/ledger", "/root")
    laptop.paste(RESTORE_VOLUME, "/root")
    assert server.zlayer("exec", "shop/db", "--", "cat", "/data/ledger") == "paid\n"

    server.path("/root/zlayer.key").write_text(laptop.paste("zlayer backup key", "/root"))
    assert "is complete" in laptop.paste(back_up, "/root")
    laptop.paste(REMOVE, "/root", **YES)
    assert not any(server.path("/var/lib/zlayer").iterdir())
    assert not server.path("/etc/zlayer").exists()

    laptop.paste(FROM_ARCHIVE.replace("install.sh", "install.sh --no-start"), "/srv/releases")
    restore, put_back = restore.replace(".zlbackup", ".zlbackup --key-file zlayer.key").split("zlayer volume")
    laptop.paste(restore, "/root")
    laptop.paste("docker save shop:v1 | zlayer push -", "/root")
    laptop.paste(f"zlayer volume{put_back}", "/root")
    server.wait(lambda: "ready" in server.zlayer("status", "shop").partition("\n")[0], "the deployment")
    assert server.zlayer("exec", "shop/db", "--", "cat", "/data/ledger") == "paid\n"
    assert "password" in server.zlayer("secret", "ls")


def pid_of_db(server: Systemd) -> int:
    """Return the pid of its only replica."""
    [replica] = json.loads(server.zlayer("get", "replicas", "shop/db", "-o", "json"))["instances"]
    return int(replica["pid"])


def trust(server: Systemd, authority: Pebble) -> None:
    """Configure the node to use this ACME server, and clients to trust its certificates."""
    server.path(f"{LAPTOP}/directory.pem").write_bytes(Path(authority.ca_bundle).read_bytes())
    server.path(f"{LAPTOP}/root.pem").write_text(authority.root_pem())
    folder = server.path("/etc/zlayer/config.yaml.d")
    folder.mkdir(parents=True)
    text = f"acme_directory: {authority.directory}\nacme_ca_bundle: {LAPTOP}/directory.pem\n"
    (folder / "authority.yaml").write_text(text)
