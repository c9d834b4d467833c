"""Decides how a switch of a service's data ends, also after an error or a kill. Pure."""

from typing import Literal

import msgspec

from zlayer.model.storage.major_upgrades import UpgradeStep

SwitchStep = UpgradeStep
SwitchAction = Literal[
    "take back",  # give all volumes the data that they had
    "abandon",  # store that the service keeps its data
    "discard",  # remove the data that the service did not get
    "commit",  # store that the service has the other data
    "let start",
    "wait",
    "reverse",  # switch back to the former data
    "finish",
]


class SwitchState(msgspec.Struct, frozen=True, kw_only=True):
    """A switch whose own work has ended, or was interrupted."""

    step: SwitchStep
    changes_image: bool
    given: tuple[bool, ...] = ()  # while `switching`, for each volume on its node: whether it has the other data
    verdict: Literal["waiting", "good", "failed"] = "waiting"  # while `starting`
    may_reverse: bool = False


def next_step(state: SwitchState) -> SwitchAction:
    """Return what to do next.

    With the same image, the exchange of the last volume decides a switch. With another image, only the transaction that
    stores the revision does: until then, the service has an image that cannot read the other data.
    """
    match state.step:
        case "preparing" | "closed":
            return "abandon"
        case "switching" if all(state.given) and not state.changes_image:
            return "commit"
        case "switching":
            return "take back" if any(state.given) else "abandon"
        case "switched":
            return "let start"
        case "starting" if state.verdict == "waiting":
            return "wait"
        case "starting":
            return "reverse" if state.verdict == "failed" and state.may_reverse else "finish"
        case "failed":
            return "discard"
