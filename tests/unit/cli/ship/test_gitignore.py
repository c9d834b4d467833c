"""The reader of `.gitignore` agrees with git."""

import itertools
import random
from pathlib import Path

from rig.cli.git import git

from zlayer.cli.ship.gitignore import select_ignored
from zlayer.cli.ship.repository import ask_git

NAMES = ("a", "b", "a.ini", "#ä b")
PARTS = (*NAMES, "*", "**", "*.ini", "?", "[ab]", "[!a]", "[a-b].*", "\\#*")


def test_random_rules_ignore_the_same_paths(tmp_path: Path) -> None:
    git(tmp_path, "init")
    (tmp_path / "a").mkdir()
    chance = random.Random(1)
    names = ["/".join(parts) for depth in (1, 2, 3) for parts in itertools.product(NAMES, repeat=depth)]

    def draw_line() -> str:
        pattern = "/".join(chance.choices(PARTS, k=chance.randint(1, 3)))
        return chance.choice(("", "", "!", "/")) + pattern + chance.choice(("\n", "/\n", " \n", "\r\n"))

    for _ in range(150):
        texts = {one: chance.choice(("", "\ufeff")) + draw_line() + draw_line() + draw_line() for one in ".a"}
        for folder, text in texts.items():
            (tmp_path / folder / ".gitignore").write_text(text)
        by_git = ask_git(tmp_path, "check-ignore", "-z", "--stdin", paths=names)
        assert select_ignored(tmp_path, map(tmp_path.joinpath, names)) == {*map(tmp_path.joinpath, by_git)}, texts
