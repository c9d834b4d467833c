"""`zlayer down` after the deletion."""

from zlayer.cli.app.down import _name_environments
from zlayer.client.api_client import ApiClient


def test_a_node_that_stops_after_the_deletion_does_not_fail_the_command(tmp_path, capsys):
    _name_environments(ApiClient(str(tmp_path / "zlayer.sock")), "shop")
    assert capsys.readouterr() == ("", "")
