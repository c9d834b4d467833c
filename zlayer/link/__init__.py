"""Calls between servers and nodes: gRPC with mutual TLS, and `Nodes`, by which a server has any node do its `work`."""

from zlayer.link.connection import Credentials
from zlayer.link.forwarded_calls import LocalNode
from zlayer.link.link_server import LinkServer, Members, is_own_removal
from zlayer.link.nodes import Nodes
from zlayer.link.order_acceptance_core import FollowedState
from zlayer.link.relay import Relay
from zlayer.link.reverse_calls import LogRequest
from zlayer.link.upstream import LinkUpstream

__all__ = [
    "Credentials",
    "FollowedState",
    "LinkServer",
    "LinkUpstream",
    "LocalNode",
    "LogRequest",
    "Members",
    "Nodes",
    "Relay",
    "is_own_removal",
]
