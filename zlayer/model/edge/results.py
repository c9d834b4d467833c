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
