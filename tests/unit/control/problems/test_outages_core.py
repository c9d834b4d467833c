"""Which problems are outages in the history of a service, and which errors they explain."""

import pytest

from zlayer.control.problems.outages_core import find_breaking_revisions, select_outages
from zlayer.model.deployment import Dependency, Deployment, ImageSpec, Service
from zlayer.model.history import PathHistory
from zlayer.model.problems import ProblemView

NEEDS = {"web": ("api",), "api": ("db",), "db": (), "mail": ()}
SHOP = Deployment(
    name="shop",
    services={
        name: Service(name=name, image=ImageSpec(name="a"), depends=tuple(Dependency(service=one) for one in needs))
        for name, needs in NEEDS.items()
    },
)


def problem(kind: str, subject: str, severity: str = "error", service: str = "") -> ProblemView:
    services = (service or subject,)
    return ProblemView(
        kind=kind, subject=subject, severity=severity, summary="", services=services, since=1000.0, solved_at=1200.0
    )


@pytest.mark.parametrize(
    ("found", "is_listed", "explains"),
    [
        (problem("service", "shop/db"), True, True),
        (problem("failover", "shop/db", "warning"), True, True),
        (problem("node", "web-1", "warning", "shop/web"), True, True),
        (problem("requests", "shop/web"), True, False),
        (problem("service", "shop/mail"), False, False),
        (problem("service", "blog/db"), False, False),
        (problem("backup", "shop/db", "warning"), False, False),
    ],
)
def test_only_an_outage_of_a_need_clears_a_revision(found: ProblemView, is_listed: bool, explains: bool) -> None:
    outages = select_outages([found], SHOP, "web", 900.0, 2000.0)
    assert bool(outages) == is_listed
    assert select_outages([found], SHOP, "web", 1300.0, 2000.0) == ()
    figures = {"requests": 9, "errors": 9, "p95_us": 1, "total_us": 9, "is_estimate": False}
    path = PathHistory(service="shop/web", path="GET /", first_errors={6: 990.0, 7: 1900.0}, **figures)
    assert find_breaking_revisions(path, SHOP, outages) == ((7,) if explains else (6, 7))
