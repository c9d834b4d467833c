"""The result of `zlayer why`: one cause, and the checks that led to it."""

from typing import Literal

import msgspec

from zlayer.model.decision import Decision
from zlayer.model.storage.updates import WayBack

WhyState = Literal["ok", "note", "waits", "off", "wrong"]
"""Result of one check. ok: as expected. note: worth knowing, but no problem. waits: in progress. off: disabled by a
user. wrong: a problem that does not resolve itself."""


class Listening(msgspec.Struct, frozen=True, kw_only=True):
    """TCP ports on which the processes in a container listen, in ascending order."""

    ports: tuple[int, ...] = ()  # reachable from other machines and containers
    loopback: tuple[int, ...] = ()  # reachable only inside the container


class PortSurvey(Listening, frozen=True, kw_only=True):
    """The TCP ports on which a replica listens, and which of them answer HTTP."""

    http: tuple[int, ...] = ()  # only if requested


class Resolved(msgspec.Struct, frozen=True, kw_only=True):
    """The addresses that a DNS name resolves to, and which of them belong to this machine. None instead of this record:
    the name does not exist."""

    addresses: tuple[str, ...] = ()
    own: tuple[str, ...] = ()


class WhyFact(msgspec.Struct, frozen=True, kw_only=True):
    """One check on the path from the deployment file to the client."""

    name: str  # declared, wanted, node, start, process, health, routing, endpoint …
    state: WhyState
    text: str
    cause: str = ""  # the finding as a complete sentence; empty: the finding is not a cause
    fix: str = ""  # how to fix the problem, as a command if possible


class WhyView(msgspec.Struct, frozen=True, kw_only=True):
    """Why a deployment, service, replica or URL is in its current state. The first check that is not ok is the
    cause."""

    target: str  # such as shop/web/1, or the URL without secret parts
    state: WhyState
    cause: str  # the cause in one sentence
    fix: str = ""
    facts: tuple[WhyFact, ...] = ()  # checks in order of dependence: each one requires those before it
    decisions: tuple[Decision, ...] = ()  # the newest events about the target, oldest first
    log_of: str = ""  # the replica whose output is in `log`
    log_allocation: str = ""  # allocation that wrote the log, if the replica has a newer allocation by now; else empty
    log: tuple[str, ...] = ()  # the last lines of the replica's log
    error_line: str = ""  # the line near the log's end that states an exception or a fatal error, without its time
    allocation: str = ""  # of the replica `log_of`, whose predecessors had the same name
    attempt: int = 0  # the crashed attempt that wrote the log; 0: the newest one
    way_back: WayBack | None = None  # after an update that may have changed the deployment's data
