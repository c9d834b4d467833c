"""Passwords of a deployment appear in no output, log, process list or file that other users can read."""

import contextlib
import re
import secrets
import stat
from collections.abc import Iterator
from pathlib import Path

import pytest
from rig.instance import Instance
from rig.specs import web

pytestmark = pytest.mark.root

PASSWORD = secrets.token_hex(8)  # random: no other test on the machine uses this value
ENV = (
    f"{{DB_PASSWORD: {PASSWORD}x, DB_URL: 'postgres://shop:{PASSWORD}@db/shop', TOKEN: $E:API_TOKEN, PLAIN: shown, "
    "PASSWORD_FILE: /run/password}"
)


@pytest.mark.smoke
def test_a_password_is_shown_nowhere(shared: Instance) -> None:
    (shared.config / "workload.env").write_text(f"BAD: {PASSWORD}\nAPI_TOKEN='{PASSWORD}'\n")
    good = web(replicas=1).replace("    image:", f"    env: {ENV}\n    image:", 1)
    bad = re.sub("healthy_deadline: [0-9a-z]+", "healthy_deadline: 2s", good.replace("$E:API_TOKEN", "$E:BAD"))
    done = [shared.deploy(good), shared.deploy(bad, check=False), shared.deploy(good)]
    assert "BAD" in done[1].stderr
    done.append(shared.zlayer("exec", "shop/web", "--", "sh", "-c", 'test "$DB_PASSWORD" = "${TOKEN}x"'))
    page = shared.zlayer("describe", "shop/web")
    shown = [
        *done,
        page,
        *(shared.zlayer(*words) for words in (["status", "shop"], ["events"], ["get", "deployments"])),
    ]
    assert PASSWORD not in "".join(one.stdout + one.stderr for one in shown)
    assert PASSWORD not in shared.log.read_text()
    for piece in ("DB_PASSWORD …", "postgres://shop:…@db/shop", "TOKEN $E:API_TOKEN", "PLAIN shown", "/run/password"):
        assert piece in page.stdout
    assert shared.json("describe", "shop/web")["services"][0]["declared"]["env"]["DB_PASSWORD"] == f"{PASSWORD}x"
    command_lines = Path("/proc").glob("[0-9]*/cmdline")
    assert [path for path in (*command_lines, *readable_files(shared)) if has_password(path)] == []


def has_password(path: Path) -> bool:
    with contextlib.suppress(OSError):  # the process has exited
        return PASSWORD.encode() in path.read_bytes()
    return False


def readable_files(node: Instance) -> Iterator[Path]:
    """Yield all files that every user of the machine may read."""
    folders = [folder for folder in (node.data, node.run) if folder.stat().st_mode & stat.S_IXOTH]
    while folders:
        for path in folders.pop().iterdir():
            mode = path.lstat().st_mode
            if stat.S_ISDIR(mode) and mode & stat.S_IXOTH and not path.is_mount():
                folders.append(path)
            elif stat.S_ISREG(mode) and mode & stat.S_IROTH:
                yield path
