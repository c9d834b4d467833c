"""Completes the services of a new project for its server, and then makes the text of their deployment file."""

from pathlib import Path

import msgspec

from zlayer.cli.ship.addresses.address_site import add_address_site
from zlayer.cli.ship.addresses.kept_addresses import find_kept_site
from zlayer.cli.ship.deployed import Deployed, read_deployed
from zlayer.cli.ship.deployment_file import FILE, KEEP_FILES, Source
from zlayer.cli.ship.kinds.kind import NewProject, Reading
from zlayer.cli.ship.older_servers import lacks_compose_fields
from zlayer.convert import check_host, deployment_name
from zlayer.spec import write_plain

SERVICE = "web"


def read_deployed_folder(reading: Reading, folder: Path) -> Deployed:
    """Return the deployment that has the name of a project's folder. Raises ApiError."""
    return Deployed() if reading.client is None else read_deployed(reading.client, deployment_name(folder.name), "", "")


def describe_endpoint(reading: Reading, deployed: Deployed) -> dict[str, object]:
    """Return the first fields of the public endpoint, with the user's host or else the running ones. Without a host, it
    has plain HTTP. Raises InvalidError."""
    kept = find_kept_site(deployed)
    if hosts := reading.find_hosts(kept is None) if reading.find_hosts is not None else ():
        return {"name": SERVICE, "protocol": "https", "host": check_host(hosts[-1])}
    if kept is not None:
        return {"name": SERVICE, "protocol": kept.protocol, "host": [*kept.hosts] if kept.hosts[1:] else kept.hosts[0]}
    return {"name": SERVICE, "protocol": "http"}


def complete_project(project: NewProject, reading: Reading) -> Source:
    """Return the project with its deployment file. Raises ApiError."""
    client, name, path = reading.client, deployment_name(project.folder.name), project.folder / FILE
    services, remarks = [*project.services.values()], project.remarks

    def write() -> Source:
        text = write_plain({"version": "v1", "deployment": name, "services": project.services}, is_short=True)
        text = f"{project.header}\n{text}" if project.header else text
        files = {path: text, **project.files}
        return Source(path, text, reading.file, remarks, files=files, stated_ports=project.stated_ports)

    if client is None:
        return write()
    remarks += add_address_site(client, services[0]["endpoints"])
    deployed = project.deployed
    if (keeping := [one for one in services if KEEP_FILES in one]) and lacks_compose_fields(client, write(), deployed):
        for service in keeping:
            del service[KEEP_FILES]
    return msgspec.structs.replace(write(), deployed=deployed)
