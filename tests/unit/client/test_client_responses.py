"""Responses of servers of other releases can be decoded."""

import click
import msgspec
import pytest

from zlayer.cli.connection import read_response
from zlayer.client.api_client import ApiClient
from zlayer.client.responses import AnswerUnreadableError, decode_response
from zlayer.model.api import DeploymentProgress, DeploymentSummary, NodeView, SettingView
from zlayer.model.image_api import PullLine
from zlayer.model.job_api import JobDetails
from zlayer.model.security.access import WriteEntry
from zlayer.model.why import WhyView

SUMMARY = {"name": "shop", "status": "ready", "service_count": 2, "created_at": 5.0}


def test_a_response_decodes_to_the_record_that_was_sent() -> None:
    sent = [DeploymentSummary(name="shop", status="ready", service_count=2, created_at=5.0, revision=3)]
    assert decode_response(msgspec.json.encode(sent), list[DeploymentSummary]) == sent


def test_unknown_fields_of_a_newer_server_are_ignored() -> None:
    found = decode_response(msgspec.json.encode({**SUMMARY, "colour": {"of": "paint"}}), DeploymentSummary)
    assert (found.name, found.revision) == ("shop", 0)


def test_an_unknown_word_of_a_newer_server_is_accepted() -> None:
    found = decode_response(msgspec.json.encode([{**SUMMARY, "status": "hibernating"}]), list[DeploymentSummary])
    assert (found[0].status, found[0].service_count, found[0].revision) == ("hibernating", 2, 0)


def test_unknown_words_are_accepted_in_nested_records() -> None:
    base = {"deployment": "shop", "service": "load", "status": "dreaming", "trigger": "moon"}
    run = {"id": "shop.load.1", "execution_id": "shop.load.1", "run": 1, **base}
    job = {"name": "shop.load", "deployment": "shop", "service": "load", "rtype": "ritual", "last_run": run}
    found = decode_response(msgspec.json.encode(job), JobDetails)
    assert found.last_run is not None
    assert (found.rtype, found.last_run.status, found.last_run.trigger) == ("ritual", "dreaming", "moon")
    fact = {"name": "declared", "state": "perhaps", "text": "…"}
    why = decode_response(
        msgspec.json.encode({"target": "shop", "state": "perhaps", "cause": "…", "facts": [fact]}), WhyView
    )
    assert (why.state, why.facts[0].state, why.decisions) == ("perhaps", "perhaps", ())


def test_a_setting_of_a_newer_server_may_be_a_fraction() -> None:
    assert decode_response(b'{"name": "later", "value": 0.5}', SettingView).value == 0.5


def test_equal_responses_decode_to_equal_records() -> None:
    raw = msgspec.json.encode({**SUMMARY, "status": "hibernating"})
    assert decode_response(raw, DeploymentSummary) == decode_response(raw, DeploymentSummary)


def test_a_missing_field_of_an_older_server_gets_its_default() -> None:
    said = {"node": "web-1", "version": "0.0.9", "started_at": 5.0, "runtime": "runc", "store": "sqlite"}
    found = decode_response(
        msgspec.json.encode({**said, "store_revision": 7, "platform": "x", "is_ready": True}), NodeView
    )
    assert (found.role, found.backup_at) == ("server", None)


@pytest.mark.parametrize(
    ("raw", "type_", "why"),
    [
        (b'{"name": "shop"}', DeploymentSummary, "missing required field `status`"),
        (b"[{}]", list[WriteEntry], r"missing required field `at` - at `\$\[0\]`"),
        (b'{"deployment": 5}', DeploymentProgress, r"Expected `object`, got `int` - at `\$.deployment`"),
        (b"<html>", PullLine, "JSON is malformed"),
        (b'{"name": "\xff"}', DeploymentSummary, "Invalid UTF-8"),
        (b"", DeploymentSummary, "truncated"),
    ],
    ids=["less", "less-in-a-list", "another-type", "no-json", "no-text", "nothing"],
)
def test_an_invalid_response_is_an_error_with_the_server_and_a_fix(raw: bytes, type_: type, why: str) -> None:
    with pytest.raises(AnswerUnreadableError, match=why) as caught:
        decode_response(raw, type_, "/run/zlayer.sock")
    assert caught.value.where == "/run/zlayer.sock"
    assert "zlayer get node -o json" in caught.value.fix


def test_in_a_command_the_error_names_its_server() -> None:
    with (
        click.Context(click.Command("zlayer"), obj={"client": ApiClient("/run/lab.sock")}),
        pytest.raises(AnswerUnreadableError) as caught,
    ):
        read_response(b"{}", DeploymentSummary)
    assert caught.value.where == "/run/lab.sock"
