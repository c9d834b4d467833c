"""A case in which each proxy has a visitor on a separate link."""

import contextlib
from collections.abc import Callable, Iterator, Sequence
from functools import partial

import msgspec

from benchmarks.plan import Contestant, Plan, Sample
from benchmarks.visitors.links import Visitor, linked_visitor
from benchmarks.visitors.sites import App, Site, running_sites


class Measured(msgspec.Struct, frozen=True):
    """One proxy in one case."""

    name: str
    measure: Callable[[], Sample]


class LinkCase(msgspec.Struct, frozen=True):
    """Wall seconds of what `visit` does."""

    name: str
    visit: Callable[[Site, Visitor], Sample]
    app: App
    peers: tuple[str, ...]
    mbit: float
    congestion: str = "cubic"
    most_rounds: int = 3
    is_together: bool = True
    unit: str = "wall_s"
    limit_s: float = 300.0

    @contextlib.contextmanager
    def contestants(self, plan: Plan) -> Iterator[Sequence[Contestant]]:
        """Start the sites and their links."""
        with running_sites(plan, self.app, self.peers) as sites, contextlib.ExitStack() as links:
            visitors = [links.enter_context(linked_visitor(site, self.mbit, self.congestion)) for site in sites]
            yield [Measured(site.name, partial(self.visit, site, at)) for site, at in zip(sites, visitors, strict=True)]
