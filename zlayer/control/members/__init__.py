"""The etcd members of a cluster with several servers. Each server runs an etcd process, and together they hold the
store."""

from zlayer.control.members.address import MemberAddress, follow_address
from zlayer.control.members.authority import MemberAuthority
from zlayer.control.members.local_member import (
    accept_invitation,
    finish_store_change,
    follow_authority,
    invite_server,
    leave_replaced_store,
    read_member,
    select_store,
    stop_member,
    update_address,
    with_host,
)
from zlayer.control.members.process import find_program
from zlayer.control.members.reach import find_paths
from zlayer.control.members.view import SINGLE_SERVER, cluster_view

__all__ = [
    "SINGLE_SERVER",
    "MemberAddress",
    "MemberAuthority",
    "accept_invitation",
    "cluster_view",
    "find_paths",
    "find_program",
    "finish_store_change",
    "follow_address",
    "follow_authority",
    "invite_server",
    "leave_replaced_store",
    "read_member",
    "select_store",
    "stop_member",
    "update_address",
    "with_host",
]
