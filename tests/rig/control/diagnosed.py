"""Records of the deployment `shop`, and what `status`, `why` and a deploy make of them."""

from collections.abc import Sequence
from typing import Any

from msgspec.structs import replace

from zlayer.config import Config
from zlayer.control.diagnosis.observed_core import Inspection, ObservedDeployment, Survey
from zlayer.control.problems.cluster_core import ClusterStatus
from zlayer.control.problems.finder_core import find_problems
from zlayer.control.problems.history_core import list_problems
from zlayer.control.problems.kinds_core import Observation
from zlayer.control.status.status_core import describe_progress
from zlayer.control.status.why_core import Evidence
from zlayer.model.allocation import Allocation, AllocationStatus, AllocationView, ExitRecord
from zlayer.model.api import CertificateView, DeploymentProgress
from zlayer.model.deployment import Dependency, Deployment, Endpoint, FixedScale, Health, ImageSpec, Service, TcpCheck
from zlayer.model.edge.results import FailingEndpoint
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.jobs import has_runs
from zlayer.model.node import NodeRecord, NodeStats, OutageRecord
from zlayer.model.problems import ProblemList
from zlayer.model.records import DeploymentRecord, RolloutRecord, ScaleRecord
from zlayer.model.workload import fingerprint

NOW = 10_000.0
CONFIG = Config(http_port=8080)
NODE = NodeRecord(id=NodeId("n1"), name="one", version="1", cpu_millicores=1000, memory_bytes=1 << 30)
STATS = NodeStats(node=NODE.id, name=NODE.name, at=NOW, routing_revision=9, failing=())


def service(name: str = "web", needs: Sequence[str] = (), **fields: Any) -> Service:
    """Return a public service with one replica."""
    usual = Service(
        name=name,
        image=ImageSpec(name=f"{name}:1"),
        endpoints=(Endpoint(name="http", protocol="http", port=80, expose="public"),),
        scale=FixedScale(replicas=1),
        health=Health(check=TcpCheck(port=80), first_request=True),
        depends=tuple(Dependency(service=need) for need in needs),
    )
    return replace(usual, **fields)


def replica(spec: Service, status: dict[str, Any] | None = None, **fields: Any) -> AllocationView:
    """Return a ready replica. `status`, `fields`: changes of its status and of its allocation."""
    key = AllocationId(f"{spec.name}-1")
    allocation = Allocation(
        id=key, deployment="shop", service=spec.name, replica=1, revision=2, workload=fingerprint(spec), node=NODE.id
    )
    ready = AllocationStatus(id=key, node=NODE.id, attempt=1, phase="running", health="healthy", started_at=10.0)
    changed = replace(allocation, **fields)
    return AllocationView(
        allocation=changed,
        status=replace(ready, **(status or {})) if changed.node else None,
        status_revision=6,
        node_name=NODE.name if changed.node else "",
    )


def ended(reason: str, **fields: Any) -> dict[str, Any]:
    """Return the changes of the status of an attempt that has ended."""
    exited = ExitRecord(**{"reason": reason, "at": NOW - 5, "cause": "ended", "code": 1} | fields)
    return {"phase": "stopped", "health": "unknown", "exit": exited}


def failing(name: str) -> FailingEndpoint:
    """Return a node's report that most requests to a service fail."""
    return FailingEndpoint(deployment="shop", service=name, endpoint="http", since=NOW - 70, answered=1, errors=40)


class Shop:
    """A deployment whose second revision was rolled out. Each service is ready until `change` says otherwise."""

    def __init__(self, *services: Service) -> None:
        spec = Deployment(name="shop", services={one.name: one for one in services})
        lasting = [one for one in services if not has_runs(one)]
        done = RolloutRecord(revision=2, state="done", started_at=5.0, progress_at=30.0)
        self.observed = ObservedDeployment(
            record=DeploymentRecord(spec=spec, revision=2, created_at=1.0, updated_at=2.0),
            scales={one.name: ScaleRecord(wanted=1, by="spec", reason="as declared", at=2.0) for one in lasting},
            rollouts={one.name: done for one in lasting},
            views={one.name: [replica(one)] for one in lasting},
            stats=(STATS,),
            nodes={NODE.id: NODE},
            deploy_command="zlayer ship",
        )
        self.inspection = Inspection()
        self.certificates: Sequence[CertificateView] = ()

    def change(self, **fields: Any) -> "Shop":
        """Replace fields of the records. A mapping by service is merged into the present one."""
        for name, value in fields.items():
            merged = {**getattr(self.observed, name), **value} if isinstance(value, dict) else value
            self.observed = replace(self.observed, **{name: merged})
        return self

    def report(self, **fields: Any) -> "Shop":
        """Change the node's report."""
        return self.change(stats=(replace(self.observed.stats[0], **fields),))

    def progress(self) -> DeploymentProgress:
        """Return what a deploy watches."""
        return describe_progress(self.observed, NOW, CONFIG)

    def observe(self) -> Observation:
        """Run all finders of problems."""
        observed = self.observed
        stats = {one.node: one for one in observed.stats}
        status = ClusterStatus(
            deployments=[self.progress()],
            records={"shop": observed},
            served={f"shop/{name}" for name in observed.record.spec.services},
            certificates=self.certificates,
            nodes=list(observed.nodes.values()),
            stats=stats,
            outages={node: OutageRecord(state="unknown", since=NOW - 20) for node in observed.nodes.keys() - stats},
        )
        return find_problems(status, NOW)

    def problems(self) -> ProblemList:
        """Return what `status` reads."""
        return list_problems({}, self.observe(), NOW)

    def evidence(self) -> Evidence:
        """Return what `why` reads."""
        survey = Survey(observed=self.observed, now=NOW, config=CONFIG, inspection=self.inspection)
        return Evidence(survey=survey, problems=self.problems().problems, certificates=self.certificates)
