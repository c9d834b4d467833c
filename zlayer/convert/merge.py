"""Merges several declarations of a service as compose does, for `-f`, `include` and `extends`."""

import msgspec

from zlayer.convert.compose_tree import Item

_PAIRS = frozenset({"environment", "labels", "sysctls", "annotations", "args"})  # list of `key=value`, or map
_LISTS = frozenset({"env_file", "tmpfs", "dns", "dns_search", "dns_opt", "label_file"})  # list, or single value
_NAMES = frozenset({"depends_on", "networks"})  # list of names, or map
_REPLACED = frozenset({"command", "entrypoint", "test"})  # lists that are replaced, not merged


def normalize(service: Item) -> Item:
    """Return the service with keys that compose allows in several forms in one form, so that declarations can be
    merged."""
    entries = dict(service.map)
    for key in _PAIRS & entries.keys():
        entries[key] = _pairs(entries[key])
    for key in _NAMES & entries.keys():
        value = entries[key]
        if isinstance(value.value, list):
            names = {item.text: msgspec.structs.replace(item, value=None) for item in value.value if item.text}
            entries[key] = msgspec.structs.replace(value, value=names)
    for key in _LISTS & entries.keys():
        value = entries[key]
        if value.value is not None and not isinstance(value.value, list):
            entries[key] = msgspec.structs.replace(value, value=[value])
    build = entries.get("build")
    if build is not None and build.text:
        entries["build"] = msgspec.structs.replace(build, value={"context": build})
    elif build is not None and "args" in build.map:
        entries["build"] = msgspec.structs.replace(build, value={**build.map, "args": _pairs(build.map["args"])})
    return msgspec.structs.replace(service, value=entries)


def merge(base: Item, over: Item, key: str = "") -> Item:
    """Return `base` with the values of `over`: maps and lists are merged, single values replaced."""
    if over.tag == "!override":
        return over
    if isinstance(base.value, dict) and isinstance(over.value, dict):
        entries = dict(base.value)
        for name, value in over.value.items():
            if value.tag == "!reset":
                entries.pop(name, None)
            elif value.value is None and name in entries and key not in _PAIRS:
                # A key without a value does not change the earlier file; in `environment`, it means the shell's value
                continue
            else:
                entries[name] = merge(entries[name], value, name) if name in entries else value
        return msgspec.structs.replace(over, value=entries)
    if isinstance(base.value, list) and isinstance(over.value, list) and key not in _REPLACED:
        kept = {_identity(item, key): item for item in base.value}
        return msgspec.structs.replace(
            over, value=[*(kept | {_identity(item, key): item for item in over.value}).values()]
        )
    return over


def _identity(item: Item, key: str) -> str:
    """Return the text that identifies an item of a list: the target of a mount, else the whole value."""
    if key in ("volumes", "secrets", "configs") and "target" in item.map:
        return item.map["target"].text
    if key == "volumes" and item.text.count(":") >= 1:
        return item.text.split(":")[1]
    return str(item.plain)


def _pairs(item: Item) -> Item:
    if not isinstance(item.value, list):
        return item
    found: dict[str, Item] = {}
    for one in item.value:
        name, equals, value = one.text.partition("=")
        if name:
            written = one.written.removeprefix(f"{name}=")
            found[name] = msgspec.structs.replace(
                one, value=value if equals else None, is_variable=False, written=written
            )
            if one.unset and value == "" and equals:  # `NAME=${NAME}` without a value
                found[name] = msgspec.structs.replace(found[name], is_variable=len(one.unset) == 1)
    return msgspec.structs.replace(item, value=found)
