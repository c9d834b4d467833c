"""Decides what it means that a new replica does not listen on the port of its endpoint. Pure."""

from typing import Literal, NamedTuple

from zlayer.model.why import PortSurvey

OWN_LOOPBACK_S = 2.0  # a program may bind its loopback address a moment before the others
OTHER_LOOPBACK_S = 10.0  # a helper process may listen before the server does
OTHER_PORT_S = 30.0
NO_PORT_S = 60.0
LAST_S = 75.0  # from then on, only the node's own deadline applies
_FIRST_RANDOM_PORT = 32768  # the next replica would get another one


class Finding(NamedTuple):
    """`port`: the one on which the replica listens."""

    kind: Literal["loopback", "other-loopback", "other-port", "no-port"]
    port: int = 0


def judge_ports(expected: int, survey: PortSurvey, running_s: float, unchanged_s: float) -> Finding | None:
    """Return the finding; None: wait. `unchanged_s`: for how long the replica has listened on the same ports."""
    if expected in survey.ports:
        return None
    if expected in survey.loopback:
        return Finding("loopback", expected) if unchanged_s >= OWN_LOOPBACK_S else None
    if survey.ports:
        answering = [port for port in survey.http if port < _FIRST_RANDOM_PORT]
        return Finding("other-port", answering[0]) if answering and running_s >= OTHER_PORT_S else None
    if fixed := [port for port in survey.loopback if port < _FIRST_RANDOM_PORT]:
        return Finding("other-loopback", fixed[0]) if unchanged_s >= OTHER_LOOPBACK_S else None
    return Finding("no-port") if running_s >= NO_PORT_S else None
