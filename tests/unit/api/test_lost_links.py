"""A new image lacks the link by which an app reaches its database in a volume."""

from pathlib import Path

import pytest

from zlayer.api.lost_links import Link, list_links, select_lost
from zlayer.model.deployment import ImageSpec, Service, Volume
from zlayer.model.storage.data_files import DataPath
from zlayer.model.storage.own_files import describe_unkept


def write_layer(folder: Path, links: dict[str, str]) -> list[Path]:
    (folder / "app").mkdir(parents=True)
    for path, end in links.items():
        (folder / path[1:]).parent.mkdir(exist_ok=True)
        (folder / path[1:]).symlink_to(end)
    return [folder]


@pytest.mark.parametrize(
    "link", [Link("/app.db", "/data/app.db"), Link("/app/instance", "/data"), Link("/app/db/a.db", "/data/b.db")]
)
def test_a_link_into_a_volume_is_lost_only_if_the_new_image_lacks_it(tmp_path: Path, link: Link) -> None:
    old = write_layer(tmp_path / "old", {link.path: link.end, "/bin": "usr/bin", "/app/loop": "loop"})
    assert list_links(old, "/app", "/data") == [link]
    assert select_lost([link], old) == []
    assert select_lost([link], write_layer(tmp_path / "new", {})) == [link]


def test_a_database_beside_a_volume_for_links_gets_the_advice_to_restore_its_link() -> None:
    volume = Volume(name="zlayer-data", target="/zlayer-data")
    service = Service(name="web", image=ImageSpec(name="blog"), volumes=(volume,))
    fix = describe_unkept("blog", service, [DataPath(path="/app.db", kind="file", has_database=True)])[1]
    assert fix.startswith("if the volume zlayer-data has an earlier app.db")
    assert "zlayer rollout undo blog" in fix
    assert "ln -s /zlayer-data/app.db /app.db" in fix
