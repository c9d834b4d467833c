"""The rules for the mounted files that git ignores, without git or a server."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from zlayer.cli.ship.mounts.files_core import PathFacts, decide_files, pack_given, unpack_given

GIVER, OTHER = True, False


@pytest.mark.parametrize(
    ("is_giver", "running", "local", "more", "wanted"),
    [
        (OTHER, "a b", "", {}, "a:keep b:keep"),
        (OTHER, "a b", "a c", {}, "a:replace b:keep c:send"),
        (OTHER, "a", "a", {"empty": {"a"}}, "a:keep"),
        (OTHER, "a b", "", {"excluded": {"a"}}, "a:remove b:keep"),
        (OTHER, "a.db a.db-wal", "a.db", {}, "a.db:replace a.db-wal:remove"),
        (OTHER, "a dist/a dist/b", "dist/a", {}, "a:keep dist/a:send dist/b:remove"),
        (OTHER, "dist/a", "dist/b", {}, "dist/a:keep dist/b:send"),
        (OTHER, "a.3f2a91c0.js", "a.77b0e1d4.js", {}, "a.3f2a91c0.js:remove a.77b0e1d4.js:send"),
        (GIVER, "a b", "a", {}, "a:send b:remove"),
        (GIVER, "a", "a", {"empty": {"a"}}, "a:send"),
        (GIVER, "a", "", {}, "a:ask"),
        (GIVER, "a", "b.log", {}, "a:ask b.log:send"),
        (GIVER, "maintenance.html", "", {}, "maintenance.html:ask"),
        (GIVER, "a", "", {"is_cleaned": True}, "a:keep"),
        (GIVER, "a", "", {"is_written": True}, "a:keep"),
        (GIVER, "a dist/a", "", {}, "a:keep dist/a:keep"),
        (GIVER, "a dist/a", "a", {}, "a:send dist/a:keep"),
        (GIVER, "dist/a", "dist/b", {}, "dist/a:remove dist/b:send"),
        (GIVER, ".env a", "a", {}, ".env:keep a:send"),
        (GIVER, ".env a", ".env a", {"empty": {".env"}}, ".env:keep a:send"),
        (GIVER, "a b", "a b", {"unfit": {"a"}}, "a:keep b:send"),
    ],
)
def test_each_file_gets_its_action(is_giver: bool, running: str, local: str, more: dict, wanted: str) -> None:
    facts = PathFacts("./app", {*local.split()}, {*running.split()}, {*running.split() * is_giver}, **more)
    assert decide_files(facts) == dict(one.split(":") for one in wanted.split())


@given(
    st.dictionaries(
        st.sampled_from(["x", "y", "a/x", "a/y", "a/b/x", "a/b/y", "ab/x"]), st.sampled_from(["ann", "bob", "git"])
    )
)
def test_a_record_gives_back_exactly_the_files_of_each_checkout(files: dict[str, str]) -> None:
    givers = {giver: {name for name in files if files[name] == giver} for giver in {*files.values()} - {"git"}}
    assert unpack_given(pack_given(givers, files.keys()), files) == givers


def test_a_folder_of_packages_is_one_entry() -> None:
    packages = {f"node_modules/{number}/index.js" for number in range(2000)}
    assert pack_given({"ann": packages}, packages | {"app.js"}) == {"ann": ("node_modules",)}
