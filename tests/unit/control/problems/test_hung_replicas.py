"""What `status` and `why` say about a replica that nodes report as hung."""

from typing import Any

import pytest
from msgspec.structs import replace
from rig.control.diagnosed import NODE, NOW, STATS, Shop, replica, service

from zlayer.control.status.why_core import explain_replica, explain_service
from zlayer.model.deployment import FixedScale, Health, HttpCheck, Service
from zlayer.model.edge.results import HungReplica
from zlayer.model.ids import AllocationId, NodeId

WEB = service(scale=FixedScale(replicas=2))
SECOND = AllocationId("web-2")
REPORT = HungReplica(allocation=SECOND, port=80, since=NOW - 70, unanswered=5, errors=1, failed_path="/")
FIRST_ANSWER = "GET / on port 80 answered 200"
OWN_CHECK = Health(check=HttpCheck(url="http://localhost/"))


def hanging(spec: Service = WEB, report: HungReplica = REPORT, **status: Any) -> Shop:
    second = replica(spec, {"id": SECOND, "message": FIRST_ANSWER, **status}, id=SECOND, replica=2)
    shop = Shop(spec).change(views={"web": [replica(spec), second]}).report(hung=(report,))
    return shop.change(scales={"web": replace(shop.observed.scales["web"], wanted=2)})


def test_a_hung_replica_is_a_warning_that_is_sent() -> None:
    (problem,) = hanging().observe().problems.values()
    assert (problem.id, problem.severity, problem.is_silent) == ("hung-replica/shop/web/2", "warning", False)
    assert "5 got no answer and 1 got a status 5xx, and GET / fails there, too" in problem.cause


def test_why_names_the_hung_replica_and_shows_its_log() -> None:
    evidence = hanging().evidence()
    for view in (explain_service(evidence, "web"), explain_replica(evidence, "web", 2)):
        assert view is not None
        assert (view.state, view.cause.partition(":")[0], view.log_of) == ("note", "shop/web/2 hangs", "shop/web/2")
        assert view.fix.startswith("zlayer restart shop/web --same-image; ")


def test_why_does_not_blame_the_other_replica() -> None:
    view = explain_replica(hanging().evidence(), "web", 1)
    assert view is not None
    assert view.state == "ok"


@pytest.mark.parametrize(
    ("shop", "advice"),
    [
        (hanging(), '`health: {check: {type: http, url: "http://localhost:80/"}}`'),
        (hanging(report=replace(REPORT, failed_path="")), "with a PATH that uses the database"),
        (hanging(replace(WEB, like_docker=True, health=Health())), '{test: "curl -f http://localhost:80/"}'),
        (hanging(replace(WEB, health=OWN_CHECK)), "let the health check of web request http://localhost:80/"),
    ],
)
def test_the_advice_has_a_check_that_fits_the_file(shop: Shop, advice: str) -> None:
    assert advice in shop.observe().problems["hung-replica/shop/web/2"].fix


def test_a_replica_whose_check_fails_is_not_reported_twice() -> None:
    assert "hung-replica/shop/web/2" not in hanging(health="unhealthy").observe().problems


def test_a_node_that_does_not_reach_the_replica_cannot_accuse_it() -> None:
    other = replace(STATS, node=NodeId("n2"), hung=(REPORT,), unreached=(NODE.id,))
    assert "hung-replica/shop/web/2" not in hanging().change(stats=(STATS, other)).observe().problems


@pytest.mark.parametrize(
    ("health", "text"),
    [
        (WEB.health, f"port 80 accepts connections; an earlier {FIRST_ANSWER}, and is not repeated"),
        (Health(first_request=True), f"its check passes; an earlier {FIRST_ANSWER}, and is not repeated"),
        (OWN_CHECK, FIRST_ANSWER),
    ],
)
def test_why_does_not_show_the_first_request_as_the_present_health(health: Health, text: str) -> None:
    spec = service(health=health)
    shop = Shop(spec).change(views={"web": [replica(spec, {"message": FIRST_ANSWER})]})
    assert [fact.text for fact in explain_service(shop.evidence(), "web").facts if fact.name == "health"] == [text]
