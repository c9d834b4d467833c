"""Turns mounted folders of this machine into volumes, for a node that is another machine. Pure."""

import shlex
from collections.abc import Sequence
from typing import Any

import msgspec

from zlayer.config import SpecLimits
from zlayer.convert import Converted, Remark
from zlayer.convert.mounts import FolderNames
from zlayer.spec import Located, read_located, write_plain

_SETTING = "allow_host_path"


def with_kept_files(converted: Converted) -> Converted:
    """Return the converted project with `keep_files` for each service that runs until it is stopped."""
    whole = _plain(read_located(converted.text, source="", limits=SpecLimits()))
    for service in whole["services"].values():
        if service.get("rtype", "service") == "service":
            service["keep_files"] = True
    return msgspec.structs.replace(converted, text=write_plain(whole, is_short=True))


def with_volumes(converted: Converted, roots: Sequence[str]) -> Converted:
    """Return the converted project with a named volume for each mounted folder in or below one of `roots`.

    A volume starts empty. A remark has the command that fills it; for a folder that is only read, that command is
    needed before the first deploy.
    """
    whole = _plain(read_located(converted.text, source="", limits=SpecLimits()))
    volumes = [volume for service in whole["services"].values() for volume in service.get("volumes", ())]
    names = FolderNames(volume["name"] for volume in volumes if "name" in volume)
    commands: dict[str, str] = {}  # by folder
    written: set[str] = set()
    for volume in volumes:
        folder = volume.get("host", "")
        if any(f"{folder}/".startswith(f"{root}/") for root in roots):
            rest = {key: value for key, value in volume.items() if key != "host"}
            volume.clear()
            volume.update(name=names.of(folder), **rest)
            restore = f"zlayer volume restore {converted.deployment}/{volume['name']}"
            commands[folder] = f"tar -C {shlex.quote(folder)} -c . | {restore}"
            written |= set() if volume.get("read_only") else {folder}
    if not commands:
        return converted
    host_paths = tuple(path for path in converted.needs.settings.get(_SETTING, ()) if path not in commands)
    settings = {name: values for name, values in converted.needs.settings.items() if name != _SETTING}
    needs = msgspec.structs.replace(
        converted.needs,
        settings=settings | ({_SETTING: host_paths} if host_paths else {}),
        commands=(*converted.needs.commands, *(commands[folder] for folder in commands if folder not in written)),
    )
    remarks = tuple(_reword(remark, commands, written, converted.deployment) for remark in converted.remarks)
    return msgspec.structs.replace(converted, text=write_plain(whole, is_short=True), needs=needs, remarks=remarks)


def _reword(remark: Remark, commands: dict[str, str], written: set[str], deployment: str) -> Remark:
    """Return the remark about a folder's volume in place of the one about its mount."""
    folder = remark.text.partition(" is mounted from the node")[0]
    if folder not in commands:
        return remark
    copy = f"zlayer stop {deployment}; {commands[folder]} --replace; zlayer start {deployment}"
    text = f"{folder} is not on the node, so it became an empty volume"
    # A read-only folder has its copy command among the steps before the deploy
    text += f". To copy its files later: {copy}" if folder in written else ""
    return msgspec.structs.replace(remark, text=text)


def _plain(located: Located) -> Any:
    if isinstance(located.value, dict):
        return {key: _plain(value) for key, value in located.value.items()}
    return [_plain(item) for item in located.value] if isinstance(located.value, list) else located.value
