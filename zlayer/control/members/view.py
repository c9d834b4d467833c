"""The servers of the cluster, as shown by `zlayer cluster status`."""

from collections.abc import Callable, Sequence

from zlayer.control.members.voters_core import Member, count_spare_servers
from zlayer.model.cluster_api import ClusterView, ServerView
from zlayer.store import Store

SINGLE_SERVER = ClusterView(store="sqlite", may_fail=0)


async def cluster_view(store: Store, name_of: Callable[[str], str]) -> ClusterView:
    """Return the state of all servers. `name_of` returns a node's name from its ID. Raises StoreUnavailableError."""
    from zlayer.control.members.store import MemberStore  # imported here because gRPC takes 10 MB of memory

    assert isinstance(store, MemberStore)  # noqa: S101  # callers use SINGLE_SERVER for a store in SQLite
    return view_of(await store.members(), name_of)


def view_of(members: Sequence[Member], name_of: Callable[[str], str]) -> ClusterView:
    """Convert etcd's members. Pure."""
    spare = count_spare_servers(members)
    return ClusterView(
        store="etcd",
        may_fail=spare,
        servers=tuple(
            ServerView(
                name=name_of(member.node) if member.node else "",
                id=f"{member.id:x}",
                host=member.place.rpartition(":")[0].strip("[]"),
                state="silent" if not member.answers else "follows" if member.is_learner else "votes",
                is_leader=member.is_leader,
                version=member.version,
                size_bytes=member.size_bytes,
            )
            for member in sorted(members, key=lambda member: (member.is_learner, name_of(member.node)))
        ),
        message=_message(members, spare, name_of),
    )


def _message(members: Sequence[Member], spare: int, name_of: Callable[[str], str]) -> str:
    if any(member.is_full for member in members):
        return "it is full and accepts no writes until it has freed space, which takes some seconds"
    silent = sum(not member.answers for member in members)
    stuck = [name_of(member.node) for member in members if member.version and not member.answers]
    if stuck and len(stuck) == silent:
        fix = "check its disk and network with zlayer status"
        return f"the etcd of {', '.join(stuck)} runs, but stores no changes: {fix}"
    if silent:
        fix = "start zlayer serve there, or remove them with zlayer node rm"
        return f"{silent} of {len(members)} servers do not answer: {fix}"
    if spare == 0 and len(members) > 1:
        return "with one more server, it tolerates the loss of one: zlayer token create --server"
    return ""
