"""How the answers of etcd's members become the state of the servers."""

from zlayer.control.members.upkeep import list_members
from zlayer.control.members.view import view_of
from zlayer.errors import StoreUnavailableError
from zlayer.store.etcd import messages_pb2 as pb
from zlayer.store.etcd.calls import ALARM, MEMBERS, STATUS


class HungDisk:
    """A client of three voters and a learner. As in etcd, all report their status, but `n1` and `n4` serve no read."""

    async def call(self, method, _request, *, at="", timeout_s=None):
        if method is MEMBERS:
            members = (
                pb.Member(id=n, name=f"n{n}", client_urls=[f"https://n{n}:1"], is_learner=n == 4) for n in range(1, 5)
            )
            return method.answer(members=members)
        if method is STATUS:
            return method.answer(version="3.5.16", leader=2)
        if method is not ALARM and at in ("n1:1", "n4:1"):
            raise StoreUnavailableError(f"no answer within {timeout_s} s")
        return method.answer()


async def test_a_voter_that_stores_no_changes_does_not_count():
    view = view_of(await list_members(HungDisk()), str)
    assert [server.state for server in view.servers] == ["silent", "votes", "votes", "follows"]
    assert view.may_fail == 0
    assert view.message.startswith("the etcd of n1 runs, but stores no changes")
