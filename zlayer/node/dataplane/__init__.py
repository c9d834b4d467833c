"""The control process's side of zlayer-dataplane: encodes routing as snapshots, supervises the processes, reads
counters.
"""

from zlayer.node.dataplane.collector import DataPlaneCollector
from zlayer.node.dataplane.control import WorkerLimits
from zlayer.node.dataplane.old_forms import TrafficHistory, record_history
from zlayer.node.dataplane.plane import DataPlane
from zlayer.node.dataplane.recorder import PHASES, Request
from zlayer.node.dataplane.ring import Event
from zlayer.node.dataplane.supervisor import binary_path
from zlayer.node.dataplane.views import proxy_requests, proxy_status, proxy_top
from zlayer.node.dataplane.watcher import NamedSpan
from zlayer.node.dataplane.worker_checks import WorkerChecks

__all__ = [
    "PHASES",
    "DataPlane",
    "DataPlaneCollector",
    "Event",
    "NamedSpan",
    "Request",
    "TrafficHistory",
    "WorkerChecks",
    "WorkerLimits",
    "binary_path",
    "proxy_requests",
    "proxy_status",
    "proxy_top",
    "record_history",
]
