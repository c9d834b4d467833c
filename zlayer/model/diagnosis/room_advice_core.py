"""The advice for a rollout whose new replicas get no room. Pure. The server and the command line share it."""

from collections.abc import Sequence

OUTAGE = "to free the room of the old replicas, with a short outage"


def advise_room(deployment: str, stops: Sequence[str], repeat: str = "") -> str:
    """Return the commands that replace the replicas of the services `stops`, which `Reason.stops` lists, with their
    cost. `repeat`: the command that makes the change again, if a roll-back has undone it."""
    stopping = [f"zlayer stop {deployment}/{name}" for name in reversed(stops)]
    starting = [f"zlayer start {deployment}/{name}" for name in stops]
    return f"{OUTAGE}: {'; '.join(filter(None, (*stopping, repeat, *starting)))}"


def advise_room_after_roll_back(deployment: str, stops: Sequence[str], repeat: str) -> str:
    """Return how to make a change that was rolled back because no node took a replica. `stops` may be empty."""
    if stops:
        return advise_room(deployment, stops, repeat)
    return f"stop another service, add a node, or change `resources` or `placement`; then: {repeat}"
