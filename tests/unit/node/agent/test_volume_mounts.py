"""Work on volumes has its own threads."""

import asyncio
from pathlib import Path

from rig.waiting import DEADLINE_S

from zlayer.base.paths import Paths
from zlayer.node.agent.volumes import volume_mounts
from zlayer.node.runtime import ContainerSpec, Mount


async def test_waiting_for_a_volume_does_not_block_other_threads(tmp_path: Path) -> None:
    paths = Paths(tmp_path, tmp_path / "run", tmp_path / "etc")
    mount = Mount("/data", paths.volumes / "shop/data", is_own=True)
    spec = ContainerSpec(id="zl-1", layers=(), argv=(), log_path=tmp_path, mounts=(mount,))
    with volume_mounts.volume_lock:  # as during the check of a large volume
        waiting = [
            asyncio.create_task(volume_mounts.run_in_volume_thread(volume_mounts.make_volumes, spec, paths))
            for _ in range(40)
        ]
        await asyncio.sleep(0)
        async with asyncio.timeout(DEADLINE_S):
            await asyncio.to_thread(int)
    await asyncio.gather(*waiting)
