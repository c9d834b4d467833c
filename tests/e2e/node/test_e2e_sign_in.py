"""A visitor signs in with an identity provider before reaching an application (`auth: {oidc: …}`)."""

import json
import re
import subprocess
from pathlib import Path

import pytest
from rig.instance import Instance
from rig.security.issuer import CLIENT, Issuer
from rig.specs import deployment, service

pytestmark = pytest.mark.root

URL = "https://wiki.test:8443/pages?id=7"


@pytest.mark.long
@pytest.mark.release
def test_a_visitor_signs_in_also_while_the_control_process_is_down(instance: Instance, tmp_path: Path) -> None:
    def visit(*more: str) -> subprocess.CompletedProcess[str]:
        """Open the page in a browser that follows redirects and keeps its cookies."""
        jar = str(tmp_path / "cookies")
        argv = ["curl", "-skL", "--max-time", "20", "--connect-to", "::127.0.0.1:", "-b", jar, "-c", jar, *more, URL]
        return subprocess.run(instance.space.enter(argv), capture_output=True, text=True, timeout=30)

    def page() -> dict[str, str]:
        shown = visit("-H", "Accept: text/html").stdout
        return dict(json.loads(shown)["headers"]) if shown.startswith("{") else {}

    instance.extra += ["--https-port", "8443"]
    instance.start()
    issuer = Issuer(tmp_path)
    with issuer.serving(instance.space.socket):
        auth = {"oidc": "keycloak", "users": ["@example.com"]}
        endpoint = {"name": "web", "protocol": "https", "port": 8080, "expose": "public", "host": "wiki.test"}
        spec = deployment("wiki", web=service(endpoints=[{**endpoint, "auth": auth}]))
        refused = instance.deploy(spec, check=False)
        assert "zlayer sign-in add keycloak --client-id ID" in refused.stderr
        registered = ["--client-id", CLIENT[0], "--issuer", issuer.url, "--issuer-ca", str(issuer.ca)]
        instance.zlayer("sign-in", "add", "keycloak", *registered, "--host", "zlayer.test", piped=CLIENT[1])
        instance.deploy(spec)
        headers = instance.wait(page, "the page after a sign-in")
        assert (headers["x-forwarded-user"], headers["x-forwarded-email"]) == ("ada@example.com",) * 2
        assert "cookie" not in headers
        why = instance.zlayer("why", URL).stdout
        assert "`auth` admits @example.com after a sign-in with keycloak" in why
        instance.kill_server()
        assert page()["x-forwarded-user"] == "ada@example.com"
        (tmp_path / "cookies").unlink()
        assert page()["x-forwarded-user"] == "ada@example.com"  # a new sign-in
        instance.start()
        kept = instance.zlayer("sign-in", "rm", "keycloak", "--yes", check=False)
        assert "people sign in with keycloak at wiki/web" in kept.stderr
        status = ("-o", "/dev/null", "-w", "%{http_code}")
        assert visit(*status).stdout == "200"
        instance.zlayer("sign-in", "add", "keycloak", *registered, "--host", "zlayer.test", piped=CLIENT[1])
        instance.wait(lambda: visit(*status).stdout == "401", "the end of all sessions")
        assert re.search("ada@example.com .* sign-in +https://wiki.test", instance.zlayer("access", "log").stdout)
