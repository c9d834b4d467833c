"""`zlayer cp` with the real API: both directions, and its error messages."""

from pathlib import Path

import pytest
from rig.instance import Instance
from rig.specs import web

pytestmark = pytest.mark.root


def test_files_and_folders_are_copied_in_and_out(shared: Instance, tmp_path: Path) -> None:
    shared.deploy(web(replicas=1))
    (tmp_path / "site/deep").mkdir(parents=True)
    (tmp_path / "site/deep/page").write_bytes(b"hello\n" * 500_000)
    (tmp_path / "site/deep/page").chmod(0o640)
    shared.zlayer("cp", f"{tmp_path}/site/.", "shop/web:/www")
    assert shared.get("/deep/page")[1] == b"hello\n" * 500_000
    shared.zlayer("cp", "shop/web/1:/www/deep", str(tmp_path / "back"))
    assert (tmp_path / "back/page").read_bytes() == (tmp_path / "site/deep/page").read_bytes()
    assert (tmp_path / "back/page").stat().st_mode & 0o777 == 0o640


WRONG = (
    (("shop/web:/no/such", "here"), 1, "/no/such does not exist in the container"),
    (("/no/such", "shop/web:/"), 1, "there is no /no/such on this machine"),
    (("/etc/hostname", "shop/web:/no/such/"), 1, "/no/such/ does not exist in the container"),
    (("/etc/hostname", "shop/web:/proc/x"), 1, "cannot write"),
    (("/etc/hostname", "shop/web/7:/"), 1, "shop/web has no replica 7"),
    (("/etc/hostname", "/tmp/x"), 2, "must be in a replica"),
    (("/etc/hostname", "shop:/tmp/x"), 2, "is not DEPLOYMENT/SERVICE[/REPLICA]"),
)


def test_a_failed_copy_is_explained(shared: Instance) -> None:
    shared.deploy(web(replicas=1))
    for words, code, text in WRONG:
        done = shared.zlayer("cp", *words, check=False)
        assert (done.returncode, text in done.stderr) == (code, True), done.stderr
