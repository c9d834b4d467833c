"""Backups of the cluster's state: created while it runs, verified by opening them again, restored on any machine."""

from zlayer.backup.backups import Backups
from zlayer.backup.collector import BackupsCollector, DataBackupsCollector, StandbysCollector
from zlayer.backup.data_backups import DataBackups
from zlayer.backup.data_core import BACKUP_CONTENT, find_data_problems, restored_name
from zlayer.backup.data_restores import DataRestores
from zlayer.backup.data_schedule import DataSchedule
from zlayer.backup.install_state import finish_restore
from zlayer.backup.major_upgrades import MajorUpgrades
from zlayer.backup.major_upgrades_core import describe_upgrade
from zlayer.backup.recovery_key import read_key, read_key_file, write_key
from zlayer.backup.repositories import DataTargets, repository_password
from zlayer.backup.restore import Restored, restore
from zlayer.backup.sandbox import OpenedBackup, open_backup
from zlayer.backup.standby_parts import StandbyParts
from zlayer.backup.standbys import Standbys
from zlayer.backup.state_uploads import StateUploads
from zlayer.backup.storage import is_opened_by, read_view
from zlayer.backup.upgrade_switches import Author, UpgradeParts

__all__ = [
    "BACKUP_CONTENT",
    "Author",
    "Backups",
    "BackupsCollector",
    "DataBackups",
    "DataBackupsCollector",
    "DataRestores",
    "DataSchedule",
    "DataTargets",
    "MajorUpgrades",
    "OpenedBackup",
    "Restored",
    "StandbyParts",
    "Standbys",
    "StandbysCollector",
    "StateUploads",
    "UpgradeParts",
    "describe_upgrade",
    "find_data_problems",
    "finish_restore",
    "is_opened_by",
    "open_backup",
    "read_key",
    "read_key_file",
    "read_view",
    "repository_password",
    "restore",
    "restored_name",
    "write_key",
]
