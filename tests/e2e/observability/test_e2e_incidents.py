"""The catalogue of incidents: `status`, `why` and the first notification name the same, true cause, and the history
names it afterwards. Healthy situations that resemble an incident cause neither an error nor a notification.

All tests share one node. The incidents are in tests/rig/incidents/catalogue.py.
"""

import contextlib
import math
import re
import time
from collections.abc import Callable, Iterator

import pytest
from rig.data.postgres import write_postgres_image
from rig.incidents.catalogue import FIRST_WEEK, OTHERS, Expected, Incident
from rig.incidents.shop import Shop, running_shop
from rig.observability.problem_watch import list_of

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

NAME = re.compile(r"shop[/.][a-z]+|node-1")
OUTAGE_TIMES = re.compile(r" from \d{4}-\d\d-\d\d \d\d:\d\d:\d\d to [\d :-]+ UTC")


class SharedShop:
    """Keeps the shop between tests, and starts a new one after a test that has failed."""

    def __init__(self, database_image: str) -> None:
        self._image = database_image
        self._stack = contextlib.ExitStack()
        self._shop: Shop | None = None
        self.is_well = True

    def get(self) -> Shop:
        if self._shop is None or not self.is_well:
            self.close()
            self._shop = self._stack.enter_context(running_shop(self._image))
        self.is_well = False
        return self._shop

    def restore(self, shop: Shop) -> None:
        """Return to the healthy app."""
        shop.paths = ["/books"]
        shop.reset_file()
        shop.deploy()
        shop.host = "localhost"
        shop.wait_until_well()
        self.is_well = True

    def close(self) -> None:
        self._stack.close()


@pytest.fixture(scope="module")
def shops(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SharedShop]:
    shared = SharedShop(write_postgres_image(tmp_path_factory.mktemp("postgres")))
    yield shared
    shared.close()


def assert_names_cause(line: str, expected: Expected) -> None:
    first = NAME.search(line)
    assert re.search(expected.cause, line), line
    assert not expected.culprit or (first and re.fullmatch(expected.culprit, first[0].replace(".", "/"))), line


def read_pages(shop: Shop, expected: Expected) -> str:
    """Check the first lines of `status` and `why`, and return their advice."""

    def read(*words: str) -> str:
        """`status` leaves out the line of a log if a busy node does not answer in time."""
        page = shop.node.zlayer(*words, check=False).stdout
        return page if re.search(expected.log, page) else ""

    status = shop.node.wait(lambda: read("status"), f"status with {expected.log}")
    why = shop.node.wait(lambda: read("why", expected.target), f"why with {expected.log}")
    print(status, why, sep="\n")
    findings = status.split("\n\n")[1].splitlines()
    assert_names_cause(findings[0], expected)
    assert sum(not line.startswith(" ") for line in findings) == 1, "one cause is one line"
    assert_names_cause(why.splitlines()[0], expected)
    heads = ("\n".join(findings), why.partition("\n\n")[0])
    assert all(re.search(expected.log, head) for head in heads)
    of_status, of_why = (re.findall(r"^  try: (.*)", head, re.MULTILINE)[0] for head in heads)
    assert of_status == of_why
    return str(of_status)


@pytest.mark.parametrize(
    "incident",
    [*FIRST_WEEK, *(pytest.param(incident, marks=pytest.mark.long) for incident in OTHERS)],
    ids=lambda incident: incident.__name__,
)
def test_all_name_the_cause_of_an_incident(shops: SharedShop, incident: Incident) -> None:
    shop = shops.get()
    known, begun_at = len(shop.hook.messages), time.time()
    with contextlib.closing(incident(shop)) as story:
        expected = next(story)
        if expected.is_sent:
            first = shop.node.wait(lambda: shop.hook.messages[known:], "a notification")[0]
            print(first["text"])
            assert_names_cause(" ".join((first["title"], *first["text"].splitlines()[1:2])), expected)
        else:
            shop.node.wait(shop.problems, "a warning")
        advice = read_pages(shop, expected)
        assert not expected.is_warning or shop.node.zlayer("status", check=False).returncode == 0
        with pytest.raises(StopIteration):
            story.send(advice)
    shop.wait_until_well()
    messages = shop.hook.messages[known:]
    print(*(message["text"] for message in messages), sep="\n--\n")
    raised = [{one["id"] for one in message["problems"] if one["state"] == "new"} for message in messages]
    assert bool(messages) == expected.is_sent
    assert set().union(*raised) == set().union(*raised[:1]), "one cause is one notification"
    assert not expected.is_outage or OUTAGE_TIMES.search(messages[-1]["text"])

    def read_history() -> str:
        """The page shows only the longest outages, and those of earlier tests may be longer."""
        words = ("why", expected.target, "--since", f"{math.ceil(time.time() - begun_at)}s")
        own = [one for one in shop.node.json(*words)["outages"] if (one["until"] or math.inf) >= begun_at]
        assert own or not expected.is_outage
        return shop.node.zlayer(*words).stdout + "".join(f"{one['summary']}: {one['cause']}\n" for one in own)

    shop.node.wait(lambda: re.search(expected.history, read_history()), f"the history to name {expected.history}")
    shops.restore(shop)


@pytest.mark.long
def test_no_backup_target_is_one_warning_and_one_notification(shops: SharedShop) -> None:
    shop = shops.get()  # not restored afterwards: the target and the volumes stay
    known = len(shop.hook.messages)
    for name in ("db", "worker", "api"):
        volumes = shop.services[name].get("volumes", [{"name": name, "target": "/files"}])
        shop.services[name] |= {"volumes": volumes, "backup": {"method": "files", "proof": {"every": "never"}}}
    shop.deploy()
    shop.node.wait(lambda: shop.hook.messages[known:] and len(shop.problems()) == 4, "an entry for each service")
    findings = shop.node.zlayer("status").stdout.split("\n\n")[1].splitlines()
    assert [line for line in findings if not line.startswith(" ")] == ["▲ there is no backup target"]
    shop.type_advice(findings[-1], NAME="disk", ADDRESS=str(shop.node.base / "target"))
    shop.wait_until_well()
    failures = [message["title"] for message in shop.hook.messages[known:] if message["kind"] == "failure"]
    assert failures == ["there is no backup target"]


def start_slowly(shop: Shop) -> None:
    shop.services["web"]["env"]["START_S"] = "12"
    shop.services["web"]["health"] = shop.services["web"]["health"] | {"start_grace": "60s"}
    shop.deploy()


def migrate_for_long(shop: Shop) -> None:
    shop.add_migration("select pg_sleep(12)")
    shop.deploy()


def scan_paths(shop: Shop) -> None:
    start = len(shop.answers)
    shop.paths = [*(f"/wp-admin/{number}.php" for number in range(20)), "/..%2f.env"]
    shop.node.wait(lambda: len(shop.answers) > start + 1500, "the scan", 30)
    shop.paths = ["/books"]


def work_during_maintenance(shop: Shop) -> None:
    shop.node.zlayer("maintenance", "on", "shop/web")
    start = len(shop.answers)
    shop.node.zlayer("stop", "shop/db")
    shop.node.wait(lambda: shop.answers[start:].count(("/books", 503)) > 80, "visitors of the page", 30)
    shop.node.zlayer("start", "shop/db")
    shop.node.zlayer("maintenance", "off", "shop/web")


def run_a_long_report(shop: Shop) -> None:
    shop.services["nightly"]["command"]["args"] = ["sql", "select count(*) from visits; select pg_sleep(12)"]
    shop.deploy()
    shop.node.zlayer("job", "run", "shop/nightly", "--wait")


def refuse_an_abusive_client(shop: Shop) -> None:
    shop.services["web"]["endpoints"][0]["limits"] = {"rate": "10/s"}
    shop.deploy()
    start, refused = len(shop.answers), 0
    while refused < 200 or len(shop.answers) < start + 80:
        refused += shop.node.ask("/", source="127.0.0.99").status == 429


def remove_a_host_that_only_a_scanner_requests(shop: Shop) -> None:
    (endpoint,) = shop.services["web"]["endpoints"]
    endpoint["host"] = ["localhost", "old.example.test"]
    shop.deploy()
    shop.wait_for_answers(20)
    assert shop.node.ask("/books", host="old.example.test").status == 200
    shop.wait_for_answers(20)
    endpoint["host"] = ["localhost"]
    shop.deploy()
    for path in ("/.env", "/wp-admin", "/.git/config", "/login.php") * 5:
        assert shop.node.ask(path, host="old.example.test").status == 404
        shop.wait_for_answers(4)


@pytest.mark.long
@pytest.mark.parametrize(
    "situation",
    [
        start_slowly,
        migrate_for_long,
        scan_paths,
        work_during_maintenance,
        run_a_long_report,
        refuse_an_abusive_client,
        remove_a_host_that_only_a_scanner_requests,
    ],
    ids=lambda situation: situation.__name__,
)
def test_a_healthy_situation_is_no_incident(shops: SharedShop, situation: Callable[[Shop], None]) -> None:
    """Each lasts longer than any outage that this node reports."""
    shop = shops.get()
    known, begun_at = len(shop.hook.messages), time.time()
    situation(shop)
    shop.wait_until_well()
    assert shop.hook.messages[known:] == []
    assert [key for key, one in list_of(shop.node, "solved").items() if one["solved_at"] > begun_at] == []
    assert shop.node.json("why", "shop/web")["state"] in ("ok", "note")
    shops.restore(shop)
