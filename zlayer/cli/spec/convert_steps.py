"""Lists the steps before the first deploy of a converted compose project. Skips those that are done on this machine."""

import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import msgspec

from zlayer.base.settings import SETTINGS, file_value
from zlayer.cli.connection import connect
from zlayer.cli.settings.installed import unit_settings
from zlayer.config import Config
from zlayer.convert import Needs
from zlayer.errors import ZlayerError
from zlayer.model.image_api import ImageView
from zlayer.spec import parse_reference


def first_steps(needs: Needs, server: str) -> list[str]:
    """Return shell commands, and lines for configuration files. `server`: the address of this node for other
    machines."""
    return [
        *setting_steps(needs),
        *_variable_steps(needs),
        *_gap_steps(needs),
        *_image_steps(needs, server),
        *needs.commands,
    ]


def describe_rights(settings: dict[str, tuple[str, ...]]) -> str:
    """Return those of the `allow_…` settings that the node lacks, in one line."""
    lines = [*setting_steps(Needs(settings=settings))][1:]
    return "; ".join(line.strip().removeprefix("allow_") for line in lines)


def setting_steps(needs: Needs) -> Iterator[str]:
    """Yield the settings that the node needs in addition, merged with its present ones."""
    try:
        config = unit_settings().config if needs.settings else Config()
    except ZlayerError:  # `zlayer config check` reports the mistake
        config = Config()
    current_values = {
        setting.name: file_value(config, setting) for setting in SETTINGS if setting.name in needs.settings
    }
    lines = []
    for name, values in needs.settings.items():
        current = current_values.get(name)
        if not values:
            lines += [] if current in (True, "true") else [f"{name}: true"]
            continue
        current_list = [str(entry) for entry in current] if isinstance(current, list | tuple) else []
        missing = [value for value in values if not any(_covers(name, entry, value) for entry in current_list)]
        if missing:
            lines.append(f"{name}: [{', '.join(dict.fromkeys((*current_list, *missing)))}]")
    if lines:
        yield "# in /etc/zlayer/config.yaml, and then: systemctl reload zlayer"
        yield from (f"    {line}" for line in lines)


def _covers(setting: str, entry: str, value: str) -> bool:
    """Return whether an entry of a list setting allows the value. A folder also allows its subfolders."""
    if setting == "allow_host_path":
        return Path(os.path.realpath(value)).is_relative_to(os.path.realpath(entry))  # as the node compares them
    return entry in (value, "ALL")


def _variable_steps(needs: Needs) -> Iterator[str]:
    """Yield the variables that are missing in the file for `$E:NAME`."""
    file = Path("/etc/zlayer/workload.env")
    try:
        text = file.read_text(errors="replace")
    except OSError:
        text = ""
    missing = [name for name in needs.variables if f"{name}=" not in text]
    if missing:
        yield f"# in {file}, with their values:"
        yield from (f"    {name}=" for name in missing)


def _gap_steps(needs: Needs) -> Iterator[str]:
    """Yield the values that are missing in the deployment file."""
    if needs.gaps:
        yield "# in the deployment file, add the values that these texts lack:"
        yield from (f"#   {gap}" for gap in needs.gaps)


def _image_steps(needs: Needs, server: str) -> Iterator[str]:
    """Yield the commands that build the project's own images and send them to the node, unless it has them."""
    stored = _stored_images(needs) if needs.images else set()
    missing = [(service, image) for service, image in needs.images if image not in stored]
    if missing:
        push = "zlayer push -"
        if shutil.which("docker") is None:
            yield "# in the project's folder on the machine that has docker:"
            push = f"ssh root@{server} {push}"
        yield f"docker compose build {' '.join(service for service, _ in missing)}"
        yield f"docker save {' '.join(image for _, image in missing)} | {push}"


def _stored_images(needs: Needs) -> set[str]:
    """Return the project's images that the node has; none when no node answers."""
    try:
        views = msgspec.json.decode(connect().raw("GET", "/api/v1/images"), type=list[ImageView])
        stored_keys = {_image_key(view.name) for view in views}
    except (ZlayerError, msgspec.DecodeError):
        return set()
    return {image for _, image in needs.images if _image_key(image) in stored_keys}


def _image_key(image: str) -> tuple[str, str, str]:
    reference = parse_reference(image)
    return reference.registry, reference.repository or reference.path, reference.wanted
