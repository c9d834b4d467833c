"""Checks ID tokens (OpenID Connect Core 1.0 §3.1.3.7), and those of CI jobs against the rules of the cluster. Pure.

Anybody with a GitHub account can get a token that GitHub signed for this cluster. So a refusal only repeats what the
token itself says, until the token is from a repository that a rule names.
"""

import re
from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final, NamedTuple
from urllib.parse import urlsplit

import msgspec
from cryptography.hazmat.primitives.asymmetric.ec import SECP256R1, EllipticCurvePublicKey
from cryptography.hazmat.primitives.asymmetric.rsa import RSAPublicKey

from zlayer.errors import InvalidError, UnauthorizedError
from zlayer.model.security.access import CiProvider, IssuerKey, IssuerKeysRecord, TrustRecord
from zlayer.security.access.tokens_core import MAX_TOKEN_CHARS, signatures

KEYS_LIFE_S = 3600.0  # how long an issuer's keys are used before they are fetched again
FETCH_PAUSE_S = 60.0  # shortest time between two fetches
MAX_KEYS = 64
MAX_PERSON_TOKEN_CHARS = 64 << 10  # such a token may list hundreds of groups

_ALGORITHMS = ("RS256", "ES256")
_MIN_RSA_BITS = 2048  # RFC 7518 §3.3
_CLOCK_SKEW_S = 60.0
_MAX_SHOWN_CHARS = 100
_EVENT = re.compile(r"[a-z_]{1,64}")
_RULES = "on a server: zlayer access trust ls"


class _Provider(NamedTuple):
    """The claims of one provider's tokens."""

    issuer: str  # of the public service
    repository: str  # claim with the repository's path
    repository_id: str  # claim with its number, which no other repository gets
    trigger: str  # claim with the event that started the job
    pull_requests: Collection[str]  # events whose jobs run code that nobody has accepted yet
    # Events that need write access to the repository. Others, such as `issue_comment` and `workflow_run`, have the ref
    # of the default branch although anyone can cause them.
    trusted_events: Sequence[str]
    preview_events: Sequence[str]  # those of them that may deploy a preview


# docs.github.com/en/actions/reference/security/oidc, docs.gitlab.com/ci/secrets/id_token_authentication
PROVIDERS: Final[Mapping[CiProvider, _Provider]] = {
    "github": _Provider(
        "https://token.actions.githubusercontent.com",
        "repository",
        "repository_id",
        "event_name",
        ("pull_request", "pull_request_target"),
        ("push", "workflow_dispatch", "schedule", "repository_dispatch"),
        ("push", "workflow_dispatch"),
    ),
    "gitlab": _Provider(
        "https://gitlab.com",
        "project_path",
        "project_id",
        "pipeline_source",
        ("merge_request_event", "external_pull_request_event"),
        ("push", "web", "schedule", "api", "trigger", "pipeline", "parent_pipeline"),
        ("push", "web"),
    ),
}


class IdToken(NamedTuple):
    """What selects the key and the rules for a token. Its signature was not checked."""

    key_id: str
    issuer: str


class TrustedJob(NamedTuple):
    """A CI job that may log in."""

    rule: TrustRecord
    repository_id: str
    preview: str = ""  # its branch, if it may only deploy the preview of that
    is_clean_up: bool = False  # the deletion of a branch started it: it may change the previews, and nothing else


def read_id_token(token: str, max_chars: int = MAX_TOKEN_CHARS) -> IdToken:
    """Return key ID and issuer of a token without checking it. Raises UnauthorizedError."""
    from jwt.exceptions import PyJWTError  # PyJWT is imported at the first token, to save memory

    if len(token) > max_chars:
        raise _refused(f"it has more than {max_chars} characters")
    try:
        unverified = signatures(*_ALGORITHMS).decode_complete(token, options={"verify_signature": False})
    except PyJWTError as exc:
        raise _refused("it is not a complete JWT") from exc
    claims = _decode_claims(unverified["payload"])
    return IdToken(_text(unverified["header"], "kid"), _text(claims, "iss"))


def check_id_token(
    token: str, keys: Sequence[IssuerKey], rules: Sequence[TrustRecord], audience: str, deployment: str, now: float
) -> TrustedJob:
    """Return the rule that lets the token's job log in. Raises UnauthorizedError with the claim that does not match.

    `keys` and `rules`: those of the token's issuer. `deployment`: the one to log in for; empty: the only one.
    """
    claims = verify_signature(token, keys)
    if not any(rule.issuer == _text(claims, "iss") for rule in rules):
        raise _mismatch(claims, "iss", "no rule names this issuer", _RULES)
    check_audience_and_times(claims, audience, now)
    matching: list[TrustedJob] = []
    mismatches: list[UnauthorizedError] = []
    for rule in rules:
        try:
            matching.append(
                TrustedJob(rule, _check_rule(claims, rule), _previewed_branch(claims, rule), _is_clean_up(claims, rule))
            )
        except UnauthorizedError as exc:
            mismatches.append(exc)
    if not matching:
        # a rule for the token's own repository explains more than one for another repository
        raise next((exc for exc in mismatches if exc.fix != _RULES), mismatches[0])
    chosen = [job for job in matching if not deployment or job.rule.deployment == deployment.lower()]
    names = ", ".join(sorted({job.rule.deployment for job in matching}))
    if not chosen:
        raise _refused(f"the job may deploy {names}, not {_shown(deployment)}", _RULES)
    if len({job.rule.deployment for job in chosen}) > 1:
        raise _refused(f"the job may deploy {names}", "set ZLAYER_DEPLOYMENT to one of them")
    return min(chosen, key=lambda job: job.preview)  # a rule for the branch itself comes first


def check_person_token(
    token: str, keys: Sequence[IssuerKey], issuer: str, client_id: str, nonce: str, now: float
) -> Mapping[str, Any]:
    """Return the claims of a person's ID token, which was requested with `nonce`; empty: it renews a session.

    Raises UnauthorizedError with the claim that does not match.
    """
    if not read_id_token(token, MAX_PERSON_TOKEN_CHARS).key_id and len(keys) == 1:  # the ID may be missing (§10.1)
        keys = [msgspec.structs.replace(keys[0], kid="")]
    claims = verify_signature(token, keys, MAX_PERSON_TOKEN_CHARS)
    if _text(claims, "iss") != issuer:
        raise _mismatch(claims, "iss", f"{issuer} is expected", "")
    check_audience_and_times(claims, client_id, now)
    if claims.get("azp", client_id) != client_id:
        raise _mismatch(claims, "azp", f"{client_id} is expected", "")
    if nonce and _text(claims, "nonce") != nonce:
        raise _refused("its claim nonce belongs to another sign-in", "")
    return claims


def is_fetch_due(record: IssuerKeysRecord, key_id: str, now: float) -> bool:
    """Return whether an issuer's keys must be fetched to find the key with this ID."""
    is_known = any(key.kid == key_id for key in record.keys)
    return may_fetch(record, now) and not (is_known and has_fresh_keys(record, now))


def may_fetch(record: IssuerKeysRecord, now: float) -> bool:
    """Return whether the last fetch was long enough ago. A time in the future comes from a wrong clock."""
    return not 0 <= now - record.tried_at < FETCH_PAUSE_S


def has_fresh_keys(record: IssuerKeysRecord, now: float) -> bool:
    """Return whether the issuer's keys may still be used."""
    return 0 <= now - record.fetched_at < KEYS_LIFE_S


def check_issuer(url: str) -> str:
    """Return an issuer's URL without a slash at its end. Raises InvalidError unless it is a plain HTTPS URL."""
    text = url.strip().rstrip("/")
    try:
        parts = urlsplit(text)
        is_valid = parts.scheme == "https" and bool(parts.hostname) and parts.port != 0 and text.isascii()
    except ValueError:
        is_valid = False
    if not is_valid or "@" in parts.netloc or parts.query or parts.fragment or not text.isprintable() or " " in text:
        raise InvalidError(f"{_shown(url)} is not the address of an issuer", fix="use https://HOST, as in its tokens")
    return text


def check_events(provider: CiProvider, events: Collection[str]) -> tuple[str, ...]:
    """Return those of a new rule's events that are not trusted anyway, sorted. Raises InvalidError."""
    for event in events:
        if not _EVENT.fullmatch(event):
            raise InvalidError(f"{_shown(event)} is not the name of an event", fix="--event workflow_run")
        if event in PROVIDERS[provider].pull_requests:
            raise InvalidError(f"{event} is refused", why="a pull request may not deploy", fix="deploy after the merge")
    return tuple(sorted(set(events).difference(PROVIDERS[provider].trusted_events)))


def has_same_origin(url: str, issuer: str) -> bool:
    """Return whether a URL leads to the issuer's own server, by HTTPS."""
    try:
        one, other = urlsplit(url), urlsplit(issuer)
        return (one.scheme, one.hostname, one.port or 443) == ("https", other.hostname, other.port or 443) and (
            "@" not in one.netloc
        )
    except ValueError:
        return False


def verify_signature(token: str, keys: Sequence[IssuerKey], max_chars: int = MAX_TOKEN_CHARS) -> Mapping[str, Any]:
    """Return the claims of a token that one of the issuer's keys signed. Raises UnauthorizedError."""
    from jwt import Key, PyJWTError

    key_id = read_id_token(token, max_chars).key_id
    key = next((key for key in keys if key.kid == key_id), None)
    if key is None:
        raise _refused("its issuer does not have the key that signed it")
    public_key, algorithm = _public_key(key)
    try:
        verified = signatures(*_ALGORITHMS).decode_complete(token, Key.load(public_key, algorithm), [algorithm])
        return _decode_claims(verified["payload"])
    except PyJWTError as exc:
        raise _refused(f"its signature is not valid: {algorithm} is expected") from exc


def _public_key(key: IssuerKey) -> tuple[Any, str]:
    """Return a key with its algorithm. The key determines it, never the token."""
    from jwt.algorithms import ECAlgorithm, RSAAlgorithm
    from jwt.exceptions import PyJWTError

    fields = {name: value for name, value in msgspec.to_builtins(key).items() if value}
    try:
        if key.kty == "RSA":
            rsa_key = RSAAlgorithm.from_jwk(fields)
            if isinstance(rsa_key, RSAPublicKey) and rsa_key.key_size >= _MIN_RSA_BITS:
                return rsa_key, "RS256"
        elif key.kty == "EC":
            ec_key = ECAlgorithm.from_jwk(fields)
            if isinstance(ec_key, EllipticCurvePublicKey) and isinstance(ec_key.curve, SECP256R1):
                return ec_key, "ES256"
    except (PyJWTError, ValueError) as exc:
        raise _refused("its issuer's key cannot be read") from exc
    raise _refused("its issuer's key fits neither RS256 nor ES256")


def check_audience_and_times(claims: Mapping[str, Any], audience: str, now: float) -> None:
    """Check audience, subject and times (RFC 7519 §4.1). Raises UnauthorizedError."""
    listed = claims.get("aud")
    if audience not in (listed if isinstance(listed, list) else [listed]):
        raise _mismatch(claims, "aud", f"this cluster expects {audience}", "request the token for this audience")
    if not _text(claims, "sub"):
        raise _refused("its claim sub is missing")
    expires_at, issued_at = _time(claims, "exp"), _time(claims, "iat")
    if not expires_at > now - _CLOCK_SKEW_S:
        raise _refused(f"its claim exp says that it expired {now - expires_at:.0f} s ago", "start the job again")
    for name, at in (("iat", issued_at), ("nbf", _time(claims, "nbf") if "nbf" in claims else issued_at)):
        if not at <= now + _CLOCK_SKEW_S:
            raise _refused(f"its claim {name} is in the future", "compare the clocks of the server and the CI")


def _check_rule(claims: Mapping[str, Any], rule: TrustRecord) -> str:
    """Return the repository's number if the job's claims are those of the rule. Raises UnauthorizedError."""
    provider = PROVIDERS[rule.provider]
    if rule.issuer != _text(claims, "iss") or _text(claims, provider.repository).lower() != rule.repository.lower():
        raise _mismatch(claims, provider.repository, "no rule names this repository", _RULES)
    repository_id = _text(claims, provider.repository_id)
    if not repository_id:
        raise _refused(f"its claim {provider.repository_id} is missing")
    if rule.repository_id not in ("", repository_id):
        raise _mismatch(
            claims,
            provider.repository_id,
            "another repository had this name when it logged in first",
            f"if that is right, on a server: zlayer access trust rm {rule.id}, and add it again",
        )
    preview = _previewed_branch(claims, rule)
    for name, expected in () if preview else _expected_claims(rule).items():
        if _text(claims, name) != expected:
            raise _mismatch(claims, name, f"the rule expects {expected}", "deploy from there, or add another rule")
    if not _text(claims, provider.trigger):
        raise _refused(f"its claim {provider.trigger} is missing")
    if _text(claims, provider.trigger) in provider.pull_requests:
        raise _mismatch(claims, provider.trigger, "a pull request may not deploy", "deploy after the merge")
    trusted = provider.preview_events if preview else (*provider.trusted_events, *rule.events)
    if (event := _text(claims, provider.trigger)) not in trusted and not _is_clean_up(claims, rule):
        fix = "start the job by one of them"
        if not preview and _EVENT.fullmatch(event):
            fix += f", or add a rule that accepts the risk: zlayer access trust add … --event {event}"
        raise _mismatch(claims, provider.trigger, f"only these may deploy: {', '.join(trusted)}", fix)
    ref = f"refs/heads/{preview or rule.branch}"
    workflow = f"{_text(claims, provider.repository)}/.github/workflows/{rule.workflow}@{ref}"
    if rule.workflow and _text(claims, "workflow_ref") != workflow:
        why = f"the rule expects the workflow {rule.workflow}"
        raise _mismatch(claims, "workflow_ref", why, "deploy from there, or add another rule")
    return repository_id


def _previewed_branch(claims: Mapping[str, Any], rule: TrustRecord) -> str:
    """Return the job's branch if the rule has previews, and is for another branch; else nothing."""
    ref = _text(claims, "ref")
    if rule.provider == "github":
        branch = ref.removeprefix("refs/heads/") if ref.startswith("refs/heads/") else ""
    else:
        branch = ref if _text(claims, "ref_type") == "branch" else ""
    return branch if rule.previews and branch != rule.branch else ""


def _is_clean_up(claims: Mapping[str, Any], rule: TrustRecord) -> bool:
    """Return whether GitHub runs the rule's branch because another was deleted. No claim names the deleted one."""
    is_deletion = rule.provider == "github" and _text(claims, "event_name") == "delete"
    return rule.previews and is_deletion and not _previewed_branch(claims, rule)


def _expected_claims(rule: TrustRecord) -> Mapping[str, str]:
    if rule.provider == "github":
        return {"ref": f"refs/heads/{rule.branch}"}
    return {"ref_type": "branch", "ref": rule.branch, "ref_protected": "true"}


def _decode_claims(payload: bytes) -> Mapping[str, Any]:
    try:
        return msgspec.json.decode(payload, type=dict[str, Any])
    except (msgspec.MsgspecError, ValueError, RecursionError) as exc:
        raise _refused("its claims cannot be read") from exc


def _text(claims: Mapping[str, Any], name: str) -> str:
    """Return a claim that is a text; empty: it is missing or something else."""
    value = claims.get(name)
    return value if isinstance(value, str) else ""


def _time(claims: Mapping[str, Any], name: str) -> float:
    value = claims.get(name)
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise _refused(f"its claim {name} is missing or not a time")
    return float(value)


def _mismatch(claims: Mapping[str, Any], name: str, why: str, fix: str) -> UnauthorizedError:
    value = claims.get(name)
    found = f"is {_shown(value)}" if value not in (None, "") else "is missing"
    return _refused(f"its claim {name} {found}; {why}", fix)


def _shown(value: object) -> str:
    """Return a value of a token, cut and without control characters."""
    return repr(value)[:_MAX_SHOWN_CHARS]


def _refused(why: str, fix: str = "compare the job with docs/ci.md") -> UnauthorizedError:
    return UnauthorizedError("the CI's ID token is refused", why=why, fix=fix)
