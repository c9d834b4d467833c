"""Derives a `Reason` from a message that has none beside it. Pure.

Nodes and records of releases up to 0.5.0 have only the message, and so do events and the checks of nodes. No other
module reads zlayer's own sentences. The words in this module are those that these releases wrote, so they never change.
"""

import re

import msgspec

from zlayer.model.diagnosis.conditions import Reason

_ADVICE_MARKS = (". Try: ", "; try: ")
_UNDRAIN_MARKS = (", until: ", "; to end that: ", "; to undo: ")
_GIVE_UP = "; to give one up: zlayer volume release"
_KINDS_BY_START = {
    "waiting for the disk of": "disk-missing",
    "cannot write the allocation's state": "state-unwritten",
    "waits: volume": "volume-locked",
    "waits until": "waits-for-need",
}
_REMOVED = "a node that was removed"
_KEPT = re.compile(
    r"(?<=\. )(\S+) keeps (?:\S+ which was ready and may have converted its data|its new volume, which has its files "
    r"now)"
)


def read_message(message: str, stored: Reason | None = None, *, deployment: str = "") -> tuple[str, Reason]:
    """Return a message without its advice, and its reason: `stored`, or else what the words say.

    `deployment`: that of a message about a failed revision, which names the service that failed.
    """
    message = message.replace(_GIVE_UP, "")  # the advice for that kind keeps the data
    if stored is not None:
        return without_advice(message, stored.fix), stored
    text, fix = _split_advice(message)
    reason = _read_failed_revision(text, deployment) if deployment else _read_replica(text)
    if reason.kind == "node-drained":
        text = _without_undrain(text, reason.node)
    if reason.kind == "volume-node-removed" and _REMOVED not in text:  # releases up to 0.2.0 wrote the node's ID
        text = f"{text.partition(' on ')[0]} on {_REMOVED}"
    return text, msgspec.structs.replace(reason, fix=fix)


def without_advice(message: str, fix: str) -> str:
    """Return a message without the advice that is known to be in it."""
    for mark in (*_ADVICE_MARKS, *_UNDRAIN_MARKS) if fix else ():
        message = message.replace(mark + fix, "")
    return message


def _split_advice(message: str) -> tuple[str, str]:
    mark = next((mark for mark in _ADVICE_MARKS if mark in message), "")
    text, _, fix = message.partition(mark) if mark else (message, "", "")
    return text, fix


def _read_failed_revision(text: str, deployment: str) -> Reason:
    named = re.search(rf"\b{re.escape(deployment)}\.([^\s.:]+)(?:\.(\d+))?", text)
    return Reason(
        service=named[1] if named else "",
        replica=int(named[2] or 0) if named else 0,
        kept={found[1]: found[0] for found in _KEPT.finditer(text)},
    )


def _read_replica(text: str) -> Reason:
    kind = next((kind for start, kind in _KINDS_BY_START.items() if text.startswith(start)), "")
    if kind:
        return Reason(kind="volume-missing" if kind == "volume-locked" and text.endswith("lacks its data") else kind)
    volume = text.split()[3] if text.startswith(("waits for volume ", "waits for volumes ")) else ""
    for state in (" is drained", " is cordoned"):
        if state in text:
            node = text.partition(state)[0].removesuffix(", which").removesuffix(":").rpartition(" ")[2]
            return Reason(kind="node-drained", node=node, volume=volume)
    if not volume:
        return Reason()
    is_removed = _REMOVED in text or "there is no such node" in text
    return Reason(kind="volume-node-removed" if is_removed else "volume-node-away", volume=volume)


def _without_undrain(text: str, node: str) -> str:
    return without_advice(without_advice(text, f"zlayer node undrain {node}"), "zlayer node undrain")
