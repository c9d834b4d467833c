"""Django with a migration job, Celery, Redis and PostgreSQL."""

from apps.app import App

PRICE = 7


class Django(App):
    """A record is a row in PostgreSQL with an uploaded file."""

    name = "django"
    updated = ("web", "worker")
    with_data = ("web", "db")
    with_needs = ("web",)
    restic = "newest"
    is_website = True

    def write(self, record: str) -> None:
        self.http.post("/", data={"price": PRICE}, files={"receipt": (record, record * 1000)}).raise_for_status()

    def read(self) -> set[str]:
        page = self.http.get("/").raise_for_status().json()
        assert page["url"] == f"{self.url}/"
        names = {order["receipt"] for order in page["orders"]}
        for name in names:
            assert self.http.get(f"/receipts/{name}").raise_for_status().text == name * 1000
        assert self.http.get("/total").raise_for_status().json() == {"total": PRICE * len(names)}  # by the worker
        return names

    def damage(self) -> None:
        self.http.delete("/").raise_for_status()
