"""What a node reports about endpoints and replicas whose requests fail."""

import msgspec

from zlayer.model.ids import AllocationId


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


class TurnedAway(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Visitors of a service who get nothing from it, although no request has a status 5xx."""

    kind: str  # rate-limit, removed-host or slow-path; later releases may add others
    service: str  # DEPLOYMENT/SERVICE, the deployment in lower case
    name: str = ""  # the host, or the path as in `FailingPath`
    count: int = 0  # the refused clients; the recent requests for the host; the abandoned requests
    total: int = 0  # all clients; the requests before the host was removed; all recent requests for the path
    wait_s: float = 0.0  # how long the last client waited for the path


class HungReplica(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A replica that has given a node's requests no good answer for a minute, while another replica answers."""

    allocation: AllocationId
    port: int
    since: float  # Unix seconds
    errors: int = 0  # requests since then with a status 5xx
    unanswered: int = 0  # the visitor gave up, or the proxy's timeout ended the request
    failed_path: str = ""  # at which the node's own requests fail too; empty: they do not
