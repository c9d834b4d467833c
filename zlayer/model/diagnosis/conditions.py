"""What is notable about a service, as values. `advice_core.py` has the table of the kinds.

Stored and sent kinds are plain strings, so that this release can read those of later ones.
"""

from typing import Literal, TypeAlias

import msgspec

ConditionSeverity: TypeAlias = Literal["wrong", "off", "waits", "note"]
"""The worst first. wrong: a problem that does not resolve itself. off: disabled by a user. waits: in progress. note:
worth knowing, but no problem."""


class Condition(msgspec.Struct, frozen=True, kw_only=True):
    """One finding about a service or one of its replicas."""

    kind: str  # such as crashed, out-of-memory, stopped; later releases may add others
    severity: ConditionSeverity
    subject: str  # shop/web, or shop/web/2 for a replica or a run
    summary: str  # one sentence without a full stop, which names the subject
    cause: str = ""  # the finding without its subject
    fix: str = ""  # the advice for the operator, as a command if possible


class Reason(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What a stored message means. It is stored beside that message, so that no decision depends on its words."""

    kind: str = ""  # that of a `Condition`; empty: none in particular
    fix: str = ""  # the advice in the message; empty: the advice of the kind applies
    service: str = ""  # the service that has failed
    replica: int = 0  # its replica
    node: str = ""  # the name of the node that keeps the replica from starting
    volume: str = ""  # the volume for which the replica waits, without its deployment
    other_volume: str = ""  # another volume of the replica, which is on `node`
    kept: dict[str, str] = {}  # by service: why a roll-back has left it as it is
    # Set if a rollout gets no room by waiting: the services whose new replicas fit once the old ones have stopped, in
    # the order of their start. Empty: such a stop is not enough
    stops: tuple[str, ...] | None = None
