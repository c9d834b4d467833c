"""One row for each kind of problem: when it is worth a notification, and how `status` and `why` show it. Pure.

A test fails for a kind without a row, or without its line in docs/limits.md.
"""

from collections.abc import Mapping

import msgspec

FAILING_PATH = "failing-path"
HUNG_REPLICA = "hung-replica"
SLOW_PATH = "slow-path"
RATE_LIMIT = "rate-limit"
REMOVED_HOST = "removed-host"
METADATA = "metadata"
BROKEN = "failed"  # the occurrence of a disk that does not work


class ProblemRow(msgspec.Struct, frozen=True):
    """How zlayer treats one kind of problem."""

    # Notifications. Times are names of fields of `NoticeLimits`; empty: none
    solved: str = "the problem with {} is solved"  # gets the subject; empty: the end is no message
    delay: str = ""  # how long a problem lasts before a message
    absent: str = ""  # how long it is absent before it counts as solved
    has_good: bool = False  # its finder yields `Good` for each subject, so any other subject was removed or stopped
    is_repeated: bool = True  # a message reminds of it every day
    is_immediate: bool = False  # each one is sent at once, even beyond the limit: the next one would replace it
    outage: str = ""  # what was the matter, before "from … to …" in the message of its end; gets the subject
    solved_by_occurrence: Mapping[str, str] = {}  # in place of `solved`

    # Causes and effects
    may_be_effect: bool = False  # the outage of a needed service or of a disk can cause the problem
    storage_rank: int = 0  # above 0: it keeps a running service from storing its data. The widest one has 1

    # `zlayer status` and `zlayer why`
    is_advice: bool = False  # nothing is broken now
    fact: str = ""  # the name of its fact in `why`; empty: that of the kind
    is_about_deployment: bool = False  # `why DEPLOYMENT` lists it beside the services
    is_seen_by_visitors: bool = False  # `why` shows it before other notes

    # The outages of `zlayer why --since`
    is_interruption: bool = False  # it counts as an outage also when it is only a warning
    is_moment: bool = False  # it stays listed for a while after it has happened
    is_down: bool = False  # its subject did not run meanwhile
    explains_others: bool = False  # it is often the cause of other outages


PROBLEM_ROWS: Mapping[str, ProblemRow] = {
    "deploy": ProblemRow("a later deploy of {} works", has_good=True),
    "rollout": ProblemRow("the rollout of {} no longer waits", "degraded_after_s"),
    "service": ProblemRow(
        "{} is ready again",
        "service_after_s",
        "service_absent_s",
        has_good=True,
        outage="{} was down",
        may_be_effect=True,
        is_down=True,
        explains_others=True,
    ),
    "replicas": ProblemRow(
        "{} has all its replicas again",
        "degraded_after_s",
        "service_absent_s",
        has_good=True,
        outage="{} lacked replicas",
        may_be_effect=True,
    ),
    "requests": ProblemRow(
        "{} answers again",
        "requests_after_s",
        "service_absent_s",
        has_good=True,
        outage="{} was down for most requests",
        may_be_effect=True,
    ),
    HUNG_REPLICA: ProblemRow(
        "{} no longer hangs",
        absent="service_absent_s",
        outage="{} did not answer",
        fact="answers",
        is_interruption=True,
        is_seen_by_visitors=True,
    ),
    # The delay outlasts the seconds in which a lost database still counts as ready
    "path": ProblemRow(
        "{} no longer runs",
        "requests_after_s",
        "service_absent_s",
        is_repeated=False,
        may_be_effect=True,
        is_seen_by_visitors=True,
    ),
    # Their end is no message: it may only mean that the visitors stay away
    RATE_LIMIT: ProblemRow(
        "", "requests_after_s", "degraded_after_s", is_repeated=False, is_interruption=True, is_seen_by_visitors=True
    ),
    REMOVED_HOST: ProblemRow(
        "", "requests_after_s", "degraded_after_s", is_repeated=False, is_interruption=True, is_seen_by_visitors=True
    ),
    FAILING_PATH: ProblemRow(may_be_effect=True, is_interruption=True, fact="path", is_seen_by_visitors=True),
    SLOW_PATH: ProblemRow(may_be_effect=True, is_interruption=True, fact="path", is_seen_by_visitors=True),
    METADATA: ProblemRow("", is_repeated=False),  # its end may only mean that the app has given up
    "restarts": ProblemRow("{} is no longer restarted", has_good=True, may_be_effect=True, is_interruption=True),
    "volume": ProblemRow(
        "the volumes of {} have space again", absent="service_absent_s", storage_rank=2, explains_others=True
    ),
    "dns": ProblemRow("the DNS records of {} are written again", "degraded_after_s"),
    "job": ProblemRow("the job {} succeeded", has_good=True, may_be_effect=True),
    "missed-run": ProblemRow("", "service_after_s", is_repeated=False),
    "skipped-runs": ProblemRow("", is_repeated=False),
    "certificate": ProblemRow("the certificate {} was renewed", "service_after_s", has_good=True),
    "self-signed": ProblemRow("", is_repeated=False, is_advice=True),
    "node": ProblemRow(
        "node {} reports again",
        "node_after_s",
        "node_absent_s",
        has_good=True,
        outage="{} was down or cut off",
        is_interruption=True,
        is_down=True,
        explains_others=True,
    ),
    "check": ProblemRow("the check {} passes again", "node_after_s", "node_absent_s", fact="machine"),
    "disk": ProblemRow(
        "the disk of {} has enough space again",
        has_good=True,
        solved_by_occurrence={BROKEN: "the disk of {} works again"},
        storage_rank=1,
        explains_others=True,
    ),
    "connections": ProblemRow("{} has free connections again", "service_after_s", "service_absent_s"),
    "backup": ProblemRow("backups of {} are good again", "backup_after_s", has_good=True),
    "continuous": ProblemRow("the changes of {} are uploaded again", has_good=True),
    "gap": ProblemRow("", is_repeated=False),
    "target": ProblemRow("the backup target {} can be read again", "degraded_after_s", has_good=True),
    "no-target": ProblemRow("there is a backup target now", "backup_after_s"),
    "recovery-key": ProblemRow("the recovery key was fetched", "backup_after_s"),
    "fork": ProblemRow("the fork of the {} is settled"),
    "record": ProblemRow("the records of the {} can be read again"),
    "failover": ProblemRow(
        "",
        is_repeated=False,
        is_immediate=True,
        is_interruption=True,
        is_moment=True,
        is_advice=True,
        explains_others=True,
    ),
    "stray-data": ProblemRow(""),
    "missing-data": ProblemRow("", "backup_after_s", is_repeated=False),
    "messages": ProblemRow("messages can be sent again"),
    "no-volume": ProblemRow(
        "{} has no data outside its volumes any more",
        "backup_after_s",
        "backup_after_s",
        is_repeated=False,
        is_advice=True,
    ),
    "no-backup": ProblemRow(
        "{} is no longer without a backup", "backup_after_s", is_repeated=False, fact="backup", is_advice=True
    ),
    "images": ProblemRow("{} has all uploaded images"),
    "lost-image": ProblemRow("{} no longer lacks its image"),
    "target-images": ProblemRow(
        "the backup target {} needs no attention any more", "backup_after_s", is_repeated=False, is_advice=True
    ),
    "downtime": ProblemRow("", is_repeated=False, is_moment=True, is_advice=True),
    "run": ProblemRow("the run {} has ended"),
    "push": ProblemRow("pushes to {} are deployed again", "service_after_s", has_good=True, is_about_deployment=True),
    "push-warning": ProblemRow("", is_repeated=False),
    "update": ProblemRow(),
    "reboot": ProblemRow(),
    "key": ProblemRow("the key {} needs no attention any more", is_repeated=False),
}


def row_of(kind: str) -> ProblemRow:
    """Return the row of a kind. That of a later release has the defaults."""
    return PROBLEM_ROWS.get(kind, ProblemRow())
