import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from zlayer.control.replicas.dependencies_core import (
    NOT_REPORTED,
    Dependencies,
    Gate,
    dependencies_of,
    evaluate_gate,
    gate_of_databases,
    longest_start_s,
    target_of,
)
from zlayer.model.allocation import Allocation, AllocationStatus, AllocationView
from zlayer.model.deployment import (
    AdaptiveScale,
    Dependency,
    Deployment,
    Endpoint,
    FixedScale,
    ImageSpec,
    Service,
)
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.node import NodeStats
from zlayer.model.records import DeploymentRecord, ScaleRecord
from zlayer.model.storage.data import WITHOUT_DATA
from zlayer.model.workload import fingerprint

NODE = NodeId("n1")
NOW = 1000.0
DB = Service(name="db", image=ImageSpec(name="db:1"), endpoints=(Endpoint(name="x", protocol="tcp", port=1),))
STATS = (NodeStats(node=NODE, at=NOW, routing_revision=100),)
HEALTHY = Dependency(service="db", timeout_s=300.0)


def replica(
    service: Service = DB, *, phase: str = "running", health: str = "healthy", **more: object
) -> AllocationView:
    """A replica of the dependency, allowed to start at NOW."""
    key = AllocationId("a1")
    fields = {"workload": fingerprint(service), "created_at": NOW} | more
    allocation = Allocation(id=key, deployment="shop", service=service.name, replica=1, revision=1, node=NODE, **fields)  # type: ignore[arg-type]
    status = AllocationStatus(id=key, node=NODE, attempt=1, phase=phase, health=health)  # type: ignore[arg-type]
    return AllocationView(allocation=allocation, status=status, mod_revision=50, status_revision=60)


def world(*views: AllocationView, service: Service = DB, wanted: int = 1, by: str = "spec") -> Dependencies:
    scale = ScaleRecord(wanted=wanted, by=by, reason="", at=0.0)  # type: ignore[arg-type]
    return Dependencies(targets={"db": target_of("shop", service, scale, views)}, stats=STATS)


def gate(given: Dependencies, now: float = NOW, since: float = NOW, **more: object) -> Gate:
    return evaluate_gate((msgspec.structs.replace(HEALTHY, **more),), given, since, now)


def test_without_dependencies_the_gate_is_open() -> None:
    assert evaluate_gate((), Dependencies(is_known=False), NOW, NOW).is_open


@pytest.mark.parametrize(
    ("condition", "health", "is_open"),
    [
        ("started", "starting", True),
        ("healthy", "starting", False),
        ("healthy", "healthy", True),
        ("ready", "healthy", True),
    ],
)
def test_each_condition_checks_its_own_state(condition: str, health: str, is_open: bool) -> None:
    assert gate(world(replica(health=health)), condition=condition).is_open is is_open


def test_a_successor_has_started_when_it_listens_or_the_wait_for_its_port_is_over() -> None:
    silent = replica(health="starting", expected_ports=(9200,))
    listening = msgspec.structs.replace(silent, status=msgspec.structs.replace(silent.status, ports=(9200,)))
    portless = replica(health="healthy", expected_ports=(9200,))
    states = [gate(world(view), condition="started").state for view in (silent, listening, portless)]
    assert states == ["waiting", "open", "open"]
    assert gate(world(silent), now=NOW + 301, condition="started").is_open


def test_healthy_is_not_ready_before_the_proxy_routes_to_it() -> None:
    unrouted = msgspec.structs.replace(replica(), status_revision=101)
    assert gate(world(unrouted)).is_open
    assert not gate(world(unrouted), condition="ready").is_open


def test_a_waiting_gate_names_the_dependency_and_the_end_of_its_timeout() -> None:
    assert gate(world(replica(health="starting"))) == Gate(
        state="waiting", why="waits until db is healthy", ask_at=NOW + 300.0
    )


def test_a_gate_waits_for_a_database_that_is_four_minutes_late() -> None:
    slow = world(replica(health="starting"))
    assert all(gate(slow, NOW + late).state == "waiting" for late in range(0, 241, 10))
    assert gate(world(replica()), NOW + 241.0).is_open


@pytest.mark.parametrize(
    ("on_timeout", "state", "is_warning"),
    [("fail", "failed", False), ("warn", "open", True), ("continue", "open", False)],
)
def test_after_the_timeout_on_timeout_decides(on_timeout: str, state: str, is_warning: bool) -> None:
    late = gate(world(replica(health="starting")), NOW + 300.0, on_timeout=on_timeout)
    assert (late.state, late.is_warning) == (state, is_warning)
    assert "db was not healthy within 300 s: shop.db.1: runs, but its health is starting" in late.why


def test_a_failed_dependency_ends_the_wait_unless_it_may_still_become_healthy() -> None:
    late, blocked = (
        msgspec.structs.replace(world(view), failed=frozenset({"db"}))
        for view in (replica(health="starting"), replica(health="unknown", desired="prepared"))
    )
    gates = (gate(late), gate(blocked), gate(blocked, on_timeout="warn"))
    assert [one.state for one in gates] == ["waiting", "failed", "waiting"]


def test_a_failed_gate_opens_when_the_condition_is_met_later() -> None:
    assert gate(world(replica()), NOW + 5000.0).is_open


def test_the_timeout_does_not_run_while_the_dependency_waits_itself() -> None:
    waiting = replica(phase="pulling", health="unknown", desired="prepared", waits_for="waits until x runs")
    assert gate(world(waiting), NOW + 5000.0) == Gate(state="waiting", why="waits until db is healthy")
    released = replica(health="starting", released_at=NOW + 5000.0)
    assert gate(world(released), NOW + 5000.0).ask_at == NOW + 5300.0


def test_a_dependency_that_an_operator_stopped_fails_at_once() -> None:
    stopped = gate(world(wanted=0, by="operator"))
    assert stopped == Gate(state="failed", why="db has no replicas; to start one: zlayer scale shop/db 1")
    frozen = gate(world(replica(desired="frozen")))
    assert frozen == Gate(state="failed", why="db is frozen; to undo: zlayer thaw shop/db")


def test_a_dependency_that_waits_for_its_data_is_awaited_without_a_limit() -> None:
    scale = ScaleRecord(wanted=0, by="operator", reason=WITHOUT_DATA, at=0.0)
    restored = Dependencies(targets={"db": target_of("shop", DB, scale, ())}, stats=STATS)
    assert gate(restored, NOW + 5000.0) == Gate(
        state="waiting", why="waits until db has its data: zlayer restore --all"
    )


def test_a_sleeping_dependency_counts_as_met_but_not_a_stopped_one() -> None:
    sleeper = msgspec.structs.replace(DB, scale=AdaptiveScale(min=0))
    assert gate(world(service=sleeper, wanted=0, by="demand")).is_open
    assert gate(world(replica(sleeper, asleep_since=NOW), service=sleeper)).is_open
    assert gate(world(service=sleeper, wanted=0, by="operator")).state == "failed"


def test_during_an_update_of_the_dependency_the_gate_waits_for_its_new_replicas() -> None:
    old = replica(msgspec.structs.replace(DB, image=ImageSpec(name="db:0")))
    assert gate(world(old)).state == "waiting"


def test_a_status_from_before_a_reboot_opens_no_gate() -> None:
    app = Service(name="web", image=ImageSpec(name="web:1"), depends=(HEALTHY,), scale=FixedScale(replicas=1))
    spec = Deployment(name="shop", services={"db": DB, "web": app})
    record = DeploymentRecord(spec=spec, revision=1, created_at=0.0, updated_at=0.0)
    scales = {"db": ScaleRecord(wanted=1, by="spec", reason="", at=0.0)}
    before = dependencies_of(record, scales, {"db": [replica()]}, STATS, NOW + 1.0)
    assert gate(before) == Gate(state="waiting", why=NOT_REPORTED)
    assert gate(dependencies_of(record, scales, {"db": [replica()]}, STATS, NOW)).is_open


_VIEW = st.builds(
    replica,
    phase=st.sampled_from(["waiting", "pulling", "creating", "running", "stopping", "stopped"]),
    health=st.sampled_from(["unknown", "starting", "healthy", "unhealthy"]),
    desired=st.sampled_from(["prepared", "running", "frozen", "stopped"]),
    released_at=st.floats(0.0, 2 * NOW),
    draining_since=st.none() | st.just(NOW),
)


@given(
    views=st.lists(_VIEW, max_size=3),
    wanted=st.integers(0, 2),
    by=st.sampled_from(["spec", "operator", "demand"]),
    depends=st.lists(
        st.builds(
            Dependency,
            service=st.just("db"),
            condition=st.sampled_from(["started", "healthy", "ready", "completed"]),
            timeout_s=st.floats(0.1, 600.0),
            on_timeout=st.sampled_from(["fail", "warn", "continue"]),
        ),
        min_size=1,
        max_size=3,
    ),
    now=st.floats(NOW, 3 * NOW),
)
def test_a_gate_considers_all_dependencies_and_says_when_to_check_again(
    views: list[AllocationView], wanted: int, by: str, depends: list[Dependency], now: float
) -> None:
    given = world(*views, wanted=wanted, by=by)
    found = evaluate_gate(depends, given, NOW, now)
    each = [evaluate_gate((one,), given, NOW, now) for one in depends]
    assert found.is_open == all(one.is_open for one in each)
    assert found.why
    if found.ask_at is not None:
        assert found.ask_at > now
        assert evaluate_gate(depends, given, NOW, found.ask_at) != found


def test_timeouts_in_a_chain_of_dependencies_add_up() -> None:
    chain = {
        "db": DB,
        "api": msgspec.structs.replace(DB, name="api", depends=(HEALTHY,)),
        "web": msgspec.structs.replace(DB, name="web", depends=(Dependency(service="api", timeout_s=60.0),)),
    }
    assert longest_start_s(chain) == 300.0 + 60.0 + 300.0
    assert longest_start_s({"db": DB}) == 300.0


DATABASE = Dependency(service="db", condition="ready", on_timeout="warn")


@pytest.mark.parametrize("views", [(replica(health="starting"),), (replica(desired="prepared"),), ()])
def test_a_release_waits_for_a_database_only_until_its_timeout(views: tuple[AllocationView, ...]) -> None:
    waiting = gate_of_databases([DATABASE], world(*views), NOW, NOW)
    assert (waiting.state, waiting.why, waiting.ask_at) == ("waiting", "waits until db is ready", NOW + 300.0)
    assert gate_of_databases([DATABASE], world(*views), NOW, NOW + 300.0).is_open


@pytest.mark.parametrize("given", [world(replica()), world(wanted=0, by="operator"), world(replica(desired="frozen"))])
def test_a_release_does_not_wait_for_a_database_that_is_ready_or_stopped(given: Dependencies) -> None:
    assert gate_of_databases([DATABASE], given, NOW, NOW).is_open
