"""Each deployment file in examples/apps is what `convert --secrets` writes for its compose file, with additions."""

import shutil
from pathlib import Path

import pytest
import yaml
from click.testing import CliRunner

from zlayer.cli.main import cli
from zlayer.config import SpecLimits
from zlayer.spec import parse

EXAMPLES = Path(__file__).parents[3] / "examples" / "apps"
# Fields in which an example differs on purpose; its comments give the reason. TZ is that of the converting machine.
CHANGED = {
    "gitea": {"server.env.TZ", "server.labels.zlayer.zone-file"},
    "postfix": {"postfix.endpoints.0.expose", "postfix.endpoints.0.listen"},
}


def fields(value, path=""):
    """Return all values by their paths. Lists of words count as one value."""
    if isinstance(value, list) and isinstance(value[0], dict):
        value = dict(enumerate(value))
    if not isinstance(value, dict):
        return {path[1:]: value}
    return {name: leaf for key, inner in value.items() for name, leaf in fields(inner, f"{path}.{key}").items()}


@pytest.mark.parametrize("name", sorted(path.parent.name for path in EXAMPLES.glob("*/compose.yaml")))
def test_an_example_has_all_that_convert_writes(name, tmp_path, monkeypatch):
    folder = shutil.copytree(EXAMPLES / name, tmp_path / name)
    (folder / ".env").write_text("DB_PASSWORD=password-1\nROOT_PASSWORD=password-2\nSECRET_KEY=password-3\n")
    example = (folder / "zlayer.yaml").read_text().replace("/home/ann", str(tmp_path))
    monkeypatch.setenv("HOME", str(tmp_path))
    host = ["--host", f"{name}.example.com"] if "protocol: https" in example else []
    monkeypatch.chdir(folder)
    result = CliRunner().invoke(cli, ["convert", *host, "--secrets", "secrets", "-o", "converted.yaml"], obj={})
    assert result.exit_code == 0, result.output

    parse(example, source="zlayer.yaml", limits=SpecLimits()).require()
    written = fields(yaml.safe_load(example)["services"])
    converted = fields(yaml.safe_load((folder / "converted.yaml").read_text())["services"])
    assert {path for path, value in converted.items() if written.get(path) != value} <= CHANGED.get(name, set())
