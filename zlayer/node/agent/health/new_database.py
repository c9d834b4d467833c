"""Gives the new data of a database line its owner role, before the replica counts as healthy."""

from zlayer.errors import ZlayerError
from zlayer.model.databases.owner_role import SET_UP, STARTING, is_postgres_line
from zlayer.model.ids import ContainerId
from zlayer.node.agent.replica.state import ReplicaState
from zlayer.node.agent.services import NodeServices
from zlayer.node.probes import Outcome

SET_UP_S = 600.0  # init scripts may have created thousands of tables


async def set_up_owner(state: ReplicaState, services: NodeServices, container: ContainerId) -> Outcome:
    """Return whether the replica may serve; if not, the caller repeats this."""
    if not is_postgres_line(state.assignment.service):
        return Outcome(True, "")
    try:
        result = await services.runtime.exec(container, ("sh", "-c", SET_UP), timeout_s=SET_UP_S)
    except ZlayerError as exc:
        return Outcome(False, f"the app's role cannot be created: {exc.summary}")
    if result.code == 0:
        return Outcome(True, "")
    if result.code == STARTING:
        return Outcome(False, "PostgreSQL does not accept connections yet")
    lines = result.stderr.decode(errors="replace").splitlines() or [f"exit code {result.code}"]
    error = next((line for line in lines if "ERROR" in line or "FATAL" in line), lines[-1])
    return Outcome(False, f"the app's role cannot be created: {error[:300]}")
