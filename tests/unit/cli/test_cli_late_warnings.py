"""Warnings that the node gives after it has accepted a deploy."""

from types import SimpleNamespace

from zlayer.cli.app.deploy import LATE_WARNINGS, print_late_warnings


def test_those_of_a_deleted_deployment_with_the_same_name_are_left_out(capsys):
    kind = min(set(LATE_WARNINGS) - {"site-error"})
    events = [
        SimpleNamespace(kind=kind, level="warning", revision=1, service="web", steady_at=at, message=message)
        for at, message in ((5.0, "of the deleted one"), (15.0, "of this one"))
    ]
    client = SimpleNamespace(get=lambda *_, **__: events)
    print_late_warnings(client, SimpleNamespace(name="shop", revision=1, created_at=10.0, verdict=None))
    assert capsys.readouterr().err == "warning: services.web: of this one\n"
