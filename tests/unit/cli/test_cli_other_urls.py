"""The URLs of an endpoint's further hosts: people see them, and scripts read one URL for each endpoint."""

import pytest
from rig.api.api_views import deployment, member, node, service

from zlayer.cli.status.environments import environments_table
from zlayer.cli.status.overview import ClusterState
from zlayer.cli.status.status import _print_deployment
from zlayer.cli.status.summary import render_summary
from zlayer.model.api import EndpointView

FIRST, SECOND = "http://one.test/", "http://two.test/"
ENDPOINT = EndpointView(name="http", protocol="http", port=80, expose="public", url=FIRST, other_urls=(SECOND,))
SHOP = deployment("ready", service(endpoints=(ENDPOINT,)))


def render_tables() -> list[str]:
    now = ClusterState(node=node(), nodes=[member()], deployments=[SHOP], certificates=[], jobs=[], traffic=None)
    return [render_summary(now, [], 0, [], lambda _: ""), environments_table([SHOP])]


def test_the_line_of_an_endpoint_ends_with_its_first_url(capsys: pytest.CaptureFixture[str]) -> None:
    _print_deployment(SHOP, with_node=False)
    printed = capsys.readouterr()
    assert printed.out.endswith(f"  http: {FIRST}\n")
    assert printed.err == f"    also at {SECOND}\n"


def test_a_table_has_further_urls_only_at_a_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    assert all(FIRST in table and SECOND not in table for table in render_tables())
    monkeypatch.setattr("zlayer.cli.public_address.is_terminal", lambda: True)
    assert all(f"{FIRST} {SECOND}" in table for table in render_tables())
