"""Which nodes turn visitors away after their start, until they reach the other nodes."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from zlayer.base.paths import Paths
from zlayer.config import NetworkConfig
from zlayer.daemon.cluster.mesh import NodeMesh
from zlayer.node.network import mesh_public_key


@pytest.mark.parametrize(
    ("has_key", "has_link", "is_arriving"),
    [(True, False, True), (True, True, False), (False, False, False)],
    ids=["after a boot", "after a restart of the process", "without a cluster"],
)
def test_the_first_server_waits_for_the_mesh(tmp_path: Path, has_key: bool, has_link: bool, is_arriving: bool) -> None:
    """It has no enrolment, and a boot empties its run folder."""
    paths = Paths(tmp_path / "data", tmp_path / "run", tmp_path / "config")
    if has_key:
        mesh_public_key(paths)
    mesh: Any = SimpleNamespace(has_link=has_link, close=None, measure=None, wait_for_endpoints=None)
    images: Any = None
    assert NodeMesh(mesh, images, NetworkConfig(), paths, is_server=True).is_arriving == is_arriving
