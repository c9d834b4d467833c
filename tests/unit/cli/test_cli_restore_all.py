"""`zlayer restore --all` and previews."""

from types import SimpleNamespace

import pytest

from zlayer.cli.storage.restore_all import restore_all
from zlayer.model.storage.data import WITHOUT_DATA


def test_a_preview_without_its_data_is_no_failure(capsys: pytest.CaptureFixture[str]) -> None:
    progress = SimpleNamespace(services=[SimpleNamespace(name="db", scale=SimpleNamespace(reason=WITHOUT_DATA))])
    client = SimpleNamespace(
        deployments=lambda: [SimpleNamespace(name="shop-preview-a", environment="preview")],
        get=lambda path, _: progress if path.endswith("/status") else [],
    )
    assert restore_all(client)
    assert "zlayer ship --preview" in capsys.readouterr().err
