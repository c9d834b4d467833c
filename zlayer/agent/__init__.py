"""The node's agent: runs the allocations that the servers assign to this node, checks their health and reports their
status."""

from zlayer.agent.agent import Agent
from zlayer.agent.data.node_data import NodeData, fetch_state
from zlayer.agent.data.node_upgrades import NodeUpgrades
from zlayer.agent.data_plane import Proxy
from zlayer.agent.events import NodeEvents
from zlayer.agent.image_collector import ImageUse
from zlayer.agent.machine_meter import read_memory
from zlayer.agent.replica.state import StateFolder
from zlayer.agent.volumes.node_volumes import NodeVolumes
from zlayer.agent.volumes.volume_copies import VolumeCopies
from zlayer.agent.volumes.volume_mounts import find_unknown_volumes

__all__ = [
    "Agent",
    "ImageUse",
    "NodeData",
    "NodeEvents",
    "NodeUpgrades",
    "NodeVolumes",
    "Proxy",
    "StateFolder",
    "VolumeCopies",
    "fetch_state",
    "find_unknown_volumes",
    "read_memory",
]
