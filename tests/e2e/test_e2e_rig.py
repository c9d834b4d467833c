"""The test rig leaves nothing on the machine."""

import pytest
from rig.instance import Instance
from rig.node.cgroups import cgroups_of
from rig.specs import deployment, service

pytestmark = [pytest.mark.root, pytest.mark.long]


class InterruptedInstance(Instance):
    """Gets Ctrl-C during its clean-up."""

    def uninstall(self) -> str:
        raise KeyboardInterrupt


def test_an_interrupted_clean_up_leaves_no_container() -> None:
    node = InterruptedInstance()
    with pytest.raises(KeyboardInterrupt), node:
        node.start()
        node.deploy(deployment("lab", echo=service()))
        assert node.container_pids()
    assert (cgroups_of(node.tag), node.base.exists()) == ([], False)
