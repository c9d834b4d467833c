"""The data of services and of the cluster: volumes, backups, standbys. Runs on servers; nodes do the work."""

from zlayer.data.backups.data_backups import DataBackups
from zlayer.data.backups.data_core import BACKUP_CONTENT, find_data_problems
from zlayer.data.backups.data_exchanges import check_restored_passwords
from zlayer.data.backups.data_restores import DataRestores
from zlayer.data.backups.data_schedule import DataSchedule
from zlayer.data.backups.repositories import DataTargets, repository_password
from zlayer.data.backups.state_uploads import StateUploads
from zlayer.data.build import Data, DataParts, Moments, build_data
from zlayer.data.collector import BackupsCollector, DataBackupsCollector, StandbysCollector
from zlayer.data.databases.access import describe_commands, read_login, require_database
from zlayer.data.databases.major_upgrades import MajorUpgrades
from zlayer.data.databases.major_upgrades_core import describe_upgrade, find_undo_losses
from zlayer.data.databases.upgrade_switches import Author
from zlayer.data.images.image_problems import find_image_problems
from zlayer.data.images.image_problems_core import describe_lacking
from zlayer.data.images.server_use import complete_image_use
from zlayer.data.node_calls import NodeImages, save_memory
from zlayer.data.standby.standby_parts import StandbyParts
from zlayer.data.standby.standbys import Standbys
from zlayer.data.state.backups import Backups
from zlayer.data.state.fetch import fetch_branch, open_for_reading
from zlayer.data.state.install_state import finish_restore
from zlayer.data.state.recovery_key import read_key, read_key_file, write_key
from zlayer.data.state.restore import Restored, restore
from zlayer.data.state.sandbox import OpenedBackup, open_backup
from zlayer.data.state.storage import is_opened_by, read_view
from zlayer.data.state.succession import is_rehearsing, note_writer
from zlayer.data.state.succession_core import StateSource
from zlayer.data.volumes.collector import VolumeCopiesCollector
from zlayer.data.volumes.standby_copies import StandbyCopies
from zlayer.data.volumes.volume_moves import VolumeMoves
from zlayer.data.volumes.volumes import Volumes
from zlayer.model.storage.data import restored_name

__all__ = [
    "BACKUP_CONTENT",
    "Author",
    "Backups",
    "BackupsCollector",
    "Data",
    "DataBackups",
    "DataBackupsCollector",
    "DataParts",
    "DataRestores",
    "DataSchedule",
    "DataTargets",
    "MajorUpgrades",
    "Moments",
    "NodeImages",
    "OpenedBackup",
    "Restored",
    "StandbyCopies",
    "StandbyParts",
    "Standbys",
    "StandbysCollector",
    "StateSource",
    "StateUploads",
    "VolumeCopiesCollector",
    "VolumeMoves",
    "Volumes",
    "build_data",
    "check_restored_passwords",
    "complete_image_use",
    "describe_commands",
    "describe_lacking",
    "describe_upgrade",
    "fetch_branch",
    "find_data_problems",
    "find_image_problems",
    "find_undo_losses",
    "finish_restore",
    "is_opened_by",
    "is_rehearsing",
    "note_writer",
    "open_backup",
    "open_for_reading",
    "read_key",
    "read_key_file",
    "read_login",
    "read_view",
    "repository_password",
    "require_database",
    "restore",
    "restored_name",
    "save_memory",
    "write_key",
]
