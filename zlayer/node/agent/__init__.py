"""The node's agent: runs the allocations that the servers assign to this node, checks their health and reports their
status."""

from zlayer.node.agent.agent import Agent
from zlayer.node.agent.continuous.replica_uploads import ReplicaUploads
from zlayer.node.agent.data.client_commands_core import open_prompt, print_dump, print_login
from zlayer.node.agent.data.dumps_core import count_keys, describe_table, find_method, save_command
from zlayer.node.agent.data.node_data import NodeData, fetch_state, list_snapshots
from zlayer.node.agent.data.node_upgrades import NodeUpgrades
from zlayer.node.agent.data.restic import lock_as
from zlayer.node.agent.data.restic_core import WRONG_PASSWORD
from zlayer.node.agent.data.snapshots_core import Snapshot, select_visible
from zlayer.node.agent.data.target_images import TargetImages
from zlayer.node.agent.data_plane import Proxy
from zlayer.node.agent.events import NodeEvents
from zlayer.node.agent.machine_meter import read_memory
from zlayer.node.agent.node_room import NodeRoom
from zlayer.node.agent.replica.state import KEPT_LOGS, StateFolder
from zlayer.node.agent.volumes.disk_notes import doubt_departures, has_disk_note
from zlayer.node.agent.volumes.folder_content import has_files
from zlayer.node.agent.volumes.leftovers import discard_leftovers
from zlayer.node.agent.volumes.node_volumes import NodeVolumes
from zlayer.node.agent.volumes.volume_copies import VolumeCopies, list_formers
from zlayer.node.agent.volumes.volume_mounts import disk_image_path, find_unknown_volumes
from zlayer.node.images import ImageUse

__all__ = [
    "KEPT_LOGS",
    "WRONG_PASSWORD",
    "Agent",
    "ImageUse",
    "NodeData",
    "NodeEvents",
    "NodeRoom",
    "NodeUpgrades",
    "NodeVolumes",
    "Proxy",
    "ReplicaUploads",
    "Snapshot",
    "StateFolder",
    "TargetImages",
    "VolumeCopies",
    "count_keys",
    "describe_table",
    "discard_leftovers",
    "disk_image_path",
    "doubt_departures",
    "fetch_state",
    "find_method",
    "find_unknown_volumes",
    "has_disk_note",
    "has_files",
    "list_formers",
    "list_snapshots",
    "lock_as",
    "open_prompt",
    "print_dump",
    "print_login",
    "read_memory",
    "save_command",
    "select_visible",
]
