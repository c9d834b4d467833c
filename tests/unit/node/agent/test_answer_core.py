"""The table of cases for a replica's answer to the first request."""

import pytest

from zlayer.config import SpecLimits
from zlayer.model.allocation import Answer
from zlayer.node.agent.health.answer_core import AnswerFacts, judge_answer, needs_comparison
from zlayer.spec import parse

FILE = "version: v1\ndeployment: shop\nservices:\n  web:\n    image: {name: 'web:1'}\n"
SERVICE = parse(FILE, source="shop.yaml", limits=SpecLimits()).require().services["web"]
FAILED = Answer(status=500, text="", is_failure=True)
TOLERATED = Answer(status=500, text="")


def facts_of(status: int, **fields) -> AnswerFacts:
    defaults = {"revision": 2, "running_s": 200.0, "is_broken_site": status >= 500 and status != 501}
    return AnswerFacts(status=status, text="GET /", **(defaults | fields))


@pytest.mark.parametrize(
    ("facts", "counts", "fails_deploy", "event"),
    [
        (facts_of(200), True, False, None),
        (facts_of(404), True, False, None),
        (facts_of(404, earlier=(1, 200)), True, False, "page-missing"),
        (facts_of(404, has_better_replica=True), True, False, "page-missing"),
        (facts_of(404, earlier=(1, 404)), True, False, None),
        (facts_of(400), True, False, None),
        (facts_of(400, has_better_replica=True), False, False, None),
        (facts_of(500, has_better_replica=True), False, False, None),
        (facts_of(503, running_s=29.0), False, False, None),
        (facts_of(503, running_s=31.0), True, False, "site-error"),
        (facts_of(500, revision=1, running_s=89.0), False, False, None),
        (facts_of(500, revision=1, running_s=91.0), True, True, "site-error"),
        (facts_of(501, revision=1), True, False, "server-error"),
        (facts_of(500, earlier=(1, 200)), True, True, "new-server-error"),
        (facts_of(500, earlier=(1, 200), is_alone=False), True, False, "site-error"),
        (facts_of(500, earlier=(1, 500)), True, True, "site-error"),
        (facts_of(200, is_repeat=True, before=FAILED), True, False, None),
        (facts_of(500, is_repeat=True), True, True, None),
        (facts_of(500, is_repeat=True, before=TOLERATED), True, False, None),
        (facts_of(501, is_repeat=True, before=FAILED), True, True, None),
        (facts_of(500, is_repeat=True, has_better_replica=True), False, True, None),
    ],
)
def test_an_answer_is_judged_by_the_table(facts, counts, fails_deploy, event):
    result = judge_answer(facts, SERVICE, "shop/web")
    is_failure = result.answer is not None and result.answer.is_failure
    assert (result.ok, is_failure, result.warning and result.warning[0]) == (counts, fails_deploy, event)


@pytest.mark.parametrize(
    ("facts", "is_needed"),
    [
        (facts_of(200), False),
        (facts_of(500), True),
        (facts_of(404), True),
        (facts_of(404, revision=1), False),
        (facts_of(404, earlier=(1, 200)), False),
        (facts_of(500, is_repeat=True), True),
        (facts_of(500, is_repeat=True, is_confirmed=True), False),
    ],
)
def test_another_replica_is_asked_only_if_its_answer_matters(facts, is_needed):
    assert needs_comparison(facts) == is_needed


@pytest.mark.parametrize("fields", [{"has_better_replica": True}, {"earlier": (1, 200)}])
def test_a_revision_that_fails_with_a_maintenance_page_names_the_maintenance_mode(fields) -> None:
    result = judge_answer(facts_of(503, is_maintenance=True, is_broken_site=False, **fields), SERVICE, "shop/web")
    assert result.message.endswith("zlayer maintenance on shop/web")
    assert "maintenance" not in judge_answer(facts_of(503, **fields), SERVICE, "shop/web").message
