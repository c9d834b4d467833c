"""Which kills for lack of memory count against a temporary copy, such as that of a restore test."""

from collections import Counter
from unittest.mock import AsyncMock, Mock

import pytest

from zlayer.node.agent import NodeRoom, node_room


@pytest.mark.parametrize(("killed", "added"), [("blog", 0), ("shop-proof-1", 1)])
async def test_a_killed_container_counts_only_if_it_is_of_the_copy(
    monkeypatch: pytest.MonkeyPatch, killed: str, added: int
) -> None:
    kills = Counter({"blog": 2})
    monkeypatch.setattr(node_room, "read_small_file", lambda _: f"oom_kill {5 + kills.total()}\n".encode())
    monkeypatch.setattr(NodeRoom, "_read_free_memory", lambda _: 1 << 30)
    room = NodeRoom(Mock(), "test", Mock(), Mock(at=lambda _: AsyncMock()), lambda: kills)
    before = await room.admit("the test", 0, 0, ["shop-proof-1"])
    kills[killed] += 1
    assert await room.admit("the test", 0, 0, ["shop-proof-1"]) == before + added
