"""Which responses a route's cache may store and use, and how purges add up."""

import msgspec
import pytest

from zlayer.config import Config
from zlayer.control.admission.admission_core import ExistingRecords, plan_admission
from zlayer.control.dispatch.cluster_state_core import ClusterState
from zlayer.control.dispatch.orders_core import orders_of
from zlayer.errors import InvalidError
from zlayer.model.allocation import Allocation, AllocationStatus, AllocationView
from zlayer.model.deployment import Deployment, Endpoint, FixedScale, ImageSpec, Service
from zlayer.model.edge.cache import MAX_PURGES, Cache, CacheState, Purge, PurgeRecord, PurgeRequest
from zlayer.model.edge.http_rules import BasicAuth, HttpRules, Redirect
from zlayer.model.edge.routing import Route
from zlayer.model.edge.site_guards import CLOSED_SITE, GUARDS_HEADER
from zlayer.model.edge.static import GUARDED_HEADER, Static
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.records import CanaryRecord, DeploymentRecord, RevisionRecord, ScaleRecord, VirtualAddress
from zlayer.model.workload import fingerprint

replace = msgspec.structs.replace
NODE = NodeId("n1")
HTTP = Endpoint(name="http", protocol="http", port=8080, expose="public", cache=Cache())
OLD = Service(name="web", image=ImageSpec(name="web:1"), scale=FixedScale(replicas=2), endpoints=(HTTP,))
NEW = replace(OLD, image=ImageSpec(name="web:2"))
KEY = ("shop", "web")


def replica(revision: int, **more: object) -> AllocationView:
    key, workload = AllocationId(f"a{revision}"), fingerprint((OLD, NEW)[revision - 1])
    allocation = Allocation(
        id=key, deployment="shop", service="web", replica=revision, revision=revision, workload=workload, created_at=1.0
    )
    status = AllocationStatus(
        id=key, node=NODE, attempt=1, phase="running", health="healthy", address4=f"10.200.1.{revision}"
    )
    return AllocationView(allocation=replace(allocation, node=NODE, **more), status=status)


def route_of(
    *views: AllocationView, current: Service = NEW, deleting: bool = False, app: Service | None = None, **more: object
) -> Route:
    """Return the public route while `current` is the second revision."""
    others = {"app": app} if app else {}
    specs = [Deployment(name="shop", services={"web": service, **others}) for service in (OLD, current)]
    state = ClusterState(
        revision=7,
        deployments={
            "shop": DeploymentRecord(spec=specs[1], revision=2, created_at=5.0, updated_at=6.0, deleting=deleting)
        },
        revisions={
            ("shop", n): RevisionRecord(spec=spec, revision=n, created_at=0.0) for n, spec in enumerate(specs, 1)
        },
        addresses={KEY: VirtualAddress(deployment="shop", service="web", address4="10.200.240.1", address6="fd::1")},
        views=views,
        **more,
    )
    listeners = orders_of(state, NODE, Config()).routing.listeners
    return next(listener.routes[0] for listener in listeners if not listener.internal)


def cache_of(*views: AllocationView, **more: object) -> CacheState | None:
    return route_of(*views, **more).cache


def site_rules(**fields: object) -> HttpRules:
    return route_of(current=replace(NEW, static=Static(path="/site"), endpoints=(replace(HTTP, **fields),))).rules


def test_a_sleeping_service_answers_from_the_cache_but_not_a_stopped_or_deleted_one() -> None:
    asleep = ScaleRecord(wanted=0, by="demand", reason="", at=1.0)
    assert cache_of(scales={KEY: asleep}) is not None
    assert cache_of(scales={KEY: replace(asleep, by="operator")}) is None
    assert cache_of(deleting=True) is None


def test_a_site_below_a_prefix_redirects_to_its_folder_unless_the_file_has_a_rule() -> None:
    below = {"path": "/docs", "strip_prefix": True}
    assert site_rules(**below).redirects == {"/docs": Redirect(to="/docs/")}
    for source in ("/docs", "/docs/", "/docs/*"):
        own = {source: Redirect(to="/new")}
        assert site_rules(**below, redirects=own).redirects == own
    app = replace(NEW, endpoints=(replace(HTTP, **below),))
    assert site_rules().redirects == route_of(current=app).rules.redirects == {}


def test_only_the_proxy_tells_a_site_that_it_has_a_login() -> None:
    assert site_rules(auth=BasicAuth(secret="users")).request_headers == {GUARDED_HEADER: "1", GUARDS_HEADER: ""}
    assert site_rules().request_headers == {GUARDED_HEADER: "", GUARDS_HEADER: ""}


def test_a_site_with_more_guarded_paths_than_a_header_takes_is_refused_or_closed() -> None:
    auth = BasicAuth(secret="users", open_paths=tuple(f"/{number:020}" for number in range(1000)))
    assert site_rules(auth=auth).request_headers[GUARDS_HEADER] == CLOSED_SITE
    site = replace(NEW, static=Static(path="/site"), endpoints=(replace(HTTP, auth=auth),))
    with pytest.raises(InvalidError, match="too many paths"):
        plan_admission(Deployment(name="shop", services={"web": site}), ExistingRecords(), 1.0, Config())


def test_a_list_of_tags_also_stands_for_its_parts() -> None:
    assert PurgeRequest(tags=("a, b", "c d", "a")).all_tags == ("a, b", "a", "b", "c d", "c", "d")


def test_responses_of_the_former_revision_answer_until_its_last_replica_drains() -> None:
    old, new = fingerprint(OLD), fingerprint(NEW)
    during = cache_of(replica(1), replica(2))
    assert (set(during.workloads), during.sources) == ({old, new}, {"a1": old, "a2": new})
    after = cache_of(replica(1, draining_since=1.0), replica(2))
    assert (after.workloads, after.sources, after.created_at) == ((new,), {"a2": new}, 5.0)
    assert cache_of().workloads == (new,)


def test_an_update_of_another_service_invalidates_responses_but_its_scaling_and_sleep_do_not() -> None:
    app = replace(NEW, name="app", endpoints=())

    def workload_beside(*workloads: str, draining: str = "") -> str:
        views = [replica(1, service="app", workload=workload) for workload in workloads]
        views += [replica(1, service="app", workload=draining, draining_since=1.0)] if draining else []
        state = cache_of(replica(2), *views, app=app)
        assert state.workloads == (state.sources["a2"],)
        return state.workloads[0]

    new = fingerprint(app)
    steps = [workload_beside("old"), workload_beside("old", new), workload_beside(new, draining="old")]
    assert len({*steps, workload_beside(new)}) == 4
    assert workload_beside(new) == workload_beside(new, new) == workload_beside(new, draining=new) == workload_beside()
    site = replace(NEW, static=Static(path="/site"))
    assert cache_of(current=site, app=app).workloads == (fingerprint(site),)


def test_responses_of_a_canary_neither_are_stored_nor_answer() -> None:
    canary = CanaryRecord(workload=fingerprint(NEW), weight_percent=10, replicas=1, began_at=1.0)
    state = cache_of(replica(1), replica(2), canaries={KEY: canary})
    assert (state.workloads, state.sources) == ((fingerprint(OLD),), {"a1": fingerprint(OLD)})


def test_settings_of_the_cache_replace_no_replica() -> None:
    assert fingerprint(replace(OLD, endpoints=(replace(HTTP, cache=None),))) == fingerprint(OLD)


def test_purges_have_rising_numbers_also_if_the_clock_goes_back() -> None:
    record = PurgeRecord().add(["a", "b"], [], 5.0).add(["a"], ["/x"], 1.0)
    assert record.recent == (Purge(5001, "tag", "a"), Purge(5001, "path", "/x"), Purge(5000, "tag", "b"))
    assert cache_of(purges={KEY: record}).purges == record
    assert record.add([], [], 1.0) == PurgeRecord(last=5002, everything=5002)


def test_a_purge_that_leaves_the_list_applies_to_all_older_responses() -> None:
    record = PurgeRecord()
    for number in range(1, MAX_PURGES + 3):
        record = record.add([str(number)], [], 0.0)
    assert (len(record.recent), record.everything, record.recent[-1].number) == (MAX_PURGES, 2, 3)
