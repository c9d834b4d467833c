"""What earlier releases passed to `NoticeLoop` in place of the list of problems. See zlayer/renamed.py."""

from collections.abc import Callable, Sequence

import msgspec

from zlayer.base.clock import Clock
from zlayer.control import Deployments, JobRequests
from zlayer.control.problems.problems import Problems, ProblemSources
from zlayer.data import find_data_problems
from zlayer.model.api import CertificateView
from zlayer.model.storage.data_summary import DataSummary
from zlayer.model.storage.standbys import StandbyView
from zlayer.store import Tables, WatchCache


class Sources(msgspec.Struct, frozen=True):
    """Where the states come from that operators also see in `zlayer status`."""

    deployments: Deployments
    jobs: JobRequests
    certificates: Callable[[], Sequence[CertificateView]]
    backup_problem: Callable[[], str]
    standbys: Callable[[], Sequence[StandbyView]]


def problems_of(sources: Sources, tables: Tables, cache: WatchCache, clock: Clock) -> Problems:
    """Return the list of problems that these sources allow."""

    def summarize_data() -> DataSummary:
        plans = {key: record.value for key, record in cache.snapshot(tables.data_plans).items()}
        return DataSummary(good=0, total=len(plans), problems=find_data_problems(plans, clock.now()))

    facts = ProblemSources(
        certificates=sources.certificates,
        state_backup=sources.backup_problem,
        data=summarize_data,
        standbys=sources.standbys,
    )
    return Problems(tables, cache, sources.deployments, facts, clock)
