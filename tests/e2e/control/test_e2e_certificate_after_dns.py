"""A site is deployed before its domain points to the cluster, and gets its certificate without a further command.

BIND is the resolver of the node, of pebble and of curl. All addresses exist only in the instance's own network.
"""

import contextlib
import json
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from rig.clock_jumps import JumpingClock
from rig.control.name_server import ZONE, NameServer
from rig.control.pebble import Pebble
from rig.control.resolver import caching_resolver
from rig.instance import Instance
from rig.namespaces import need
from rig.specs import deployment, service

pytestmark = [pytest.mark.root, pytest.mark.timeout(400)]

HOST = f"shop.{ZONE}"
NODE, FORMER_HOST, CDN = "192.0.2.2", "192.0.2.3", "192.0.2.4"
ENDPOINT = {"name": "web", "protocol": "https", "port": 8080, "expose": "public", "host": HOST}
WITHIN_S = 60
# The other machines are further addresses of the instance, at which the node's ports are closed.
OTHER_MACHINES = f"""table inet others {{ chain in {{ type filter hook input priority 0;
ip daddr {{ {FORMER_HOST}, {CDN} }} tcp dport {{ 8080, 8443 }} reject with tcp reset; }}; }}"""
NGINX = """daemon off; master_process off; pid {folder}/pid; error_log stderr; events {{ }}
http {{ access_log off;
  server {{ listen {cdn}:80; return 301 https://$host$request_uri; }}
  server {{ listen {cdn}:443 ssl; ssl_certificate {tls}/web.pem; ssl_certificate_key {tls}/web.key;
    location / {{
      if (!-f {folder}/is-switched) {{ return 200 "the former host answers each path with its start page"; }}
      proxy_set_header Host $host; proxy_pass http://{node}:8080;
    }} }} }}
"""


@pytest.fixture
def names(instance: Instance) -> Iterator[NameServer]:
    for address in (FORMER_HOST, CDN):
        instance.inside("ip", "address", "add", address, "dev", "lo")
    instance.inside("nft", OTHER_MACHINES)
    with NameServer(instance.space.enter, records=[f"shop A {FORMER_HOST}"]) as server:
        (resolver := instance.base / "resolv.conf").write_text(f"nameserver {server.address}\n")
        instance.inside("mount", "--bind", str(resolver), "/etc/resolv.conf")
        yield server


@contextlib.contextmanager
def authority(instance: Instance, names: NameServer, http: int = 8080, tls: int = 8443) -> Iterator[Pebble]:
    with Pebble(enter=instance.space.enter, http=http, tls=tls, name_server=f"{names.address}:53") as pebble:
        instance.extra += ["--https-port", "8443", "--acme-agree-terms"]
        instance.extra += ["--acme-directory", pebble.directory, "--acme-ca-bundle", pebble.ca_bundle]
        (instance.base / "root.pem").write_text(pebble.root_pem())
        yield pebble


def certificate(node: Instance) -> dict[str, Any]:
    view: dict[str, Any] = json.loads(node.api("GET", f"/api/v1/certificates/{HOST}").body).get("certificate", {})
    return view


def deploy_and_fail(node: Instance, address: str) -> None:
    node.deploy(deployment("shop", web=service("web:v1", endpoints=[ENDPOINT])))
    node.wait(lambda: f"points to {address}" in certificate(node).get("message", ""), "the check", WITHIN_S)


def wait_until_accepted(node: Instance, *options: str) -> None:
    """Wait until a client that trusts only the authority gets the site's page."""
    argv = ["curl", "-sS", "--noproxy", "*", "--max-time", "5", "--cacert", str(node.base / "root.pem"), *options]
    argv = node.space.enter([*argv, f"https://{HOST}:8443/version"])
    began = time.monotonic()
    node.wait(lambda: subprocess.run(argv, capture_output=True, timeout=20).stdout == b"v1\n", "the site", WITHIN_S)
    print(f"accepted after {time.monotonic() - began:.0f} s")


def test_the_certificate_follows_the_record(instance: Instance, names: NameServer) -> None:
    with authority(instance, names) as pebble:
        instance.start()
        deploy_and_fail(instance, FORMER_HOST)
        why = " ".join(instance.zlayer("why", "shop/web", check=False).stdout.split())
        assert f"{HOST} points to {FORMER_HOST}, not to a node of this cluster" in why
        assert f"zlayer certificate renew {HOST}" in why
        names.point(HOST, NODE)
        wait_until_accepted(instance)
        assert pebble.orders() == 2


@pytest.mark.long
def test_the_certificate_follows_a_new_record_although_the_resolver_remembers_its_absence(instance: Instance) -> None:
    with (
        NameServer(instance.space.enter, NODE) as names,
        caching_resolver(instance.space.enter, NODE),
        authority(instance, names) as pebble,
    ):
        instance.start()
        instance.deploy(deployment("shop", web=service("web:v1", endpoints=[ENDPOINT])))
        instance.wait(lambda: "has no address" in certificate(instance).get("message", ""), "the check", WITHIN_S)
        assert instance.inside("dig", "+short", HOST) == ""
        names.point(HOST, NODE)
        wait_until_accepted(instance, "--connect-to", f"::{NODE}:")
        assert (instance.inside("dig", "+short", HOST), pebble.orders()) == ("", 2)


@pytest.mark.long
def test_the_certificate_follows_the_record_after_a_day_of_failures(
    instance: Instance, names: NameServer, tmp_path: Path
) -> None:
    clock = JumpingClock(tmp_path)
    with authority(instance, names) as pebble:
        clock.start(instance)
        deploy_and_fail(instance, FORMER_HOST)
        while clock.offset_s < 86400:
            view = certificate(instance)
            clock.jump(int(view["next_at"] - time.time()) - clock.offset_s + 1)
            instance.wait(lambda: certificate(instance).get("failures", 0) > view["failures"], "an order", 90)  # noqa: B023
        view = certificate(instance)
        assert view["next_at"] > time.time() + clock.offset_s + 5 * 3600
        names.point(HOST, NODE)
        wait_until_accepted(instance)
        assert pebble.orders() == view["failures"] + 1


@pytest.mark.long
def test_the_certificate_follows_the_origin_of_a_cdn_while_dns_stays_the_same(
    instance: Instance, names: NameServer, tmp_path: Path
) -> None:
    names.point(HOST, CDN)
    with authority(instance, names, http=80, tls=443) as pebble:
        settings = tmp_path / "nginx.conf"
        settings.write_text(NGINX.format(folder=tmp_path, tls=pebble.folder, cdn=CDN, node=NODE))
        argv = [need("nginx", "nginx-light"), "-e", "stderr", "-p", str(tmp_path), "-c", str(settings)]
        with subprocess.Popen(instance.space.enter(argv), stdin=subprocess.DEVNULL) as cdn:
            try:
                instance.start()
                deploy_and_fail(instance, f"{CDN}, not to a node")
                (tmp_path / "is-switched").touch()
                wait_until_accepted(instance, "--connect-to", f"::{NODE}:")
                assert pebble.orders() == 2
            finally:
                cdn.kill()
