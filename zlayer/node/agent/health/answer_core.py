"""Decides whether a replica's answer to the request of `health.first_request` counts. Pure."""

from http import HTTPStatus

import msgspec

from zlayer.model.allocation import Answer
from zlayer.model.deployment import Service
from zlayer.node.agent.health.first_request_core import is_server_error

# A program in front of the app, such as nginx, or the app itself answers with these while the app starts
STARTING_STATUSES = (HTTPStatus.BAD_GATEWAY, HTTPStatus.SERVICE_UNAVAILABLE, HTTPStatus.GATEWAY_TIMEOUT)
# Web servers answer with these when the folder of a site is empty
MISSING_STATUSES = (HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND)


class AnswerFacts(msgspec.Struct, frozen=True, kw_only=True):
    """An answer, and all else that the rule depends on."""

    status: int
    text: str  # the request and its answer, for users
    is_broken_site: bool  # see `first_request_core.is_broken_site`
    revision: int
    running_s: float  # since the container's start
    is_maintenance: bool = False  # the app's own maintenance page
    is_repeat: bool = False  # the replica has answered before, and gets requests since
    is_confirmed: bool = False  # it has also passed the repetition after `min_healthy_time`
    before: Answer | None = None  # the replica's own last answer
    earlier: tuple[int, int] | None = None  # revision and status of the service's last answer on this node
    is_alone: bool = True  # no other replica serves the endpoint
    has_better_replica: bool = False  # one that serves answers with a lower class of status; see `needs_comparison`


class RequestResult(msgspec.Struct, frozen=True):
    """The result of one request."""

    ok: bool  # the answer counts
    message: str
    answer: Answer | None = None  # the answer to report for a serving replica; None: the last report stays
    warning: tuple[str, str] | None = None  # kind and message of an event


def needs_comparison(facts: AnswerFacts) -> bool:
    """Return whether `judge_answer` needs `has_better_replica`, which costs a request to that replica."""
    if facts.is_repeat:
        return not facts.is_confirmed and _is_error(facts.status)
    return _is_error(facts.status) or (
        facts.status in MISSING_STATUSES and facts.earlier is None and facts.revision > 1
    )


def judge_answer(facts: AnswerFacts, service: Service, place: str) -> RequestResult:
    """Return whether the answer counts, and what is reported. `place`: DEPLOYMENT/SERVICE."""
    status, text = facts.status, facts.text
    hint = f". For a maintenance page, type: zlayer maintenance on {place}" if facts.is_maintenance else ""
    if facts.has_better_replica and _is_error(status):
        answer = _repeated_answer(facts) if facts.is_repeat else None
        return RequestResult(False, f"{text}, unlike the replicas that serve{hint}", answer)
    if facts.is_repeat:
        return RequestResult(True, text, _repeated_answer(facts))
    advice = f"Try: zlayer logs {place}"
    if not is_server_error(status):
        warning = ("page-missing", f"{text}, unlike the revision before. {advice}") if _has_lost_page(facts) else None
        return RequestResult(True, text, Answer(status=status, text=text), warning)
    if _may_still_start(facts, service):
        return RequestResult(False, text)
    # The earlier revision had stopped first, for its volume or in its sleep. Other pages may work, so this one serves.
    revision, earlier_status = facts.earlier or (facts.revision, 0)
    has_failed = is_server_error(earlier_status)
    if revision < facts.revision and not has_failed and facts.is_alone:
        warning, is_failure = ("new-server-error", f"{text}, unlike revision {revision}{hint}"), True
        text += hint
    else:
        warning = ("site-error" if facts.is_broken_site else "server-error", f"{text}. {advice}")
        is_failure = facts.is_broken_site and (facts.revision == 1 or has_failed)
    return RequestResult(True, text, Answer(status=status, text=text, is_failure=is_failure), warning)


def _is_error(status: int) -> bool:
    return is_server_error(status) or status == HTTPStatus.BAD_REQUEST  # apps answer 400 to a host that they lack


def _repeated_answer(facts: AnswerFacts) -> Answer:
    """Return the answer of a replica that has answered before: a failure lasts while it answers with a 5xx."""
    before = facts.before or Answer(status=HTTPStatus.OK, text="")
    has_worked = not before.is_failure and not is_server_error(before.status)
    is_failure = (before.is_failure and is_server_error(facts.status)) or (has_worked and facts.is_broken_site)
    return Answer(status=facts.status, text=facts.text, is_failure=is_failure)


def _has_lost_page(facts: AnswerFacts) -> bool:
    """Return whether the page is missing, and an earlier revision, which may have stopped already, had it."""
    if facts.status not in MISSING_STATUSES:
        return False
    if facts.earlier is None:
        return facts.has_better_replica
    revision, earlier_status = facts.earlier
    return revision < facts.revision and earlier_status < HTTPStatus.BAD_REQUEST


def _may_still_start(facts: AnswerFacts, service: Service) -> bool:
    """Return whether a 5xx gets more time: as long as failed probes are tolerated, and longer in a first deploy.
    WordPress answers 500 until its database has been created, and its usual compose file declares no dependency."""
    health = service.health
    tolerated_s = health.start_grace_s + health.interval_s * health.retries
    if facts.status in STARTING_STATUSES and facts.running_s < tolerated_s:
        return True
    is_first_site = facts.is_broken_site and facts.revision == 1
    return is_first_site and facts.running_s < min(3 * tolerated_s, service.update.start_wait_s)
