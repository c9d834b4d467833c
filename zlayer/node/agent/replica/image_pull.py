"""Pulls the image of one attempt and reports the progress."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from functools import partial

from zlayer.base.aio import Wakeup, cancel_and_wait, in_thread
from zlayer.errors import FormatTooNewError
from zlayer.model.deployment import ImageSpec
from zlayer.node.agent.replica.former_images import provide_former_files
from zlayer.node.agent.replica.replica_record import ReplicaRecord
from zlayer.node.agent.replica.sources import pull_sources
from zlayer.node.agent.replica.state import STATE, ReplicaState
from zlayer.node.agent.replica.tasks import wait_for_wake_or_task
from zlayer.node.agent.services import NodeServices
from zlayer.node.images import Credential, PullProgress, StoredImage


async def pull_image(
    record: ReplicaRecord, services: NodeServices, wake: Wakeup, is_wanted: Callable[[], bool]
) -> StoredImage | None:
    """Return the image once it is on this node; None if the attempt is no longer wanted, which `wake` signals.

    Raises what `Images.ensure` does.
    """
    image, progress, begun_at = record.state.assignment.service.image, _Progress(), services.clock.now()
    credential = _credential_of(image, services)
    digest = image.digest or await _digest_before(image.name, record, services)

    async def pull() -> StoredImage:
        stored = await services.images.ensure(
            image.name, image.pull_policy, progress.note, credential, holder=record.id, digest=digest
        )
        await provide_former_files(record, services, stored)
        await pull_sources(record, services)
        return stored

    pulling = asyncio.create_task(pull(), name=f"pull {image.name}")
    try:
        while not pulling.done() and is_wanted():
            await wait_for_wake_or_task(wake, pulling, timeout_s=services.config.images.pull_report_s)
            if progress.text not in ("", record.state.message) and not pulling.done():
                await record.change(message=progress.text)
        if not pulling.done():
            return None
        stored = pulling.result()
        if progress.text:
            took_s = services.clock.now() - begun_at
            record.note_event("pulled", f"{progress.text}, in {took_s:.1f} s", took_s=took_s)
        return stored
    finally:  # stops pulling an image that no attempt waits for
        await cancel_and_wait(pulling)


async def _digest_before(name: str, record: ReplicaRecord, services: NodeServices) -> str:
    """Return the image digest that earlier replicas of the revision ran on this node, for revisions without a digest,
    as earlier releases wrote them. Empty: none ran here, or the image is no longer stored."""
    manifest = record.state.image_digest or await in_thread(partial(_manifest_before, record.state, services))
    return await services.images.resolved_digest(name, manifest) if manifest else ""


def _manifest_before(state: ReplicaState, services: NodeServices) -> str:
    """Return the image digest of the newest replica with the same workload; empty if there is none."""
    current, digests = state.assignment.allocation, {}
    for path in (services.paths.agent / "allocations").glob("*.json"):
        with contextlib.suppress(OSError, ValueError, FormatTooNewError):
            saved = STATE.decode_file(path.read_bytes(), path)
            allocation = saved.assignment.allocation
            is_same = (allocation.deployment, allocation.service) == (current.deployment, current.service)
            if is_same and allocation.workload == current.workload and saved.image_digest:
                digests[allocation.created_at] = saved.image_digest
    return digests[max(digests)] if digests else ""


class _Progress:
    """The progress as a short text; empty while nothing has to be downloaded."""

    def __init__(self) -> None:
        self.text = ""

    def note(self, progress: PullProgress) -> None:
        if self.text or any(layer.state == "fetching" for layer in progress.layers):
            done_mib, total_mib = (size / (1 << 20) for size in (progress.bytes_done, progress.bytes_total))
            self.text = (
                f"{progress.reference}: {progress.layers_done} of {progress.layers_total} layers, "
                f"{done_mib:.1f} of {total_mib:.1f} MiB"
            )


def _credential_of(image: ImageSpec, services: NodeServices) -> Callable[[], Awaitable[Credential]] | None:
    if image.pull_secret is None:
        return None
    return partial(services.secrets.pull_credential, image.pull_secret, image.name)
