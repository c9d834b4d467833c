"""An issuer of ID tokens: a real HTTPS server with its own CA, on loopback or in a namespace.

It issues tokens to jobs, as GitHub does, and signs people in, as Keycloak and github.com do. Whoever opens its sign-in
page is signed in as `person`.
"""

import base64
import contextlib
import hashlib
import http.server
import json
import secrets
import socket
import socketserver
import ssl
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, quote, unquote_plus, urlencode, urlsplit

import jwt
from cryptography.hazmat.primitives.asymmetric import rsa
from jwt.algorithms import RSAAlgorithm

from rig.node.dataplane.tls import Authority

MAIN = {
    "sub": "repo:acme/shop:ref:refs/heads/main",
    "repository": "acme/shop",
    "repository_id": "42",
    "ref": "refs/heads/main",
    "event_name": "push",
}
PULL_REQUEST = {**MAIN, "ref": "refs/pull/7/merge", "event_name": "pull_request"}
REQUEST_SECRET = "of the job"
CLIENT = ("zlayer at test", "a:b c%/+")  # registered client and its secret
ADA = {"sub": "1", "email": "Ada@example.com", "email_verified": True, "groups": ["ops", "staff"]}


class Issuer:
    """Signs tokens with the newest key. `job`: the claims of the job that requests a token."""

    def __init__(self, folder: Path, address: str = "127.0.0.1") -> None:
        self._address = address
        authority = Authority()
        self.ca = folder / "issuer-ca.pem"
        self.ca.write_bytes(authority.pem)
        material = authority.issue(address)
        certificate = folder / "issuer.pem"
        certificate.write_bytes(material.chain_pem + material.key_pem)
        self._context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._context.load_cert_chain(certificate)
        self._keys: list[rsa.RSAPrivateKey] = []
        self.add_key()
        self.url = ""
        self.job = MAIN
        self.requests: list[str] = []  # paths, in order
        self.redirects_to = ""  # redirect requests for keys
        self.person: dict[str, Any] = ADA
        self.in_user_info: tuple[str, ...] = ()  # claims that only the UserInfo endpoint returns
        self.changed: dict[str, object] = {}  # claims of the next ID tokens
        self.error = ""  # the sign-in page answers with this error
        self.scopes: set[str] = {
            "openid",
            "email",
            "groups",
            "offline_access",
            "user:email",
            "read:org",
        }  # that the client may request
        self.organizations = ["acme"]  # of the person at GitHub
        self.github_expires = False  # GitHub's access tokens expire, and come with a refresh token
        self.github_tokens: set[str] = set()  # its access tokens that are valid
        self._sign_ins: dict[str, dict[str, str]] = {}  # requests by authorization code
        self._access: set[str] = set()  # access and refresh tokens that are valid

    def add_key(self) -> None:
        """Sign with a new key from now on."""
        self._keys.append(rsa.generate_private_key(65537, 2048))

    def token(self, audience: str, **changed: object) -> str:
        """Return a token of the job."""
        now = int(time.time())
        claims = {"iss": self.url, "aud": audience, "iat": now, "exp": now + 300, **self.job, **changed}
        return jwt.encode(claims, jwt.Key.load(self._keys[-1], "RS256"), "RS256", {"kid": str(len(self._keys))})

    def respond(self, target: str, authorization: str) -> tuple[int, object]:
        """Return the status and the document of a response."""
        parts = urlsplit(target)
        self.requests.append(parts.path)
        if parts.path == "/.well-known/openid-configuration":
            endpoints = {"authorization": "authorize", "token": "exchange", "userinfo": "userinfo"}
            return 200, {
                "issuer": self.url,
                "jwks_uri": f"{self.url}/keys",
                "scopes_supported": ["openid", "email", "groups", "offline_access"],
                **{f"{name}_endpoint": f"{self.url}/{path}" for name, path in endpoints.items()},
            }
        if parts.path in ("/authorize", "/login/oauth/authorize"):
            return 302, self.sign_in({name: value[0] for name, value in parse_qs(parts.query).items()})
        if authorization.removeprefix("Bearer ") in self._access and parts.path in self._user_documents:
            document, query = self._user_documents[parts.path], parse_qs(parts.query)
            if isinstance(document, list):  # GitHub's lists come in pages
                size, page = min(int(query.get("per_page", ["30"])[0]), 100), int(query.get("page", ["1"])[0])
                return 200, document[(page - 1) * size : page * size]
            return 200, document
        if parts.path in self._user_documents:
            return 401, {"message": "Bad credentials"}
        if parts.path == "/keys":
            if self.redirects_to:
                return 302, self.redirects_to
            shown = [json.loads(RSAAlgorithm.to_jwk(key.public_key())) for key in self._keys]
            return 200, {"keys": [{**key, "kid": str(at), "use": "sig"} for at, key in enumerate(shown, 1)]}
        if parts.path == "/token" and authorization == f"Bearer {REQUEST_SECRET}":
            return 200, {"value": self.token(parse_qs(parts.query)["audience"][0])}
        return 403, {}

    @property
    def _user_documents(self) -> dict[str, object]:
        """The documents about the person, by path: OpenID Connect's, and those of GitHub's API."""
        emails = [
            {"email": "private@example.net", "primary": True, "verified": True},
            {"email": self.person["email"], "primary": False, "verified": self.person["email_verified"]},
        ]
        return {
            "/userinfo": self.person,
            "/api/v3/user/emails": emails,
            "/api/v3/user/orgs": [{"login": name} for name in self.organizations],
            "/api/v3/user/teams": [{"slug": "ops", "organization": {"login": "acme"}}],
        }

    def sign_in(self, query: dict[str, str]) -> str:
        """Return where the browser of the person is sent (RFC 6749 §4.1.2)."""
        assert (query["client_id"], query["response_type"]) == (CLIENT[0], "code")
        code = secrets.token_urlsafe(8)
        self._sign_ins[code] = query
        error = self.error or ("" if self.scopes.issuperset(query["scope"].split()) else "invalid_scope")
        answer = {"error": error, "error_description": "<b>no</b>"} if error else {"code": code}
        return f"{query['redirect_uri']}?{urlencode({**answer, 'state': query['state']})}"

    def exchange(self, form: dict[str, str], authorization: str) -> tuple[int, object]:
        """Return tokens for an authorization code or a refresh token (RFC 6749 §4.1.3, §6). Each works once."""
        basic = base64.b64decode(authorization.removeprefix("Basic ")).decode().partition(":")[::2]
        client = tuple(map(unquote_plus, basic)) if authorization else (form["client_id"], form["client_secret"])
        if client != CLIENT:
            return 401, {"error": "invalid_client"}
        if "refresh_token" in form:
            if form["refresh_token"] not in self._access:
                return 400, {"error": "invalid_grant", "error_description": "session not active"}
            self._access.discard(form["refresh_token"])
            nonce = None
        else:
            request = self._sign_ins.pop(form["code"], {})
            digest = hashlib.sha256(form["code_verifier"].encode()).digest()
            challenge = base64.urlsafe_b64encode(digest).decode().rstrip("=")
            if (challenge, form["redirect_uri"]) != (request.get("code_challenge"), request.get("redirect_uri")):
                return 400, {"error": "invalid_grant", "error_description": "PKCE verification failed"}
            nonce = request.get("nonce")
        access, refresh = secrets.token_urlsafe(8), secrets.token_urlsafe(8)
        self._access |= {access, refresh}
        person = {name: value for name, value in self.person.items() if name not in self.in_user_info}
        claims = {"ref": None, "event_name": None, **person, "nonce": nonce, **self.changed}
        id_token = self.token(CLIENT[0], **claims)
        return 200, {"access_token": access, "refresh_token": refresh, "id_token": id_token, "token_type": "Bearer"}

    def exchange_at_github(self, form: dict[str, str]) -> tuple[int, object]:
        """Return tokens as GitHub does: errors have status 200, and only expiring tokens have a refresh token."""
        status, tokens = self.exchange(form, "")
        assert isinstance(tokens, dict)
        if status != 200:
            return 200, {"error": "bad_refresh_token" if "refresh_token" in form else "bad_verification_code"}
        self.github_tokens.add(tokens["access_token"])
        expiry = {"expires_in": 28800, "refresh_token": tokens["refresh_token"]} if self.github_expires else {}
        return 200, {"access_token": tokens["access_token"], "token_type": "bearer", **expiry}

    def revoke(self, *tokens: str) -> None:
        """Refuse these tokens from now on; none: all."""
        self._access -= set(tokens or self._access)
        self.github_tokens &= self._access

    @contextlib.contextmanager
    def serving(self, create_socket: Callable[[], socket.socket] = socket.socket) -> Iterator[None]:
        """Serve until the block ends. `create_socket`: returns a socket of the namespace in which to serve."""
        issuer = self

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                self._send(*issuer.respond(self.path, self.headers.get("Authorization", "")))

            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers["Content-Length"])).decode()
                form = {name: value[0] for name, value in parse_qs(body).items()}
                issuer.requests.append(self.path)
                if self.path == "/login/oauth/access_token":
                    self._send(*issuer.exchange_at_github(form))
                else:
                    self._send(*issuer.exchange(form, self.headers.get("Authorization", "")))

            def do_DELETE(self) -> None:  # docs.github.com/en/rest/apps/oauth-applications#delete-an-app-token
                assert self.path == f"/api/v3/applications/{quote(CLIENT[0])}/token"
                assert self.headers["Authorization"] == f"Basic {base64.b64encode(':'.join(CLIENT).encode()).decode()}"
                issuer.revoke(json.loads(self.rfile.read(int(self.headers["Content-Length"])))["access_token"])
                self.send_response(204)
                self.end_headers()

            def _send(self, status: int, document: object) -> None:
                body = json.dumps(document).encode()
                self.send_response(status)
                if status == 302:
                    self.send_header("Location", str(document))
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            def log_message(self, *_: object) -> None:
                pass

        # not an HTTPServer, which looks up the name of its address
        server = socketserver.ThreadingTCPServer((self._address, 0), Handler, bind_and_activate=False)
        server.socket.close()
        server.socket = create_socket()
        server.server_bind()
        server.server_activate()
        server.socket = self._context.wrap_socket(server.socket, server_side=True)
        self.url = f"https://{self._address}:{server.server_address[1]}"
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.05})
        thread.start()
        try:
            yield
        finally:
            server.shutdown()
            thread.join()
            server.server_close()
