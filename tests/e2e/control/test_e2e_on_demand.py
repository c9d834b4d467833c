"""Certificates for hosts that no deployment file names, requested at a client's first handshake."""

import contextlib
import subprocess
import sys
import textwrap
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from rig.control.pebble import Pebble
from rig.instance import Instance
from rig.namespaces import need
from rig.specs import deployment, service

pytestmark = [pytest.mark.root, pytest.mark.timeout(180)]

ASK_PORT = 9080
ASK = textwrap.dedent("""
    import http.server, sys, urllib.parse
    class Answer(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            host = urllib.parse.parse_qs(urllib.parse.urlsplit(self.path).query)["domain"][0]
            self.send_response(200 if host.startswith("customer") else 404)
            self.send_header("Content-Length", "0")
            self.end_headers()
        def log_message(self, form, *words):
            print(*words, flush=True)
    http.server.HTTPServer(("127.0.0.1", int(sys.argv[1])), Answer).serve_forever()
""")


@contextlib.contextmanager
def asked(instance: Instance, log: Path) -> Iterator[None]:
    """Run an ask URL that only approves customers, and logs one line for each request."""
    with log.open("wb") as output:
        child = subprocess.Popen(
            instance.space.enter([sys.executable, "-c", ASK, str(ASK_PORT)]), stdout=output, stderr=subprocess.STDOUT
        )
    try:
        yield
    finally:
        child.kill()
        child.wait()


def curl(node: Instance, host: str, ca: str = "") -> subprocess.CompletedProcess[str]:
    """Request a host; without `ca`, accept any certificate."""
    need("curl", "curl")
    argv = ["curl", "-sS", "--max-time", "10", "--connect-to", "::127.0.0.1:", "-k"]
    if ca:
        bundle = node.base / "ca.pem"
        bundle.write_text(ca)
        argv[-1:] = ["--cacert", str(bundle)]
    return subprocess.run(
        node.space.enter([*argv, f"https://{host}:8443/version"]), capture_output=True, text=True, timeout=20
    )


@pytest.mark.long
def test_a_host_that_the_ask_url_approves_gets_a_certificate(instance: Instance, tmp_path: Path) -> None:
    with Pebble(enter=instance.space.enter, http=8080, tls=8443) as pebble, asked(instance, tmp_path / "asked"):
        instance.extra += ["--https-port", "8443", "--acme-agree-terms", "--acme-contact", "ops@example.com"]
        instance.extra += ["--acme-directory", pebble.directory, "--acme-ca-bundle", pebble.ca_bundle]
        instance.extra += ["--acme-ask-url", f"http://127.0.0.1:{ASK_PORT}/ask"]
        instance.start()
        end = {"name": "web", "protocol": "https", "port": 8080, "expose": "public", "host": "*.shops.test"}
        refused = instance.deploy(deployment("shop", web=service("web:v1", endpoints=[end])), check=False)
        assert refused.returncode == 1
        assert "found a wildcard host; tls: auto" in refused.stdout + refused.stderr
        assert "on_demand" in refused.stdout + refused.stderr
        instance.deploy(deployment("shop", web=service("web:v1", endpoints=[{**end, "tls": "on_demand"}])))
        begun_s = time.monotonic()

        def questions() -> list[str]:
            return [line.split("domain=")[1].split()[0] for line in (tmp_path / "asked").read_text().splitlines()]

        first = instance.wait(lambda: _refused(curl(instance, "customer.shops.test")), "the port to listen")
        # curl(1): the handshake failed, because there is no certificate for this name yet
        assert first.returncode == 35
        instance.wait(lambda: "customer.shops.test" in questions(), "the question")
        instance.wait(
            lambda: curl(instance, "customer.shops.test", pebble.root_pem()).stdout == "v1\n", "its certificate", 60
        )
        assert curl(instance, "stranger.shops.test").returncode == 35
        instance.wait(lambda: "stranger.shops.test" in questions(), "the second question")
        assert "no-route" in curl(instance, "elsewhere.test").stdout  # no endpoint has this host
        for number in range(24):
            assert curl(instance, f"s{number}.shops.test").returncode == 35
        found = questions()
        assert found.count("customer.shops.test") == found.count("stranger.shops.test") == 1
        assert "elsewhere.test" not in found
        assert len(found) <= 10 + (time.monotonic() - begun_s) / 6 + 1, found  # a burst of ten, then one every 6 s
        assert pebble.orders() == 1
        listed = instance.zlayer("certificate", "ls", check=False).stdout
        assert "customer.shops.test" in listed
        assert "stranger.shops.test" not in listed
        # events are limited, whatever clients ask for
        assert instance.zlayer("events").stdout.count("certificate-missing") <= 3


def _refused(done: subprocess.CompletedProcess[str]) -> subprocess.CompletedProcess[str] | None:
    return done if done.returncode == 35 else None
