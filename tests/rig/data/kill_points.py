"""Lets a node send SIGKILL to itself within a major upgrade, or within the change of a database's password."""

from rig.instance import Instance
from rig.waiting import DEADLINE_S

# The steps of an upgrade; the old version serves after a kill at the first ones, the new one after the others
BEFORE_SWITCH = (
    *("PostgreSQL {major} starts beside", "stops", "its databases are copied"),
    *("checked", "its volumes are exchanged", "exchanged"),
)
AFTER_SWITCH = ("revision stored", "starts with")
PASSWORD_POINTS = ("password not set", "password set")

_HOOKS = """
import asyncio, os, pathlib
from zlayer.data.databases.logins import Logins
from zlayer.data.databases.upgrade_switches import UpgradeSwitch as Switch
def reach(point):
    wanted = pathlib.Path({file!r})
    if wanted.exists() and point.startswith(wanted.read_text()):
        wanted.unlink()
        if "copied" in point:
            asyncio.get_running_loop().call_later(1.5, os.kill, os.getpid(), 9)
        else:
            os.kill(os.getpid(), 9)
def report(method, point, before=""):
    async def run(self, *words, **fields):
        reach(before)
        result = await method(self, *words, **fields)
        reach(point or "".join(words[1:2]))
        return result
    return run
Switch.advance = report(Switch.advance, "")
Switch._give, Switch._switch = report(Switch._give, "exchanged"), report(Switch._switch, "revision stored")
Logins._set = report(Logins._set, "password set", before="password not set")
"""


def prepare_kills(node: Instance) -> None:
    """Let `kill_at` work from the node's next start on."""
    node.preparation = _HOOKS.format(file=str(node.base / "kill"))


def kill_at(node: Instance, point: str) -> None:
    """Let the node kill itself when it next reaches the point."""
    (node.base / "kill").write_text(point)


def wait_for_kill(node: Instance) -> None:
    """Wait until the node has killed itself."""
    assert node.server is not None
    assert node.server.wait(timeout=DEADLINE_S) == -9
