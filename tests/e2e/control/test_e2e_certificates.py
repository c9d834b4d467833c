"""HTTPS through the data plane with certificates of a real ACME server, verified by curl."""

import json
import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from rig.control.pebble import Pebble
from rig.instance import Instance
from rig.namespaces import need
from rig.specs import deployment, service

pytestmark = [pytest.mark.root, pytest.mark.timeout(180)]

HOST = "www.shop.test"


@pytest.fixture
def pebble(instance: Instance) -> Iterator[Pebble]:
    """An ACME server in the instance's network, which validates challenges on the node's public ports."""
    with Pebble(enter=instance.space.enter, http=8080, tls=8443) as made:
        yield made


@pytest.fixture
def node(instance: Instance, pebble: Pebble) -> Instance:
    """A node that gets its certificates from `pebble`."""
    instance.extra += ["--https-port", "8443", "--acme-agree-terms", "--acme-contact", "ops@example.com"]
    instance.extra += ["--acme-directory", pebble.directory, "--acme-ca-bundle", pebble.ca_bundle]
    instance.start()
    return instance


def web(*hosts: str, **more: Any) -> str:
    given = {"name": "web", "protocol": "https", "port": 8080, "expose": "public", "host": list(hosts), **more}
    if not hosts:
        del given["host"]
    return service("web:v1", endpoints=[given])


def curl(node: Instance, url: str, *more: str, ca: str = "") -> subprocess.CompletedProcess[str]:
    """Request a URL; every host name resolves to the node."""
    need("curl", "curl")
    argv = ["curl", "-sS", "--max-time", "10", "--connect-to", "::127.0.0.1:", *more, url]
    if ca:
        bundle = node.base / "ca.pem"
        bundle.write_text(ca)
        argv[1:1] = ["--cacert", str(bundle)]
    return subprocess.run(node.space.enter(argv), capture_output=True, text=True, timeout=20)


def certificate(node: Instance, name: str = HOST) -> dict[str, Any]:
    """Return the status of a certificate."""
    found: dict[str, Any] = json.loads(node.api("GET", f"/api/v1/certificates/{name}").body).get("certificate", {})
    return found


def is_issued(node: Instance, name: str = HOST) -> bool:
    view = certificate(node, name)
    return view.get("source") == "acme" and view.get("state") == "ok"


@pytest.mark.long
@pytest.mark.release
def test_an_https_endpoint_gets_a_real_certificate(node: Instance, pebble: Pebble) -> None:
    node.deploy(deployment("shop", web=web(HOST)))
    node.wait(lambda: is_issued(node), "the certificate", 40)
    answer = node.wait(lambda: _ok(curl(node, f"https://{HOST}:8443/version", ca=pebble.root_pem())), "a 200")
    assert answer.stdout == "v1\n"
    assert pebble.orders() == 1
    shown = node.zlayer("status").stdout
    assert HOST in shown
    assert node.metric("zlayer_certificate_not_after_seconds") > 1.7e9
    assert "certificate-issued" in node.zlayer("events").stdout
    redirected = curl(node, f"http://{HOST}:8080/version", "-o", "/dev/null", "-w", "%{http_code} %{redirect_url}")
    assert redirected.stdout == f"308 https://{HOST}:8443/version"


@pytest.mark.long
def test_a_deploy_of_the_same_file_repeats_an_order_that_a_closed_port_let_fail(node: Instance) -> None:
    closed = "table inet closed { chain in { type filter hook input priority 0; tcp dport { 8080, 8443 } reject; }; }"
    node.inside("nft", closed)
    node.deploy(deployment("shop", web=web(HOST)))
    node.wait(lambda: certificate(node).get("failures"), "the order to fail", 40)
    node.inside("nft", "delete table inet closed")
    node.deploy(deployment("shop", web=web(HOST)))
    node.wait(lambda: is_issued(node), "the certificate", 40)


@pytest.mark.long
def test_tls_alpn_01_is_answered_by_the_data_plane(node: Instance, pebble: Pebble) -> None:
    """Another program uses the HTTP port, so the authority cannot validate HTTP-01 challenges."""
    other = Pebble(enter=node.space.enter, http=9, tls=8443)
    with other:
        node.stop_server()
        at = node.extra.index(pebble.directory)
        node.extra[at] = other.directory
        node.extra[node.extra.index(pebble.ca_bundle)] = other.ca_bundle
        node.start()
        node.deploy(deployment("shop", web=web(HOST)))
        node.wait(lambda: certificate(node).get("failures", 0) >= 1, "HTTP-01 to fail", 40)
        node.zlayer("certificate", "renew", HOST)
        node.wait(lambda: is_issued(node), "the certificate by the other challenge", 40)
        node.wait(lambda: _ok(curl(node, f"https://{HOST}:8443/version", ca=other.root_pem())), "a 200")


@pytest.mark.long
@pytest.mark.parametrize("challenge", ["http-01", "tls-alpn-01"])
@pytest.mark.smoke
def test_addresses_get_certificates_that_curl_accepts(instance: Instance, challenge: str) -> None:
    addresses = ("203.0.113.7", "203.0.113.8", "2001:db8::7")  # they exist only in the instance's own network
    for address in addresses:
        instance.inside("ip", "address", "add", address, "dev", "lo")
    with Pebble(enter=instance.space.enter, http=8080 if challenge == "http-01" else 9, tls=8443) as pebble:
        instance.extra += ["--https-port", "8443", "--acme-agree-terms"]
        instance.extra += ["--acme-directory", pebble.directory, "--acme-ca-bundle", pebble.ca_bundle]
        instance.start()
        done = instance.deploy(deployment("shop", web=web(*addresses, "fd00::7")))
        assert "https://[fd00::7]: browsers refuse its certificate: no public authority certifies" in done.stderr
        (root := instance.base / "root.pem").write_text(pebble.root_pem())
        for address in addresses:
            instance.wait(partial(is_issued, instance, address), "the certificate", 40)
            host = f"[{address}]" if ":" in address else address
            argv = ["curl", "-sSL", "--noproxy", "*", "--cacert", str(root), f"http://{host}:8080/version"]
            request = partial(subprocess.run, instance.space.enter(argv), capture_output=True, text=True, timeout=20)
            assert instance.wait(lambda: _ok(request()), "a 200").stdout == "v1\n"  # noqa: B023
        assert "shop/web" in instance.zlayer("why", "https://[2001:db8::7]:8443/version", check=False).stdout
        behind_nat = curl(instance, "https://203.0.113.7:8443/version", "--noproxy", "*", ca=pebble.root_pem())
        assert behind_nat.stdout == "v1\n", behind_nat.stderr


def test_without_acme_the_certificate_of_the_clusters_ca_is_served(instance: Instance) -> None:
    instance.extra += ["--https-port", "8443"]
    instance.start()
    instance.deploy(deployment("shop", web=web(HOST)))
    ca = instance.wait(lambda: _text(instance.zlayer("certificate", "ca", check=False)), "the CA")
    instance.wait(lambda: _ok(curl(instance, f"https://{HOST}:8443/version", ca=ca)), "a 200")
    assert certificate(instance)["state"] == "self-signed"
    assert "acme_agree_terms: true" in certificate(instance)["message"]
    refused = curl(instance, f"https://{HOST}:8443/version")
    assert refused.returncode == 60  # curl(1): the peer's certificate cannot be authenticated


def test_a_manual_certificate_is_served_and_can_be_replaced(instance: Instance, tmp_path: Path) -> None:
    instance.extra += ["--https-port", "8443"]
    instance.start()
    first, second = (_own_ca(tmp_path / name, instance) for name in ("one", "two"))
    instance.zlayer("certificate", "add", "shop", "--cert", str(first[1]), "--key", str(first[2]))
    instance.deploy(deployment("shop", web=web(HOST, tls="manual", tls_secret="shop")))
    instance.wait(lambda: _ok(curl(instance, f"https://{HOST}:8443/version", ca=first[0])), "a 200")
    instance.zlayer("certificate", "add", "shop", "--cert", str(second[1]), "--key", str(second[2]))
    instance.wait(lambda: _ok(curl(instance, f"https://{HOST}:8443/version", ca=second[0])), "the new one")


def test_a_restarted_server_reuses_its_certificate(node: Instance, pebble: Pebble) -> None:
    node.deploy(deployment("shop", web=web(HOST)))
    node.wait(lambda: is_issued(node), "the certificate", 40)
    serial = certificate(node)["serial"]
    node.wait(lambda: _ok(curl(node, f"https://{HOST}:8443/version", ca=pebble.root_pem())), "it to be served")
    node.kill_server()
    # served by the data plane alone
    assert curl(node, f"https://{HOST}:8443/version", ca=pebble.root_pem()).stdout == "v1\n"
    node.start()
    assert certificate(node)["serial"] == serial
    assert curl(node, f"https://{HOST}:8443/version", ca=pebble.root_pem()).stdout == "v1\n"
    assert pebble.orders() == 1


def test_no_key_is_written_anywhere(node: Instance, pebble: Pebble) -> None:
    """Checks the data folder and the run folder, which the data plane uses."""
    node.deploy(deployment("shop", web=web(HOST)))
    node.wait(lambda: is_issued(node), "the certificate", 40)
    found = [
        str(path)
        for folder in (node.data, node.run)
        for path in folder.rglob("*")
        if path.is_file() and "content" not in path.parts and "layers" not in path.parts
        if b"PRIVATE KEY" in path.read_bytes()
    ]
    assert found == []
    assert "PRIVATE KEY" not in node.log_end(1_000_000)
    assert pebble.issued() == 1


def _ok(done: subprocess.CompletedProcess[str]) -> subprocess.CompletedProcess[str] | None:
    return done if done.returncode == 0 and done.stdout == "v1\n" else None


def _text(done: subprocess.CompletedProcess[str]) -> str:
    return done.stdout if done.returncode == 0 else ""


def _own_ca(folder: Path, node: Instance) -> tuple[str, Path, Path]:
    """Create a new CA, and a certificate for the host in two files."""
    import time

    from zlayer.security.keys import Authority, create_authority

    folder.mkdir()
    pem, key = create_authority(f"CA {folder.name}", time.time())
    leaf = Authority(pem, key).issue([HOST], now=time.time(), life_s=86400)
    (folder / "cert.pem").write_text(leaf.chain_pem)
    (folder / "key.pem").write_bytes(leaf.key_pem)
    return pem, folder / "cert.pem", folder / "key.pem"
