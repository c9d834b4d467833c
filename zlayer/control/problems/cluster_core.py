"""The facts in which finders look for problems. Pure."""

from collections.abc import Iterator, Mapping, Sequence, Set

import msgspec

from zlayer.control.diagnosis.observed_core import ObservedDeployment
from zlayer.model.api import CertificateView, DeploymentProgress, ServiceDetails
from zlayer.model.node import NodeRecord, NodeStats, OutageRecord
from zlayer.model.problems import ProblemView
from zlayer.model.storage.continuous import ContinuousRecord
from zlayer.model.storage.data import DataPlan, TargetRecord
from zlayer.model.storage.data_summary import DataProblem
from zlayer.model.storage.former_data import FormerRecord
from zlayer.model.storage.standbys import StandbyView
from zlayer.model.storage.volume_copies import CopyRecord


class ClusterStatus(msgspec.Struct, frozen=True, kw_only=True):
    """What a server knows about the cluster. Services are named DEPLOYMENT/SERVICE."""

    deployments: Sequence[DeploymentProgress] = ()
    records: Mapping[str, ObservedDeployment] = {}  # of `deployments`, by name
    served: Set[str] = frozenset()  # services that were ready in some revision, in lower case
    certificates: Sequence[CertificateView] = ()
    nodes: Sequence[NodeRecord] = ()
    outages: Mapping[str, OutageRecord] = {}  # by the node's ID
    stats: Mapping[str, NodeStats] = {}  # by the node's ID
    backup: str = ""  # why the cluster's state is not backed up
    data_plans: Mapping[str, DataPlan] = {}  # by service, the deployment in lower case
    data_problems: Sequence[DataProblem] = ()
    continuous: Mapping[str, ContinuousRecord] = {}  # like `data_plans`
    unprotected: Sequence[str] = ()  # services with data whose file does not mention backups
    targets: Mapping[str, TargetRecord] = {}  # of backups, by name
    is_key_missing: bool = False  # see `DataSummary`
    stored_at: Mapping[str, Set[str]] = {}  # by a target that cannot be read: the services with backups there
    copies: Mapping[str, CopyRecord] = {}  # of volumes on other nodes, by DEPLOYMENT/NAME[/REPLICA]
    formers: Sequence[FormerRecord] = ()
    standbys: Sequence[StandbyView] = ()
    has_receiver: bool = True  # there is an address for messages
    unsent: str = ""  # which of these addresses cannot be reached
    is_rehearsal: bool = False  # crons follow no schedule
    # By deployment in lower case and revision: the earlier one that it only restarts, or gives new values of secrets
    originals: Mapping[tuple[str, int], int] = {}
    history: Sequence[ProblemView] = ()  # the problems that were recorded, solved or not

    def services(self) -> Iterator[tuple[str, ServiceDetails]]:
        """Yield all services with their names."""
        for progress in self.deployments:
            yield from ((f"{service.deployment}/{service.name}", service) for service in progress.services)
