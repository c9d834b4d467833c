"""Which ID tokens of CI jobs are accepted, and why others are refused."""

import json
from typing import Any

import jwt
import msgspec
import pytest
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from jwt.algorithms import ECAlgorithm, RSAAlgorithm

from zlayer.errors import InvalidError, UnauthorizedError
from zlayer.model.security.access import IssuerKey, IssuerKeysRecord, TrustRecord
from zlayer.security.access.oidc_core import (
    PROVIDERS,
    check_id_token,
    check_issuer,
    has_same_origin,
    is_fetch_due,
    read_id_token,
)

NOW = 1_800_000_000.0
AUDIENCE = "zlayer:5f0c21d8"
RSA = rsa.generate_private_key(65537, 2048)
EC = ec.generate_private_key(ec.SECP256R1())


def public(private: Any, kid: str) -> IssuerKey:
    algorithm: Any = RSAAlgorithm if isinstance(private, rsa.RSAPrivateKey) else ECAlgorithm
    return msgspec.convert({**json.loads(algorithm.to_jwk(private.public_key())), "kid": kid}, IssuerKey)


KEYS = (public(RSA, "rsa"), public(EC, "ec"))
GITHUB = TrustRecord(
    id="1",
    provider="github",
    issuer=PROVIDERS["github"].issuer,
    repository="acme/shop",
    branch="main",
    deployment="shop",
    repository_id="42",
)
GITLAB = msgspec.structs.replace(GITHUB, provider="gitlab", issuer=PROVIDERS["gitlab"].issuer)
TIMES = {"iat": int(NOW), "nbf": int(NOW), "exp": int(NOW) + 300}
CLAIMS = {
    GITHUB.issuer: {
        "sub": "repo:acme/shop:ref:refs/heads/main",
        "repository": "Acme/shop",
        "repository_id": "42",
        "ref": "refs/heads/main",
        "event_name": "push",
    },
    GITLAB.issuer: {
        "sub": "project_path:acme/shop:ref_type:branch:ref:main",
        "project_path": "acme/shop",
        "project_id": "42",
        "ref": "main",
        "ref_type": "branch",
        "ref_protected": "true",
        "pipeline_source": "push",
        "runner_id": 1,
    },
}


def token(
    rule: TrustRecord = GITHUB, key: Any = RSA, algorithm: str = "RS256", kid: str = "rsa", **changed: Any
) -> str:
    """Return a job's token. A claim that is changed to None is left out."""
    claims = {"iss": rule.issuer, "aud": AUDIENCE, **TIMES, **CLAIMS[rule.issuer], **changed}
    stated = {name: value for name, value in claims.items() if value is not None}
    return jwt.encode(stated, key and jwt.Key.load(key, algorithm), algorithm, {"kid": kid})


def refusal(text: str, *rules: TrustRecord, deployment: str = "") -> str:
    with pytest.raises(UnauthorizedError) as raised:
        check_id_token(text, KEYS, rules or (GITHUB,), AUDIENCE, deployment, NOW)
    return str(raised.value)


@pytest.mark.parametrize("rule", [GITHUB, GITLAB])
def test_a_job_of_the_branch_is_accepted(rule: TrustRecord) -> None:
    assert check_id_token(token(rule), KEYS, (rule,), AUDIENCE, "", NOW) == (rule, "42", "", False)
    signed = token(rule, EC, "ES256", "ec")
    assert check_id_token(signed, KEYS, (rule,), AUDIENCE, "Shop", NOW).rule == rule


@pytest.mark.parametrize(
    ("rule", "changed", "reason"),
    [
        (GITHUB, {"ref": "refs/pull/7/merge"}, "ref is 'refs/pull/7/merge'; the rule expects refs/heads/main"),
        (GITHUB, {"ref": "refs/tags/main"}, "ref is 'refs/tags/main'"),
        (GITHUB, {"ref": None}, "ref is missing"),
        (GITHUB, {"event_name": "pull_request_target"}, "a pull request may not deploy"),
        (GITHUB, {"event_name": "workflow_run"}, "only these may deploy: push"),
        (GITHUB, {"event_name": "issue_comment"}, "only these may deploy: push"),
        (GITHUB, {"event_name": "fork"}, "only these may deploy: push"),
        (GITLAB, {"pipeline_source": "external"}, "only these may deploy: push"),
        (GITHUB, {"event_name": None}, "event_name is missing"),
        (GITHUB, {"repository_id": "7"}, "repository_id is '7'; another repository had this name"),
        (GITHUB, {"repository_id": None}, "repository_id is missing"),
        (GITHUB, {"repository_id": 42}, "repository_id is missing"),
        (GITHUB, {"aud": "https://github.com/acme"}, f"this cluster expects {AUDIENCE}"),
        (GITHUB, {"aud": None}, "aud is missing"),
        (GITHUB, {"aud": [AUDIENCE + "0"]}, "aud is"),
        (GITHUB, {"iss": "https://github.example"}, "no rule names this issuer"),
        (GITHUB, {"sub": None}, "sub is missing"),
        (GITHUB, {"exp": NOW - 61}, "it expired 61 s ago"),
        (GITHUB, {"exp": None}, "exp is missing"),
        (GITHUB, {"exp": "never"}, "exp is missing or not a time"),
        (GITHUB, {"iat": None}, "iat is missing"),
        (GITHUB, {"iat": NOW + 61}, "iat is in the future"),
        (GITHUB, {"nbf": NOW + 61}, "nbf is in the future"),
        (GITLAB, {"ref": "topic"}, "ref is 'topic'; the rule expects main"),
        (GITLAB, {"ref_type": "tag"}, "ref_type is 'tag'"),
        (GITLAB, {"ref_protected": "false"}, "ref_protected is 'false'"),
        (GITLAB, {"pipeline_source": "merge_request_event"}, "a pull request may not deploy"),
        (GITLAB, {"project_id": "7"}, "project_id is '7'"),
    ],
)
def test_the_refusal_names_the_claim(rule: TrustRecord, changed: dict[str, object], reason: str) -> None:
    assert reason in refusal(token(rule, **changed), rule)


def test_another_repository_does_not_learn_which_ones_are_trusted() -> None:
    text = refusal(token(repository="eve/shop"))
    assert "repository is 'eve/shop'" in text
    assert "acme" not in text


@pytest.mark.parametrize(
    ("signed", "reason"),
    [
        (token(key=b"x" * 32, algorithm="HS256"), "its signature is not valid: RS256"),
        (token(key=None, algorithm="none"), "its signature is not valid: RS256"),
        (token(algorithm="RS512"), "its signature is not valid: RS256"),
        (token(algorithm="PS256"), "its signature is not valid: RS256"),
        (token(key=rsa.generate_private_key(65537, 2048)), "its signature is not valid: RS256"),
        (token(key=EC, algorithm="ES256", kid="rsa"), "its signature is not valid: RS256"),
        (token(kid="gone"), "does not have the key"),
        (token()[:-9] + "AAAAAAAAA", "its signature is not valid"),
        (token(pad="x" * 9000), "more than 8192 characters"),
        ("a.b.c", "not a complete JWT"),
        ("", "not a complete JWT"),
    ],
)
def test_only_the_issuers_signature_counts(signed: str, reason: str) -> None:
    assert reason in refusal(signed)


def test_weak_and_symmetric_keys_of_an_issuer_are_not_used() -> None:
    weak = rsa.generate_private_key(65537, 1024)  # noqa: S505
    for key in (
        public(weak, "rsa"),
        public(ec.generate_private_key(ec.SECP384R1()), "rsa"),
        IssuerKey(kid="rsa", kty="oct"),
    ):
        with pytest.raises(UnauthorizedError, match="fits neither RS256 nor ES256"):
            check_id_token(token(), (key,), (GITHUB,), AUDIENCE, "", NOW)


def test_a_repository_with_several_deployments_chooses_one() -> None:
    blog = msgspec.structs.replace(GITHUB, id="2", deployment="blog")
    assert "may deploy blog, shop" in refusal(token(), GITHUB, blog)
    assert "may deploy blog, shop, not 'bank'" in refusal(token(), GITHUB, blog, deployment="bank")
    assert check_id_token(token(), KEYS, (GITHUB, blog), AUDIENCE, "blog", NOW).rule == blog


def test_keys_are_fetched_again_after_an_hour_or_for_an_unknown_key_but_not_within_a_minute() -> None:
    record = IssuerKeysRecord(keys=KEYS, fetched_at=NOW, tried_at=NOW)
    assert is_fetch_due(IssuerKeysRecord(), "rsa", NOW)
    assert not is_fetch_due(record, "new", NOW + 59)
    assert is_fetch_due(record, "new", NOW + 60)
    assert not is_fetch_due(record, "rsa", NOW + 3599)
    assert is_fetch_due(record, "rsa", NOW + 3600)
    assert is_fetch_due(record, "new", NOW - 5)  # the clock was set back


def test_an_issuer_is_a_plain_https_address() -> None:
    assert check_issuer(" https://gitlab.example/ ") == "https://gitlab.example"
    for url in (
        "http://gitlab.example",
        "https://",
        "https://a@b",
        "https://a?b",
        "https://a:x",
        "gitlab.example",
        "https://a b",
    ):
        with pytest.raises(InvalidError):
            check_issuer(url)


def test_keys_come_from_the_issuers_own_server() -> None:
    assert has_same_origin("https://gitlab.example/oauth/keys", "https://gitlab.example:443/sub")
    for url in (
        "http://gitlab.example/",
        "https://other.example/",
        "https://gitlab.example:8443/",
        "https://a@gitlab.example/",
        "https://[",
    ):
        assert not has_same_origin(url, "https://gitlab.example")


def test_key_and_issuer_are_read_before_the_signature_is_checked() -> None:
    assert read_id_token(token()) == ("rsa", GITHUB.issuer)


def test_a_rule_with_a_workflow_accepts_only_jobs_of_that_file() -> None:
    rules = [msgspec.structs.replace(GITHUB, workflow="deploy.yml")]
    own = "Acme/shop/.github/workflows/deploy.yml@refs/heads/main"
    assert check_id_token(token(workflow_ref=own), KEYS, rules, AUDIENCE, "", NOW).rule == rules[0]
    for other in (own.replace("deploy", "lint"), own.replace("deploy.yml", "deploy.yml@x.yml"), None):
        with pytest.raises(UnauthorizedError, match="expects the workflow deploy"):
            check_id_token(token(workflow_ref=other), KEYS, rules, AUDIENCE, "", NOW)


@pytest.mark.parametrize(
    ("rule", "prefix", "event"), [(GITHUB, "refs/heads/", "event_name"), (GITLAB, "", "pipeline_source")]
)
def test_with_previews_a_push_to_another_branch_gets_only_that_preview(rule, prefix, event):
    branch, previews = (
        {"ref": f"{prefix}fix/cart", "ref_protected": "false"},
        msgspec.structs.replace(rule, previews=True),
    )
    jobs = [check_id_token(token(rule, **claims), KEYS, [previews], AUDIENCE, "", NOW) for claims in ({}, branch)]
    assert [job.preview for job in jobs] == ["", "fix/cart"]
    assert "its claim ref" in refusal(token(rule, **branch), rule)
    assert "its claim ref" in refusal(token(rule, ref="refs/tags/v1", ref_type="tag"), previews)
    for name in ("schedule", "pull_request_target", "merge_request_event"):
        assert f"its claim {event}" in refusal(token(rule, **branch, **{event: name}), previews)


def test_the_deletion_of_a_branch_gets_the_previews_only_on_the_branch_of_a_rule_with_previews():
    previews = msgspec.structs.replace(GITHUB, previews=True)
    assert check_id_token(token(event_name="delete"), KEYS, [GITHUB, previews], AUDIENCE, "", NOW).is_clean_up
    assert "its claim event_name" in refusal(token(event_name="delete"), GITHUB)
    assert "its claim event_name" in refusal(token(event_name="delete", ref="refs/heads/other"), previews)
    assert "its claim ref" in refusal(token(event_name="delete", ref="refs/tags/v1"), previews)


def test_a_rule_may_name_further_events_for_its_own_branch() -> None:
    rule = msgspec.structs.replace(GITHUB, events=("workflow_run", "pull_request_target"), previews=True)
    for event in ("workflow_run", "push"):
        assert check_id_token(token(event_name=event), KEYS, (GITHUB, rule), AUDIENCE, "", NOW).repository_id == "42"
    assert "--event issue_comment" in refusal(token(event_name="issue_comment"), rule)
    assert "only these may deploy" in refusal(token(event_name="workflow_run", ref="refs/heads/topic"), rule)
    assert "a pull request may not deploy" in refusal(token(event_name="pull_request_target"), rule)
