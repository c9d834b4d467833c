"""The request with which `zlayer ship` checks the URL of a first deploy."""

import contextlib
import http.server
import socket
import ssl
import threading
from pathlib import Path
from types import SimpleNamespace

import pytest
from rig.node.dataplane.tls import Authority, pem_file

from zlayer.base.firewall_ports import ClosedPorts, describe_closed_ports
from zlayer.cli.ship.site_check import site_warnings
from zlayer.model.api import EndpointView, ServiceDetails
from zlayer.model.storage.missing_data_core import waiting_scale


class Handler(http.server.BaseHTTPRequestHandler):
    """Answers with the status in the path, but only for the host shop.test."""

    def do_GET(self) -> None:
        self.send_response(int(self.path[1:]) if self.headers["Host"] == "shop.test" else 400)
        self.end_headers()

    def log_message(self, *_: object) -> None:
        pass


class Pages(Handler):
    """Redirects to a page whose body is `page`, as an app that trusts no proxy does."""

    protocol_version, page = "HTTP/1.1", b""

    def do_GET(self) -> None:
        self.send_response(200 if self.path == "/login" else 302)
        self.send_header("Location", "http://shop.test/login")
        self.send_header("Content-Type", "text/html")
        self.send_header("Content-Length", str(len(self.page)))
        self.end_headers()
        self.wfile.write(self.page)


@contextlib.contextmanager
def serving(context: ssl.SSLContext | None = None, handler: type[Handler] = Handler):
    with http.server.HTTPServer(("127.0.0.1", 0), handler) as server:
        server.timeout = 20
        if context is not None:
            server.socket = context.wrap_socket(server.socket, server_side=True)
        thread = threading.Thread(target=server.handle_request)
        thread.start()
        yield server.server_port
        thread.join()


def warnings(url: str, port: int, firewall: str = "", **fields: object) -> str:
    endpoint = EndpointView(
        name="a", protocol="http", port=1, expose="public", url=url, public_address=f"127.0.0.1:{port}"
    )
    service = ServiceDetails(
        name="web", deployment="shop", status="ready", replicas=1, desired_replicas=1, endpoints=(endpoint,), **fields
    )
    node = SimpleNamespace(checks={"public ports": firewall})
    return "".join(site_warnings(SimpleNamespace(is_remote=False, get=lambda *_: node), [service]))


@pytest.mark.parametrize("status", [200, 302, 401, 404])  # 404: the path is only a prefix
def test_a_site_that_answers_has_no_warning(status: int) -> None:
    with serving() as port:
        assert warnings(f"http://shop.test/{status}", port) == ""


def test_a_service_that_waits_for_its_data_is_advised_the_recovery() -> None:
    with serving() as port:
        warning = warnings("http://shop.test/503", port, scale=waiting_scale(None, 0.0))
    assert warning.endswith("answers 503, because web waits for its data. Try: zlayer restore --all")


def test_a_refused_host_is_explained() -> None:
    with serving() as port:
        assert "answers 400; the app may not allow the host other.test" in warnings("http://other.test/200", port)


def test_the_status_is_reported_whatever_the_certificate(tmp_path: Path) -> None:
    leaf, context = Authority().issue("a.test"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pem_file(tmp_path, "leaf.pem", leaf.chain_pem, leaf.key_pem))
    with serving(context) as port:
        assert warnings("https://shop.test/502", port) == "https://shop.test/502 answers 502. Try: zlayer logs shop/web"


@pytest.mark.parametrize(
    ("page", "blocked"),
    [
        (b"<SCRIPT defer src=http://shop.test/app.js></SCRIPT><![x", "http://shop.test/app.js"),
        (b'<link href="http://shop.test:80/a.css" rel="stylesheet">', "http://shop.test:80/a.css"),
        (b'<script src="/a.js"></script><script src="https://shop.test/a.js"></script>', ""),
        (b'<!-- <script src="http://shop.test/a.js"></script> --><a href="http://shop.test/">', ""),
        (b'<script src="http://shop.test.other/a.js"></script><script src="http://[">', ""),
    ],
)
def test_an_https_page_with_a_plain_script_of_its_host_is_reported(tmp_path: Path, page: bytes, blocked: str) -> None:
    leaf, context = Authority().issue("shop.test"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pem_file(tmp_path, "leaf.pem", leaf.chain_pem, leaf.key_pem))
    with serving(context, type("WithPage", (Pages,), {"page": page})) as port:
        warning = warnings("https://shop.test/", port)
    assert warning.partition(", which browsers block")[0] == (blocked and f"https://shop.test/ loads {blocked}")


def test_a_closed_port_is_reported() -> None:
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        assert "cannot be reached from here" in warnings("http://shop.test/", unused.getsockname()[1])


def test_a_port_that_the_machines_own_firewall_closes_is_reported_with_its_command() -> None:
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        port = unused.getsockname()[1]
        firewall = describe_closed_ports([ClosedPorts("ip filter INPUT", "ufw", (("tcp", port),))])
        assert warnings("http://shop.test/", port, firewall).endswith(f"is closed: ufw allow {port}/tcp")
