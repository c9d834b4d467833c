"""Which limits on open files and processes the RUN steps of a build get."""

import resource
from pathlib import Path

import pytest

from zlayer.base import privileges
from zlayer.node.builds import node_builds

ALL_CAPABILITIES, WITHOUT_SYS_RESOURCE = "000001ffffffffff", "000001fffeffffff"
MACHINE, CONTAINER = "         0          0 4294967295\n", "         0     100000      65536\n"
OWN_FILES, OWN_PROCESSES = "--ulimit=nofile=65536:65536", "--ulimit=nproc=65536:65536"


@pytest.mark.parametrize(
    ("capabilities", "uid_map", "nr_open", "expected"),
    [
        (ALL_CAPABILITIES, MACHINE, 1 << 20, []),
        (ALL_CAPABILITIES, MACHINE, 100_000, [OWN_FILES]),
        (WITHOUT_SYS_RESOURCE, MACHINE, 1 << 20, [OWN_FILES, OWN_PROCESSES]),
        (ALL_CAPABILITIES, CONTAINER, 1 << 20, [OWN_FILES, OWN_PROCESSES]),
    ],
)
def test_a_build_gets_the_limits_of_the_node_only_where_buildah_may_not_raise_them(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capabilities: str, uid_map: str, nr_open: int, expected: list[str]
) -> None:
    for module, name, text in (
        (privileges, "STATUS", f"CapEff:\t{capabilities}\n"),
        (node_builds, "UID_MAP", uid_map),
        (node_builds, "NR_OPEN", f"{nr_open}\n"),
    ):
        (tmp_path / name).write_text(text)
        monkeypatch.setattr(module, name, tmp_path / name, raising=False)
    monkeypatch.setattr(resource, "getrlimit", lambda _: (1024, 65536))
    assert node_builds._limit_words() == expected
