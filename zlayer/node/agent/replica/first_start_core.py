"""Decides what happens to the files of a database whose first start did not finish. Pure.

The images of databases create users and tables only while their data folder is empty. After a failure halfway, the next
start would skip the rest and serve. So the node watches a start on an empty volume until the database listens.
"""

from typing import Literal

import msgspec

from zlayer.model.exits import ExitRecord

# keep: the files are the database. set aside: the next start gets an empty volume. refuse: an operator decides
Verdict = Literal["keep", "set aside", "refuse"]

# The names of the servers' processes. An entrypoint that has become one of them has finished its work
SERVERS = frozenset({"postgres", "postmaster", "mysqld", "mariadbd", "mongod", "redis-server", "valkey-server"})
WATCH_S = 600.0  # after this time, a container that does not listen may be an app with a private database
UNSEEN_S = 5.0  # a database that was not inspected for longer before its exit may have served clients


class FirstStartFacts(msgspec.Struct, kw_only=True):
    """What one process has observed of a first start that has not listened yet."""

    is_known_image: bool  # a database's image, which has no other program that could write to the data
    runs_server: bool  # the service runs the image's default command, or starts the database server
    is_movable: bool  # the data is in a volume, and not in a host folder
    is_doubted: bool = False  # a client may have reached the server in another way than by its address
    inspected_at: float | None = None  # monotonic seconds; None: never


def is_watch_over(facts: FirstStartFacts, age_s: float) -> bool:
    """Return whether a container that has not listened counts as started all the same."""
    return age_s > WATCH_S and (facts.is_doubted or not (facts.is_known_image and facts.runs_server))


def judge_first_start(facts: FirstStartFacts, end: ExitRecord, now: float) -> Verdict:
    """Return what happens to the files of a container that has exited before it listened. `now`: monotonic."""
    if facts.inspected_at is None:
        return "keep"
    if end.cause == "ended" and end.code == 0:
        return "keep"  # a command that fills the volume has succeeded
    if end.cause in ("stopped", "shut-down") and not facts.runs_server:
        return "keep"  # such a command may wait after its work
    is_certain = not facts.is_doubted and now - facts.inspected_at <= UNSEEN_S
    return "set aside" if is_certain and facts.is_movable else "refuse"
