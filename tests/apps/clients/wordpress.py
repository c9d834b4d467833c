"""WordPress with MariaDB, used through its installer, its login form and its REST API."""

import random
from typing import Any

from apps.app import App

UPLOAD_BYTES = 20_000_000


class WordPress(App):
    """A record is an upload: a row in MariaDB and a file."""

    name = "wordpress"
    updated = ("wordpress",)
    with_data = ("wordpress", "db")
    with_needs = ("wordpress",)
    is_website = True

    def install(self) -> None:
        password = self.passwords["SECRET_KEY"]
        form = {"weblog_title": "Blog", "user_name": "ann", "admin_email": "ann@example.com", "pw_weak": "on"}
        form |= {"admin_password": password, "admin_password2": password}
        assert "Success!" in self.http.post("/wp-admin/install.php?step=2", data=form).raise_for_status().text
        login = self.http.post("/wp-login.php", data={"log": "ann", "pwd": password})
        assert login.headers["location"] == f"{self.url}/wp-admin/"
        self._nonce = self.http.get("/wp-admin/admin-ajax.php?action=rest-nonce").raise_for_status().text

    def rest(self, method: str, route: str, params: dict[str, Any] | None = None, **more: Any) -> Any:
        query, headers = {"rest_route": route, **(params or {})}, {"X-WP-Nonce": self._nonce}
        return self.http.request(method, "/", params=query, headers=headers, **more).raise_for_status().json()

    def write(self, record: str) -> None:
        self.rest("POST", "/wp/v2/media", files={"file": (f"{record}.txt", record * 1000)})

    def uploads(self) -> list[dict[str, Any]]:
        return self.rest("GET", "/wp/v2/media", {"per_page": 100, "search": "record"})

    def read(self) -> set[str]:
        uploads = self.uploads()
        for upload in uploads:
            assert self.http.get(upload["source_url"]).raise_for_status().text == upload["slug"] * 1000
        return {upload["slug"] for upload in uploads}

    def damage(self) -> None:
        for upload in self.uploads():
            self.rest("DELETE", f"/wp/v2/media/{upload['id']}", {"force": "true"})

    def try_features(self) -> None:
        content = random.Random(1).randbytes(UPLOAD_BYTES // 2).hex()
        upload = self.rest("POST", "/wp/v2/media", files={"file": ("large.txt", content)})
        assert upload["source_url"].startswith(self.url)
        is_same = self.http.get(upload["source_url"]).raise_for_status().text == content
        assert is_same
        loopback = self.rest("GET", "/wp-site-health/v1/tests/loopback-requests")
        assert loopback["status"] == "good", loopback["description"]
