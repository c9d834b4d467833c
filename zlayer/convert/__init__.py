"""Converts compose files to deployment files, with remarks about everything that has no equivalent."""

from zlayer.convert.compose import Converted, convert
from zlayer.convert.dockerfile import exposed_ports
from zlayer.convert.dotenv import Substitution, read_env_file, write_env_line
from zlayer.convert.mounts import Disk
from zlayer.convert.needs import Needs
from zlayer.convert.project import Direct, named_files, usual_files
from zlayer.convert.proxies.hosts import check_host
from zlayer.convert.remarks import Remark
from zlayer.convert.service_draft import deployment_name, service_name
from zlayer.convert.to_compose import to_compose

__all__ = [
    "Converted",
    "Direct",
    "Disk",
    "Needs",
    "Remark",
    "Substitution",
    "check_host",
    "convert",
    "deployment_name",
    "exposed_ports",
    "named_files",
    "read_env_file",
    "service_name",
    "to_compose",
    "usual_files",
    "write_env_line",
]
