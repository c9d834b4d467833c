"""A canary of a new revision gets a share of the requests; its responses decide about the rest of the rollout."""

import subprocess
import threading
import time

import pytest
from rig.instance import Instance
from rig.load import Load
from rig.specs import deployment, service

pytestmark = [pytest.mark.root, pytest.mark.timeout(180)]

CANARY = {"weight": "30%", "hold": "5s"}


def shop(number: int, replicas: int = 2, **canary: object) -> str:
    update = {"min_healthy_time": "0s", "canary": CANARY | canary}
    return deployment("lab", echo=service(env={"N": str(number)}, replicas=replicas, update=update))


class Visitors:
    """Sends requests in the background, one after another; one in `every` uses a path where a sick replica returns an
    error."""

    def __init__(self, node: Instance, every: int = 1) -> None:
        self._node, self._every, self._is_over = node, every, threading.Event()
        self.seen: list[int] = []
        self._thread = threading.Thread(target=self._ask, daemon=True)

    def __enter__(self) -> "Visitors":
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_over.set()
        self._thread.join(10)

    def _ask(self) -> None:
        while not self._is_over.wait(0.002):
            path = "/env?name=N" if len(self.seen) % self._every else "/health"
            self.seen.append(self._node.try_get(path) or 0)


@pytest.fixture
def lab(shared: Instance) -> Instance:
    """`lab` with two replicas of revision 1."""
    shared.deploy(shop(1))
    return shared


def begin(node: Instance, text: str) -> subprocess.Popen[str]:
    """Deploy in the background and wait until the canary is ready."""
    argv = ["deploy", str(node.spec_file(text))]
    child = subprocess.Popen(
        [*node.command(), *argv], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    )
    node.wait(lambda: new(node), "the canary")
    return child


def new(node: Instance) -> list[str]:
    """Return the addresses of the ready replicas of the newest revision."""
    found = node.replicas("lab/echo")
    newest = max(one["revision"] for one in found)
    return [one["address4"] for one in found if newest > 1 and one["revision"] == newest and one["is_ready"]]


def test_a_good_canary_continues_the_rollout(lab: Instance) -> None:
    with Visitors(lab) as visitors:
        child = begin(lab, shop(2))
        lab.wait(lambda: new(lab), "the canary")
        assert len(lab.replicas("lab/echo")) == 3  # all old replicas still serve
        shown, _ = child.communicate(timeout=90)
    assert child.returncode == 0, shown
    assert "the canary gets 30 % of the requests" in shown
    assert set(visitors.seen) == {200}
    assert len(new(lab)) == 2
    kinds = [one["kind"] for one in lab.json("events", "lab/echo")]
    assert kinds.index("canary") < kinds.index("canary-passed") < kinds.index("rolled-out", kinds.index("canary"))


@pytest.mark.parametrize(
    ("every", "limits"),
    [
        pytest.param(4, {}, id="default"),
        pytest.param(10, {"max_error_ratio": 0.02}, id="limit", marks=pytest.mark.long),
    ],
)
def test_a_canary_that_returns_errors_is_rolled_back(lab: Instance, every: int, limits: dict[str, float]) -> None:
    with Visitors(lab, every) as visitors:
        child = begin(lab, shop(2, hold="1m", **limits))  # it fails as soon as enough requests have come
        assert lab.ask("/health?status=500", method="POST", address=new(lab)[0]).status == 200
        shown, _ = child.communicate(timeout=90)
    assert child.returncode == 1, shown
    assert "revision 1 serves again" in shown
    assert "canary" in shown
    assert 0 < visitors.seen.count(500) <= len(visitors.seen) * 0.4 / every + 5
    assert set(visitors.seen) == {200, 500}
    assert lab.get("/env?name=N")[1] == b"1\n"


@pytest.mark.long
@pytest.mark.release
def test_a_slow_canary_is_rolled_back_without_lost_requests(shared: Instance) -> None:
    canary = {"weight": "30%", "hold": "8s", "max_p99_ratio": 3}
    slow = {"resources": {"cpu": 0.02}, "env": {"N": "2"}}
    for more in ({}, slow):
        file = deployment("lab", echo=service(replicas=2, update={"min_healthy_time": "0s", "canary": canary}, **more))
        if not more:
            shared.deploy(file)
            load = Load(shared, "/env?name=PATH")
            continue
        done = shared.deploy(file, check=False)
        assert done.returncode == 1
        assert "the canary's p99 is" in done.stderr
    result = load.end()
    assert result.failed == 0, result.text


def test_a_canary_with_too_few_requests_waits_for_an_operator(lab: Instance) -> None:
    done = lab.deploy(shop(2, hold="1s", min_requests=1000), check=False)
    assert done.returncode == 1
    assert "waits for an operator's decision" in done.stderr
    assert "min_requests is 1000" in lab.zlayer("rollout", "status", "lab", "--no-wait").stdout
    lab.zlayer("rollout", "promote", "lab")
    assert len(new(lab)) == 2
    assert len(lab.replicas("lab/echo")) == 2


@pytest.mark.long
def test_undoing_a_waiting_canary_needs_no_decision(lab: Instance) -> None:
    for number in (2, 3, 4):  # repeated, because it depends on milliseconds whether the node still reports the canary
        assert lab.deploy(shop(number, hold="1s", min_requests=1000), check=False).returncode == 1
        lab.zlayer("rollout", "undo", "lab")
        assert lab.get("/env?name=N")[1] == b"1\n"


@pytest.mark.long
def test_a_canary_ends_at_once_when_a_newer_revision_is_deployed(lab: Instance) -> None:
    faulty = begin(lab, shop(2, hold="1m"))
    mended = begin(lab, shop(3, hold="1m"))
    lab.wait(lambda: {lab.get("/env?name=N")[1] for _ in range(50)} == {b"1\n", b"3\n"}, "the faulty one to end")
    lab.zlayer("rollout", "promote", "lab")
    for child, status in ((mended, 0), (faulty, 1)):
        shown, _ = child.communicate(timeout=60)
        assert child.returncode == status, shown


@pytest.mark.long
def test_a_paused_rollout_stops_until_it_is_resumed(shared: Instance) -> None:
    slow = {"min_healthy_time": "1s"}
    shared.deploy(deployment("lab", echo=service(env={"N": "1"}, replicas=4, update=slow)))
    second = deployment("lab", echo=service(env={"N": "2"}, replicas=4, update=slow))
    shared.zlayer("deploy", str(shared.spec_file(second)), "--detach")
    shared.wait(lambda: new(shared), "a new replica")
    shared.zlayer("rollout", "pause", "lab")

    def revisions() -> list[int]:
        return sorted(one["revision"] for one in shared.replicas("lab/echo"))

    shared.wait(lambda: len(revisions()) == 4, "the rollout to pause")
    held = revisions()
    time.sleep(3)  # an update takes about 1 s for each step: asserts that no step follows
    assert revisions() == held
    assert set(held) == {1, 2}
    shared.zlayer("rollout", "resume", "lab")
    assert revisions() == [2, 2, 2, 2]


@pytest.mark.long
def test_a_canary_survives_kills_of_the_control_process(node: Instance) -> None:
    node.deploy(shop(1))
    with Visitors(node) as visitors:
        node.zlayer("deploy", str(node.spec_file(shop(2))), "--detach")
        for _ in range(4):
            node.wait(lambda: new(node), "the canary")
            node.kill_server()
            node.start()
        node.zlayer("rollout", "status", "lab")
    assert set(visitors.seen) == {200}
    assert len(new(node)) == len(node.replicas("lab/echo")) == 2
    kinds = [one["kind"] for one in node.json("events", "lab/echo")]
    assert kinds.count("canary") == kinds.count("canary-passed") == 1
