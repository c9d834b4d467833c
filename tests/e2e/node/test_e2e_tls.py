"""A deployment served over HTTPS with a certificate of the cluster's CA, and the redirect from HTTP."""

import ssl

import pytest
from rig.instance import Instance
from rig.specs import deployment, endpoint, service

pytestmark = pytest.mark.root


def over_tls(shared: Instance) -> bytes:
    """Return the response of https://www.test:8443/version; nothing while there is no certificate yet."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    try:
        with (
            shared.space.connect("127.0.0.1", 8443, timeout_s=10) as plain,
            context.wrap_socket(plain, server_hostname="www.test") as wrapped,
        ):
            wrapped.sendall(b"GET /version HTTP/1.1\r\nHost: www.test\r\nConnection: close\r\n\r\n")
            got = b""
            while piece := wrapped.recv(65536):
                got += piece
            return got
    except (ssl.SSLError, ConnectionError):
        return b""


@pytest.mark.smoke
def test_a_deployment_is_served_over_https_and_http_redirects_there(shared: Instance) -> None:
    ends = endpoint(protocol="https", host="www.test", listen=8443, redirect_https=True)
    shared.deploy(deployment("shop", web=service("web:v1", endpoints=ends)))
    shared.wait(lambda: over_tls(shared).startswith(b"HTTP/1.1 200 "), "https to be served")
    assert over_tls(shared).endswith(b"v1\n")
    found = shared.ask("/version?x=1", host="www.test")
    assert found.status == 308
    assert found.headers["location"] == "https://www.test:8443/version?x=1"


def test_one_container_port_is_served_over_http_and_https(shared: Instance) -> None:
    plain, secure = endpoint(host="plain.test"), endpoint(name="tls", protocol="https", host="www.test", listen=8443)
    shared.deploy(deployment("shop", web=service("web:v1", endpoints=[*plain, *secure])))
    assert shared.ask("/version", host="plain.test").body == b"v1\n"
    shared.wait(lambda: over_tls(shared).endswith(b"v1\n"), "https to be served")


def test_containers_reach_a_service_by_its_name_whatever_its_public_host(shared: Instance) -> None:
    secure = endpoint(protocol="https", host="www.test", listen=8443)
    shared.deploy(
        deployment(
            "shop",
            client=service(endpoints=endpoint(expose="internal")),
            plain=service("web:v1", endpoints=endpoint(host="intern.test")),
            secure=service("web:v2", endpoints=secure),
        )
    )
    ca = shared.wait(lambda: shared.zlayer("certificate", "ca", check=False).stdout, "the cluster's CA")

    def answer(url: str) -> str:
        script = f"import ssl, urllib.request as u; c = ssl.create_default_context(cadata={ca!r}); "
        script += f"print(u.urlopen({url!r}, context=c, timeout=5).read().decode())"
        return shared.zlayer("exec", "shop/client", "--", "python3", "-c", script, check=False).stdout.strip()

    assert answer("http://plain:8080/version") == "v1"
    shared.wait(lambda: answer("https://secure:8080/version") == "v2", "a certificate for the service's name")
    assert shared.ask("/version", host="plain").status == 404  # public requests need one of the declared hosts
