"""Turns every error into problem+json (RFC 9457) with some fields of our own.

Only this module knows the HTTP status of an error class.
"""

import functools
import http
import logging
from math import ceil
from typing import Any

import msgspec
from litestar import Request, Response
from litestar.exceptions import HTTPException, SerializationException
from litestar.openapi.datastructures import ResponseSpec

from zlayer import errors
from zlayer.model.api import Problem
from zlayer.spec import SpecInvalidError, SpecNotServedError

log = logging.getLogger(__name__)

STATUS_OF: tuple[tuple[type[errors.ZlayerError], int], ...] = (  # the first matching class decides
    (errors.TooLargeError, 413),
    (errors.SpecError, 422),
    (errors.NotServedError, 422),
    (errors.ReferenceInvalidError, 422),
    (errors.CertificateRefusedError, 422),
    (errors.SecretRefusedError, 422),
    (errors.InvalidError, 400),
    (errors.NotFoundError, 404),
    (errors.ImageNotFoundError, 404),
    (errors.ImageNotStoredError, 404),
    (errors.PullDeniedError, 403),
    (errors.SignatureMissingError, 403),
    (errors.DigestMismatchError, 422),
    (errors.ManifestInvalidError, 422),
    (errors.LayerRefusedError, 422),
    (errors.RegistryUnavailableError, 503),
    (errors.PreconditionFailedError, 412),
    (errors.ConflictError, 409),
    (errors.AddressesExhaustedError, 409),
    (errors.ForbiddenError, 403),
    (errors.UnauthorizedError, 401),
    (errors.RateLimitedError, 429),
    (errors.AcmeOffError, 409),
    (errors.AcmeRefusedError, 422),
    (errors.AcmeError, 503),
    (errors.DataPlaneError, 503),
    (errors.DataBackupError, 503),
    (errors.SealError, 503),
    (errors.StoreUnavailableError, 503),
    (errors.RuntimeUnavailableError, 503),
    (errors.NoServerError, 503),
    (errors.UnreachableError, 503),
    (errors.TimedOutError, 504),
)
ERROR_OF = {  # `error` in the response
    400: "bad_request",
    401: "unauthorized",
    403: "forbidden",
    404: "not_found",
    405: "method_not_allowed",
    409: "conflict",
    412: "precondition_failed",
    413: "too_large",
    415: "unsupported_media_type",
    422: "validation_error",
    429: "rate_limited",
    500: "internal_error",
    503: "service_unavailable",
    504: "timeout",
}
JSON = "application/problem+json"
REQUEST_ID = "zlayer.request_id"  # key in the ASGI scope, set by the middleware
_ANY_ROUTE = (401, 403, 429, 500, 503)
RETRY_AFTER = {429: "1", 503: "1"}  # Retry-After in seconds, for errors without their own value


def problems(*statuses: int) -> dict[int, ResponseSpec]:
    """Return the errors of a route for the OpenAPI document, including those that any route may return."""
    return {status: _response_spec(status) for status in sorted({*statuses, *_ANY_ROUTE})}


@functools.cache
def _response_spec(status: int) -> ResponseSpec:
    return ResponseSpec(Problem, generate_examples=False, description=http.HTTPStatus(status).phrase, media_type=JSON)


def problem_response(request: Request[Any, Any, Any], exc: Exception) -> Response[Problem]:
    """Handle exceptions of all routes."""
    if isinstance(exc, HTTPException) and exc.detail == "client disconnected prematurely":  # Litestar's status is 500
        exc = errors.InvalidError("the client disconnected before the end of its request")
    problem = to_problem(exc, request_id_of(request))
    if problem.status >= 500 and problem.status != 503:
        log.error(
            "request failed",
            exc_info=exc,
            extra={"method": request.method, "path": request.url.path, "request_id": problem.request_id},
        )
    return Response(problem, status_code=problem.status, media_type=JSON, headers=error_headers(exc, problem.status))


def error_headers(exc: Exception, status: int) -> dict[str, str]:
    """Return the headers of an error response."""
    headers = {"Cache-Control": "no-store"}
    if isinstance(exc, HTTPException):
        headers |= exc.headers or {}  # headers that the error requires, such as Allow for 405
    if isinstance(exc, errors.RateLimitedError):
        headers["Retry-After"] = str(ceil(exc.retry_after_s))
    elif status in RETRY_AFTER:
        headers["Retry-After"] = RETRY_AFTER[status]
    if status == http.HTTPStatus.UNAUTHORIZED:
        is_refused = isinstance(exc, errors.UnauthorizedError) and exc.has_refused_token
        headers["WWW-Authenticate"] = 'Bearer realm="zlayer"' + ', error="invalid_token"' * is_refused  # RFC 6750 §3
    return headers


def to_problem(exc: Exception, request_id: str) -> Problem:
    """Convert an error. Unexpected errors show no details to the caller: the log has them under `request_id`."""
    if isinstance(exc, errors.ZlayerError):
        status = next((code for class_, code in STATUS_OF if isinstance(exc, class_)), 500)
        mistakes = exc.mistakes if isinstance(exc, SpecInvalidError | SpecNotServedError) else ()
        details = [str(mistake) for mistake in mistakes] or None
        message = exc.what + (f": {exc.why}" if exc.why and not details else "")
        problem = _create_problem(exc.code, status, message, request_id, where=exc.where, fix=exc.fix, details=details)
        if isinstance(exc, errors.LossNotConfirmedError | errors.UpgradeNotConfirmedError):
            return msgspec.structs.replace(problem, alternatives=exc.alternatives)
        if isinstance(exc, errors.FilesNotKeptError):
            return msgspec.structs.replace(problem, alternatives=exc.alternatives, files=exc.files)
        if isinstance(exc, errors.DataBackupError) and exc.outcome:
            return msgspec.structs.replace(problem, outcome=exc.outcome)
        return problem
    if isinstance(exc, HTTPException) and exc.status_code < 500:
        return _framework_problem(exc, request_id)
    return _create_problem(
        "internal", 500, "internal error", request_id, fix=f"look for {request_id} in the server's log"
    )


def _framework_problem(exc: HTTPException, request_id: str) -> Problem:
    """Convert an error of Litestar: unknown route, wrong method, invalid body or parameter."""
    details = [_detail_text(entry) for entry in exc.extra] if isinstance(exc.extra, list) else None
    message = _MESSAGES.get(exc.status_code) or exc.detail
    if isinstance(exc.__cause__, SerializationException):
        message = f"the body is not JSON: {exc.detail}"
    return _create_problem(f"http-{exc.status_code}", exc.status_code, message, request_id, details=details)


_MESSAGES = {
    404: "there is no such route; /api-docs/openapi.json lists them",
    405: "this route does not take this method; see the Allow header",
    413: "the body is larger than the API takes",
}


def _create_problem(
    code: str,
    status: int,
    message: str,
    request_id: str,
    *,
    where: str = "",
    fix: str = "",
    details: list[str] | None = None,
) -> Problem:
    return Problem(
        type=f"urn:zlayer:problem:{code}",
        title=ERROR_OF.get(status, http.HTTPStatus(status).phrase).replace("_", " "),
        status=status,
        detail=message,
        error=ERROR_OF.get(status, "bad_request" if status < 500 else "internal_error"),
        message=message,
        where=where,
        fix=fix,
        details=details,
        request_id=request_id,
    )


def request_id_of(request: Request[Any, Any, Any]) -> str:
    """Return the id that the middleware gave to the request."""
    return str(request.scope.get(REQUEST_ID, ""))


def _detail_text(entry: object) -> str:
    if isinstance(entry, dict):
        return f"{entry.get('key', '')}: {entry.get('message', '')}".strip(": ")
    return str(entry)
