"""Connects the list of problems to the parts of a server that know the facts."""

from zlayer.control import Deployments
from zlayer.control.certificates import Certificates
from zlayer.control.problems.problems import Problems, ProblemSources
from zlayer.daemon.node import Node
from zlayer.data import Data
from zlayer.observability.notifications import NoticeTargets
from zlayer.store import Tables, WatchCache


def build_problems(
    node: Node,
    tables: Tables,
    cache: WatchCache,
    deployments: Deployments,
    certificates: Certificates,
    data: Data,
    notices: NoticeTargets,
) -> Problems:
    """Create the list of a server. Does no I/O."""
    sources = ProblemSources(
        certificates=certificates.list,
        state_backup=data.state_backups.problem,
        data=data.schedule.summary,
        standbys=data.standbys.list,
        unsent=notices.problem,
        own_report=node.agent.stats.read_findings,
        finders=(),
    )
    return Problems(tables, cache, deployments, sources, node.clock)
