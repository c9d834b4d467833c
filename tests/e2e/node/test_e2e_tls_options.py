"""TLS options of a deployment file, tested with curl: versions, client certificates, HSTS, verification of
containers."""

import subprocess
import textwrap
from pathlib import Path

import pytest
from rig.instance import Instance
from rig.namespaces import need
from rig.node.dataplane.tls import Authority, pem_file
from rig.specs import deployment, service

pytestmark = pytest.mark.root

HOST = "www.test"
PORT = 8443
OVER_TLS = textwrap.dedent("""
    import http.server, os, ssl
    class Answer(http.server.BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        def do_GET(self):
            self.send_response(200)
            self.send_header("Content-Length", "5")
            self.end_headers()
            self.wfile.write(b"inner")
    with open("/tmp/pem", "w") as file:
        file.write(os.environ["PEM"])
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain("/tmp/pem")
    server = http.server.ThreadingHTTPServer(("", 8080), Answer)
    server.socket = context.wrap_socket(server.socket, server_side=True)
    server.serve_forever()
""")


def curl(node: Instance, *more: str) -> subprocess.CompletedProcess[str]:
    """Request the test host, which resolves to the node; accept any certificate."""
    need("curl", "curl")
    argv = ["curl", "-sSki", "--max-time", "10", "--connect-to", "::127.0.0.1:", *more, f"https://{HOST}:{PORT}/"]
    return subprocess.run(node.space.enter(argv), capture_output=True, text=True, timeout=20)


def is_ok(done: subprocess.CompletedProcess[str]) -> bool:
    return done.returncode == 0 and " 200 " in done.stdout.splitlines()[0]


def https(**more: object) -> list[dict[str, object]]:
    return [
        {"name": "web", "protocol": "https", "port": 8080, "host": HOST, "expose": "public", "listen": PORT, **more}
    ]


def test_versions_client_certificates_and_hsts_are_as_the_file_says(shared: Instance, tmp_path: Path) -> None:
    ca, stranger = Authority(), Authority("somebody else")
    user, other = ca.issue(common="alice"), stranger.issue(common="mallory")
    options = {"min_version": "1.3", "client_ca": ca.pem.decode(), "hsts": {"max_age": "1h"}}
    shared.deploy(deployment("shop", web=service(endpoints=https(tls_options=options))))
    mine = ["--cert", str(pem_file(tmp_path, "user", user.chain_pem, user.key_pem))]
    shared.wait(lambda: is_ok(curl(shared, *mine)), "https with a client certificate")
    answer = curl(shared, *mine).stdout
    assert "\nstrict-transport-security: max-age=3600" in answer.lower()
    assert '"CN=alice"' in answer.replace(" ", "")  # the proxy passes the client's name to the container
    for refused in ([], ["--cert", str(pem_file(tmp_path, "other", other.chain_pem, other.key_pem))]):
        done = curl(shared, *refused)
        assert done.returncode != 0, done.stdout
    assert curl(shared, *mine, "--tls-max", "1.2").returncode == 35  # curl(1): the handshake failed

    options = {"client_auth": "optional", "client_ca": ca.pem.decode()}
    shared.deploy(deployment("shop", web=service(endpoints=https(tls_options=options))))
    shared.wait(lambda: is_ok(curl(shared, "--tls-max", "1.2")), "an optional certificate, and TLS 1.2")
    assert "CN=alice" in curl(shared, *mine).stdout.replace(" ", "")
    assert "strict-transport-security" not in curl(shared, *mine).stdout.lower()


def test_the_certificate_of_a_container_is_verified(shared: Instance) -> None:
    ca, stranger = Authority(), Authority("somebody else")
    own = ca.issue("inner.test")
    env = {"PEM": (own.chain_pem + own.key_pem).decode()}

    def inner(**upstream_tls: object) -> dict[str, object]:
        ends = https(upstream="tls", **({"upstream_tls": upstream_tls} if upstream_tls else {}))
        return service(endpoints=ends, env=env, command={"args": ["-c", OVER_TLS]})

    shared.deploy(deployment("shop", web=inner()))
    shared.wait(lambda: is_ok(curl(shared)), "a container that nobody verifies")
    shared.deploy(deployment("shop", web=inner(ca=ca.pem.decode(), server_name="inner.test")))
    assert curl(shared).stdout.endswith("inner")
    for wrong in (
        {"ca": stranger.pem.decode(), "server_name": "inner.test"},
        {"ca": ca.pem.decode(), "server_name": "outer.test"},
        {"ca": ca.pem.decode()},  # without server_name, the certificate must match the container's address
        {"ca": "system", "server_name": "inner.test"},
    ):
        shared.deploy(deployment("shop", web=inner(**wrong)))
        shared.wait(lambda: " 502 " in curl(shared).stdout, f"{sorted(wrong)} to be refused")
    shared.deploy(deployment("shop", web=inner(ca=stranger.pem.decode() + ca.pem.decode(), server_name="inner.test")))
    shared.wait(lambda: is_ok(curl(shared)), "one of two authorities to do")
