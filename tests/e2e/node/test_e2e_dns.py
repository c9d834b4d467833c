"""`zlayer dns`: a wildcard host is served with a certificate that a public authority issued by DNS-01."""

import base64
import subprocess
from pathlib import Path

import pytest
from rig.control.name_server import ZONE, NameServer, PowerDns
from rig.control.pebble import Pebble
from rig.instance import Instance
from rig.specs import deployment, service

pytestmark = [pytest.mark.root, pytest.mark.timeout(180)]

END = {"name": "web", "protocol": "https", "port": 8080, "expose": "public", "host": f"*.{ZONE}"}
SHOP = deployment("shop", web=service("web:v1", endpoints=[END]))


def start(instance: Instance, pebble: Pebble) -> None:
    instance.extra += ["--https-port", "8443", "--acme-agree-terms", "--acme-contact", "ops@example.com"]
    instance.extra += ["--acme-directory", pebble.directory, "--acme-ca-bundle", pebble.ca_bundle]
    instance.start()


def wait_for_certificate(instance: Instance, pebble: Pebble, folder: Path) -> None:
    """Wait until a client that trusts only pebble's CA is served at a host that the wildcard covers."""
    bundle = folder / "root.pem"
    bundle.write_text(pebble.root_pem())
    host = f"a.{ZONE}:8443"
    argv = ["curl", "-sS", "--max-time", "5", "--cacert", str(bundle), "--connect-to", f"{host}:127.0.0.1:8443"]

    def answer() -> str:
        done = subprocess.run(
            instance.space.enter([*argv, f"https://{host}/version"]), capture_output=True, text=True, timeout=20
        )
        return done.stdout

    instance.wait(lambda: answer() == "v1\n", "the wildcard certificate", 60)


@pytest.mark.long
def test_a_wildcard_host_is_served_after_its_zone_was_added(instance: Instance, tmp_path: Path) -> None:
    with (
        NameServer(instance.space.enter) as server,
        Pebble(enter=instance.space.enter, http=8080, tls=8443, name_server=f"{server.address}:53") as pebble,
    ):
        start(instance, pebble)
        refused = instance.deploy(SHOP, check=False)
        assert refused.returncode == 1
        assert "zlayer dns add" in refused.stdout + refused.stderr
        key_file = tmp_path / "zlayer.key"
        key_file.write_text(
            f'key "zlayer" {{\n\talgorithm hmac-sha256;\n\tsecret "{base64.b64encode(server.key).decode()}";\n}};\n'
        )
        add = ("dns", "add", ZONE, "--provider", "rfc2136", "--server", server.address, "--key-file", str(key_file))
        wrong = instance.zlayer(*add[:-2], check=False, piped="zlayer:d3Jvbmc=")
        assert wrong.returncode == 1
        assert "refused to change" in wrong.stderr
        assert f"read from ns.{ZONE}." in instance.zlayer(*add).stdout
        assert ZONE in instance.zlayer("dns", "ls").stdout
        instance.deploy(SHOP)
        wait_for_certificate(instance, pebble, tmp_path)
        removed = instance.zlayer("dns", "rm", ZONE, "--yes")
        assert f"*.{ZONE} (shop/web/web): the certificate expires in" in removed.stderr
        assert ZONE not in instance.zlayer("dns", "ls").stdout
        listed = instance.zlayer("certificate", "ls", check=False)
        assert (listed.returncode, f"zlayer dns add {ZONE}" in listed.stdout) == (1, True)
        assert f"zlayer dns add {ZONE}" in instance.zlayer("status", check=False).stdout


@pytest.mark.long
def test_records_are_written_through_the_api_of_a_provider(instance: Instance, tmp_path: Path) -> None:
    enter = instance.space.enter
    with (
        PowerDns(enter) as server,
        Pebble(enter=enter, http=8080, tls=8443, name_server=f"{server.address}:53") as pebble,
    ):
        start(instance, pebble)
        unknown = instance.zlayer("dns", "add", ZONE, "--provider", "cloudflair", check=False, piped="token")
        assert unknown.returncode == 1
        assert " cloudflare, " in unknown.stderr
        add = ("dns", "add", ZONE, "--provider", "powerdns")
        wrong = instance.zlayer(*add, check=False, piped=f"pdns_server={server.api}\nauth_token=wrongtoken\n")
        assert wrong.returncode == 1
        assert "401" in wrong.stderr
        assert "wrongtoken" not in wrong.stderr + instance.log.read_text()
        added = instance.zlayer(*add, piped=f"pdns_server={server.api}\nauth_token={server.key}\n")
        assert f"read from ns.{ZONE}." in added.stdout
        instance.deploy(SHOP)
        wait_for_certificate(instance, pebble, tmp_path)
        dig = enter(["dig", "+short", f"@{server.address}", f"_acme-challenge.{ZONE}", "TXT"])
        instance.wait(lambda: not subprocess.check_output(dig), "the removal of the challenge's record")


def test_a_rehearsal_writes_no_record_and_orders_no_certificate(instance: Instance, tmp_path: Path) -> None:
    host, file = f"shop.{ZONE}", str(tmp_path / "state.zlbackup")
    endpoints = [END, END | {"name": "shop", "host": host, "dns": "auto"}]

    def restore_and_deploy(*options: str) -> None:
        instance.stop_server()
        restore = ("backup", "restore", file, "--yes", "--config-dir", str(instance.config), *options)
        assert instance.run_on_machine(*restore).returncode == 0
        instance.start()
        instance.deploy(deployment("shop", web=service("web:v1", endpoints=endpoints)))

    with (
        NameServer(instance.space.enter) as server,
        Pebble(enter=instance.space.enter, http=8080, tls=8443, name_server=f"{server.address}:53") as pebble,
    ):
        start(instance, pebble)
        add = ("dns", "add", ZONE, "--provider", "rfc2136", "--server", server.address)
        instance.zlayer(*add, piped=server.key_text())
        instance.zlayer("backup", "create", "-o", file)
        restore_and_deploy("--rehearsal")
        assert "a rehearsal changes no DNS record" in instance.zlayer(*add, piped=server.key_text(), check=False).stderr
        instance.zlayer("restart", "shop/web")  # gives the loops time
        assert (server.addresses(host), pebble.orders()) == (set(), 0)
        restore_and_deploy()
        instance.wait(lambda: server.addresses(host) and pebble.orders(), "production's record and order", 60)
