"""What a node reports about endpoints whose requests fail."""

import msgspec


class FailingEndpoint(msgspec.Struct, frozen=True, kw_only=True):
    """An HTTP endpoint at which most requests have failed for a minute. The counts are of all requests since then."""

    deployment: str
    service: str
    endpoint: str
    since: float  # Unix seconds
    answered: int = 0  # with a status below 500
    errors: int = 0  # with a status 5xx
    unanswered: int = 0  # the visitor gave up or still waits, or the proxy's timeout ended the request


class FailingPath(msgspec.Struct, frozen=True):
    """A path that has errors with a revision, and has not yet worked reliably with it."""

    service: str  # DEPLOYMENT/SERVICE, the deployment in lower case
    path: str  # such as `POST /orders/*`
    revision: int  # of the replicas
    worked_in: int  # the last revision with which the path worked at this node; 0: none
    requests: int
    errors: int  # with a status 5xx
    failed_at: float = 0.0  # Unix seconds of the last error
    failed_before: int = 0  # errors with the revisions before, if the path has not worked with those either
    # Errors since the last good answer. Such a report has no other counts, and also concerns a proven revision
    failed_in_row: int = 0
