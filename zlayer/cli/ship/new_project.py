"""Completes the services of a new project for its server, and then makes the text of their deployment file."""

import msgspec

from zlayer.cli.ship.address_site import add_address_site
from zlayer.cli.ship.deployed import read_deployed
from zlayer.cli.ship.deployment_file import FILE, KEEP_FILES, Source
from zlayer.cli.ship.kinds.kind import NewProject, Reading
from zlayer.cli.ship.older_servers import lacks_compose_fields
from zlayer.convert import check_host, deployment_name
from zlayer.spec import write_plain

SERVICE = "web"


def describe_endpoint(reading: Reading) -> dict[str, object]:
    """Return the first fields of the public endpoint. Without a host, it has plain HTTP. Raises InvalidError."""
    if hosts := reading.find_hosts(True) if reading.find_hosts is not None else ():
        return {"name": SERVICE, "protocol": "https", "host": check_host(hosts[-1])}
    return {"name": SERVICE, "protocol": "http"}


def complete_project(project: NewProject, reading: Reading) -> Source:
    """Return the project with its deployment file. Raises ApiError."""
    client, name, path = reading.client, deployment_name(project.folder.name), project.folder / FILE
    services, remarks = [*project.services.values()], project.remarks

    def write() -> Source:
        text = write_plain({"version": "v1", "deployment": name, "services": project.services}, is_short=True)
        text = f"{project.header}\n{text}" if project.header else text
        return Source(path, text, reading.file, remarks, files={path: text, **project.files})

    if client is None:
        return write()
    remarks += add_address_site(client, services[0]["endpoints"])
    deployed = read_deployed(client, name, "", "")
    if (keeping := [one for one in services if KEEP_FILES in one]) and lacks_compose_fields(client, write(), deployed):
        for service in keeping:
            del service[KEEP_FILES]
    return msgspec.structs.replace(write(), deployed=deployed)
