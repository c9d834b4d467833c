"""Decides which nodes the cluster avoids because of their disks. Pure."""

from collections.abc import Iterable

from zlayer.model.node import NodeRecord, NodeStats


def judge_disk(node: NodeRecord, stats: NodeStats | None, others: Iterable[tuple[NodeRecord, NodeStats]]) -> str:
    """Return the node's next `broken_disk`. `others`: the nodes that report, which may include this one.

    A fault that all machines have moves nothing, because no node could do better. Neither does a disk that works
    again: it only counts as failed for a few more test writes.
    """
    if stats is None:
        return node.broken_disk
    if stats.failed_disk and any(not (other.is_drained or report.is_disk_suspect) for other, report in others):
        return node.broken_disk or ("" if stats.is_disk_recovering else stats.failed_disk)
    return ""
