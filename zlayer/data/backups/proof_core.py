"""What the start of a service on its restored data proves. Pure.

The copy reaches nothing, so a service that needs another one cannot become healthy. That is neither a proof nor a
fault of the backup. A copy that fails without having tried the network is a fault.
"""

import msgspec

from zlayer.errors import ConflictError, HostError, StoreError, UnreachableError, ZlayerError
from zlayer.model.allocation import AllocationStatus
from zlayer.model.decision import Decision
from zlayer.model.deployment import Service
from zlayer.model.storage.data import NO_REPOSITORY, NOT_TESTED, DataBackup, Proof
from zlayer.model.storage.host_folders import with_named_folders

STEADY_S = 3.0  # how long a copy without a health check must run, at least
NEEDING_S = 60.0  # how long to wait for a copy that has tried to reach others
MAX_ATTEMPTS = 3
TOOLS_BYTES = 64 << 20  # memory of restic and of the database's client
MAX_COPY_BYTES = 1 << 30  # what a larger original uses is mostly its cache


class Verdict(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a start. Neither healthy nor faulty: the start proves nothing."""

    text: str
    is_healthy: bool = False
    is_faulty: bool = False


def estimate_memory(used_bytes: int) -> int:
    """Return the memory that a temporary copy needs. `used_bytes`: what the original uses now."""
    return min(used_bytes, MAX_COPY_BYTES) + TOOLS_BYTES


def describe_failure(error: ZlayerError, now: float) -> Proof:
    """Return the result of a proof that has ended with an error."""
    is_of_node = isinstance(error, ConflictError | HostError | UnreachableError | StoreError)
    is_of_node |= NO_REPOSITORY in error.why  # the disk of the target may be unmounted
    return Proof(at=now, problem=f"{NOT_TESTED}: {error.summary}" if is_of_node else error.summary)


def describe_put_off(backup: DataBackup, proof: Proof) -> Decision:
    """Return the event for a proof that could not run."""
    return Decision(
        at=proof.at,
        kind="not-tested",
        deployment=backup.deployment,
        service=backup.service,
        message=f"backup {backup.id}: {proof.problem}",
        level="warning",
    )


def find_start_obstacle(spec: Service) -> str:
    """Return why no copy of the service may start; empty: one may."""
    if spec.rtype != "service":
        return "it is a job"
    if spec.privileged or spec.devices or spec.resources.gpus:
        return "a copy would use the node's devices"
    return ""


def declares_others(spec: Service) -> bool:
    """Return whether the service may need others in a way that the firewall does not observe: by its loopback address,
    or by a socket in a shared folder."""
    volumes = with_named_folders(spec).volumes
    has_foreign = any(volume.read_only if volume.name else volume.host and not volume.read_only for volume in volumes)
    return bool(spec.depends or has_foreign or not spec.network.has_own or spec.init.steps)


def judge_start(
    spec: Service, status: AllocationStatus | None, *, waited_s: float, healthy_s: float, needs_others: bool
) -> Verdict | None:
    """Return the result of the start; None: wait.

    `waited_s`: since the copy was deployed. `healthy_s`: for how long it has been healthy. `needs_others`: it depends
    on other services, or has tried to reach something.
    """
    has_check = spec.health.check is not None
    if status is not None and status.is_ready:
        if healthy_s < max(spec.update.min_healthy_time_s, 0.0 if has_check else STEADY_S):
            return None
        return Verdict(text="health check passed" if has_check else "started (no health check)", is_healthy=True)
    if status is not None and status.is_completed:
        return Verdict(text="completed", is_healthy=True)
    ended = status and (status.exit or status.last_exit)
    if ended and ended.oom_killed and spec.resources.memory_bytes is None:
        return Verdict(text="health not tested: the copy ran out of memory; set `resources.memory`")
    is_late = waited_s > spec.update.healthy_deadline_s
    # Some programs exit after they have repaired restored files, so one exit decides nothing
    has_given_up = bool(status and status.exit and (status.attempt >= MAX_ATTEMPTS or not status.exit.temporary))
    if needs_others:
        has_run = status is not None and (status.phase == "running" or bool(ended))
        has_failed = has_given_up or (status is not None and status.health == "unhealthy")
        is_over = has_failed or is_late or (waited_s > NEEDING_S and has_run)
        return Verdict(text="health not tested: the service needs its network") if is_over else None
    if not (is_late or has_given_up):
        return None
    why = (status and status.message) or (ended and ended.reason) or "it did not start"
    return Verdict(text=why, is_faulty=True)
