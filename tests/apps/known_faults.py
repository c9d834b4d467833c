"""The steps that fail because of known faults of zlayer. Remove a row together with its fault.

Such a step must fail, and its error must match the row's pattern; anything else fails the run.
"""

from collections.abc import Callable
from typing import NamedTuple

from apps.app import App
from apps.server import ADDRESS


class Fault(NamedTuple):
    """Why a step fails."""

    reason: str
    pattern: str  # a regular expression, searched in the error's class and text
    way_around: Callable[[App], None] | None = None  # what an operator does next, so that the later steps can run
    is_slow: bool = False  # zlayer waits for minutes: a deploy is given up early, and other apps work meanwhile


def free_port_22(app: App) -> None:
    """Let the machine's sshd listen on the machine's own address only."""
    app.server.start_sshd(ADDRESS)
    app.server.wait(lambda: app.server.inside("ss", "-Hltn", f"sport 22 and not src {ADDRESS}"), "the proxy", 20)
    app.deploy_file()


IDLE_LIMIT = "the proxy closes a connection that has been quiet for 75 s"
OWN_NAME = "in a container, its own service's name leads to the proxy, so the server does not recognize itself"
NO_WAITING = Fault(
    "the proxy answers 503 while a service with a volume is recreated, instead of holding the requests",
    r"these failed: \{[^,]*503[^,]*\}",
)

KNOWN_FAULTS: dict[tuple[str, str], Fault] = {
    # Connections
    ("postgres16", "quiet"): Fault(IDLE_LIMIT, "pg_sleep.*server closed the connection unexpectedly"),
    ("postgres17", "quiet"): Fault(IDLE_LIMIT, "pg_sleep.*server closed the connection unexpectedly"),
    ("postgres18", "quiet"): Fault(IDLE_LIMIT, "pg_sleep.*server closed the connection unexpectedly"),
    ("mysql", "quiet"): Fault(IDLE_LIMIT, "sleep.*Lost connection to MySQL server during query"),
    ("mongodb", "quiet"): Fault(IDLE_LIMIT, "sleep.*MongoNetworkError"),
    ("redis", "quiet"): Fault(IDLE_LIMIT, "blpop.*(Connection reset by peer|Server closed the connection)"),
    ("mosquitto", "quiet"): Fault(IDLE_LIMIT, "the subscriber lost its connection"),
    ("postfix", "quiet"): Fault(IDLE_LIMIT, "SMTPServerDisconnected"),
    ("nextjs", "quiet"): Fault(IDLE_LIMIT, "incomplete chunked read"),
    ("gitea", "deploy"): Fault(
        "the proxy binds a container's port on the machine, where sshd has port 22",
        "port 22: Address already in use",
        free_port_22,
        is_slow=True,
    ),
    ("gitea", "slow_push"): Fault("the proxy answers 504 if a response has not begun after 60 s", "HTTP 504"),
    ("minio-cluster", "deploy"): Fault(OWN_NAME, r"local host \(\) not found in cluster setup", is_slow=True),
    ("minio-cluster", "use"): Fault(OWN_NAME, r"\(503\) when calling the CreateBucket"),
    ("mongodb-replica-set", "restart"): Fault(OWN_NAME, "config is invalid or we are not a member of it"),
    ("postfix", "no_relay"): Fault(
        "a tcp endpoint hides the client's address behind a private one, which Postfix trusts",
        "relays for an outside client: 250",
    ),
    # Updates
    ("wordpress", "update"): NO_WAITING,
    ("django", "update"): NO_WAITING,
    ("gitea", "update"): NO_WAITING,
    ("minio", "update"): NO_WAITING,
    ("node-red", "update"): NO_WAITING,
}
