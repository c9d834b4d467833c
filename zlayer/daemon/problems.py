"""Connects the list of problems to the parts of a server that know the facts."""

from collections.abc import Iterator
from functools import partial

from zlayer.base.clock import Clock
from zlayer.control import Deployments
from zlayer.control.certificates import Certificates
from zlayer.control.problems.access_core import find_ending_authority, find_ending_keys
from zlayer.control.problems.kinds_core import Problem
from zlayer.control.problems.problems import Problems, ProblemSources
from zlayer.control.repos.requests import Repos
from zlayer.daemon.node import Node
from zlayer.data import Data, find_image_problems
from zlayer.observability.notifications import NoticeTargets
from zlayer.store import AUTHORITY, Tables, WatchCache


def build_problems(
    node: Node,
    tables: Tables,
    cache: WatchCache,
    deployments: Deployments,
    certificates: Certificates,
    data: Data,
    notices: NoticeTargets,
    repos: Repos | None = None,
) -> Problems:
    """Create the list of a server. Does no I/O."""
    sources = ProblemSources(
        certificates=certificates.list,
        state_backup=data.state_backups.problem,
        data=data.schedule.summary,
        standbys=data.standbys.list,
        unsent=notices.problem,
        own_report=node.agent.stats.read_findings,
        changed_data=data.ways_back.summarize if data.ways_back else lambda _deployments, _name: "",
        finders=[
            *([data.listings.find_forks] if data.listings else ()),
            *([data.recovery_plans.find_unmounted] if data.recovery_plans else ()),
            *([repos.find_problems] if repos else ()),
            partial(_find_ending_access, tables, cache, node.clock),
            *([partial(find_image_problems, tables, cache, data.uploads, node.clock)] if data.uploads else ()),
        ],
    )
    return Problems(tables, cache, deployments, sources, node.clock)


def _find_ending_access(tables: Tables, cache: WatchCache, clock: Clock) -> Iterator[Problem]:
    yield from find_ending_keys((record.value for record in cache.snapshot(tables.access_keys).values()), clock.now())
    if cache.snapshot(tables.access_trust) and (authority := cache.find(tables.authority, AUTHORITY).value) is not None:
        yield from find_ending_authority(authority, clock.now())
