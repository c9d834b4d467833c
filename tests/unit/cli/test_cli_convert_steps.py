"""The steps before the first deploy of a converted project."""

from types import SimpleNamespace

import pytest

from zlayer.cli.spec import convert_steps
from zlayer.config import Config, NodePolicy
from zlayer.convert import Needs


def test_an_allowed_folder_covers_its_subfolders(monkeypatch: pytest.MonkeyPatch) -> None:
    config = Config(policy=NodePolicy(host_paths=("/srv/shop",)))
    monkeypatch.setattr(convert_steps, "unit_settings", lambda: SimpleNamespace(config=config))

    def steps(*folders: str) -> list[str]:
        return [*convert_steps.setting_steps(Needs(settings={"allow_host_path": folders}))]

    assert steps("/srv/shop/media") == []
    assert steps("/srv/shop/media", "/srv/shop2")[1:] == ["    allow_host_path: [/srv/shop, /srv/shop2]"]
