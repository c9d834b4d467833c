"""Converts `volumes`, `tmpfs`, `configs` and `secrets` of a service to volumes and files."""

import contextlib
import posixpath
import re
import shlex
import zlib
from collections.abc import Callable, Mapping
from pathlib import PurePosixPath
from typing import Any

import msgspec

from zlayer.config import Config
from zlayer.convert.compose_tree import Item
from zlayer.convert.project import Reader
from zlayer.convert.service_draft import ServiceDraft
from zlayer.convert.value_sources import PLACEHOLDER
from zlayer.errors import NotServedError
from zlayer.model.deployment import ANONYMOUS, ZONE_FILE_LABEL
from zlayer.spec import translate

Lister = Callable[[str], list[str] | None]  # the names in a folder, or None if the path is no folder

_MAX_FILE_BYTES = 65_536  # maximum size of a file that is copied to the deployment file
_MAX_FILES = 16  # maximum number of files in a folder that is copied
_NOT_IN_NAMES = re.compile(r"[^A-Za-z0-9_.-]+")
_SOCKETS = ("/var/run/docker.sock", "/run/docker.sock")
_CLOCK = ("/etc/localtime", "/etc/timezone")
_USUAL_DEVICES = ("/dev/urandom", "/dev/random", "/dev/null", "/dev/zero")  # in every container
_ZONE = re.compile(r"[A-Za-z]+(?:/[A-Za-z0-9_+-]+)*")
_OWN_FOLDERS = (Config().data_dir, Config().run_dir, Config().config_dir)
_LIVE = re.compile(r"/(?:var/log|var/run|run|proc|sys|dev)/")  # programs of the machine change the files there
_PRIVATE_KEY = "PRIVATE KEY-----"
_SQLITE = b"SQLite format 3\0"
_DATA_FILE = re.compile(r"\.(?:db|csv|log)$|(?:data|state|users|db|store)\.\w+$")  # decides only about copies
_CONFIGURATION = ("/docker-entrypoint", "/etc/nginx", "/etc/prometheus", "/etc/grafana", "/etc/loki")  # only read


class Disk(msgspec.Struct, frozen=True):
    """Access to the files of the machine that has the compose file."""

    read: Reader
    list: Lister


class Mount(msgspec.Struct, frozen=True):
    """One entry of `volumes`, in short or long form."""

    target: str
    source: str = ""
    kind: str = "volume"  # bind, volume, tmpfs
    read_only: bool = False
    size: str = ""
    subpath: str = ""  # the folder inside the volume that is mounted
    mode: str = ""  # of a tmpfs


def add_mounts(draft: ServiceDraft, disk: Disk) -> None:
    """Convert the volumes and files of a service."""
    volumes = draft.get("volumes")
    for item in volumes.items if volumes else ():
        mount = _mount(item)
        mount = msgspec.structs.replace(mount, source=draft.project.at_home(mount.source))
        if not mount.target.startswith("/") or mount.target == "/":
            text = f"{item.text or mount.target} was left out: its target is not an absolute path"
            draft.add_remark(item, "volumes", text)
        elif mount.kind not in ("bind", "volume", "tmpfs"):
            text = (
                f"{mount.target} was left out: mounts of type {mount.kind} are not supported; copy the files into the "
                "image"
            )
            draft.add_remark(item, "volumes", text)
        elif mount.kind == "bind":
            _add_bind(draft, item, mount, disk)
        else:
            _add_volume(draft, item, mount)
    tmpfs = draft.get("tmpfs")
    for item in tmpfs.items if tmpfs else ():
        target, _, text = item.text.partition(":")
        options = {key: value for key, _, value in (option.partition("=") for option in text.split(","))}
        owner = f"{options.get('uid', 0)}:{options.get('gid', 0)}" if {"uid", "gid"} & options.keys() else ""
        mode, size = options.get("mode", ""), translate.memory(options.get("size", ""))
        found = {"tmpfs": True, "target": target, "size": size, "mode": mode and mode[-4:].zfill(4), "owner": owner}
        found["read_only"] = "ro" in options
        draft.add_item("volumes", {key: value for key, value in found.items() if value}, item)
    _add_texts(draft, disk, "configs")
    _add_texts(draft, disk, "secrets")


def _mount(item: Item) -> Mount:
    if item.map:
        parts = {key: below.text for key, below in item.map.items()}
        options = {
            key: below.text for name in ("tmpfs", "volume") for key, below in item.map.get(name, Item({})).map.items()
        }
        return Mount(
            target=parts.get("target", ""),
            source=parts.get("source", ""),
            kind=parts.get("type", "volume"),
            read_only=parts.get("read_only") == "true",
            size=options.get("size", ""),
            subpath=options.get("subpath", ""),
            mode=options.get("mode", ""),
        )
    source, colon, rest = item.text.partition(":")
    if not colon:
        return Mount(target=source)
    target, _, mode = rest.partition(":")
    kind = "bind" if source[:1] in ("/", ".", "~") else "volume"
    return Mount(target=target, source=source, kind=kind, read_only="ro" in mode.split(","))


def _add_volume(draft: ServiceDraft, item: Item, mount: Mount) -> None:
    found: dict[str, Any] = {"target": posixpath.normpath(mount.target)}
    if mount.kind == "tmpfs":
        found = {"tmpfs": True, **found}
        if re.fullmatch("0o?[0-7]{1,4}|[1-9][0-9]{0,3}", mount.mode):  # a number of YAML: octal only with a leading 0
            found["mode"] = f"{int(mount.mode, 8 if mount.mode[0] == '0' else 10) & 0o7777:04o}"
    else:
        declared = draft.project.volumes.get(mount.source, Item({}))
        if declared.map.get("external", Item(value=False)).text == "true":
            text = f"the volume {mount.source} is empty at first: `zlayer volume restore` copies Docker's data"
            draft.add_remark(declared, "volumes", text)
        options = {key: one.text for key, one in declared.map.get("driver_opts", Item({})).map.items()}
        if "bind" in options.get("o", "").split(",") and options.get("device"):
            _mount_from_node(draft, item, mount, draft.project.path(options["device"], declared))
            return
        if options:
            source = f" ({options['device']})" if options.get("device") else ""
            text = (
                f"the driver_opts of volume {mount.source} were left out: mount its source{source} on the node, and "
                "write that folder as host"
            )
            draft.add_remark(declared, "volumes", text)
        found = {"name": _volume_name(mount.source or _name_anonymous(draft, found["target"])), **found}
        found |= {"subpath": posixpath.normpath(mount.subpath)} if mount.subpath.strip("./") else {}
    if size := translate.memory(mount.size):
        found["size"] = size
    _add_mount(draft, item, mount, found)


def _name_anonymous(draft: ServiceDraft, target: str) -> str:
    """Return the name of a volume without one: from the last part of its path, unless another one has that, too."""
    mounts = [_mount(item) for item in draft.compose.map["volumes"].items]
    others = {posixpath.normpath(one.target) for one in mounts if one.kind == "volume" and not one.source} - {target}
    if all(posixpath.basename(other) != posixpath.basename(target) for other in others):
        return f"{draft.name}-{posixpath.basename(target)}"
    return f"{ANONYMOUS}{draft.name[:40]}-{zlib.crc32(f'{draft.name}{target}'.encode()):08x}"


def _add_mount(draft: ServiceDraft, item: Item, mount: Mount, found: dict[str, Any]) -> None:
    direct = draft.project.direct
    scale = {} if direct is not None and direct.copies_files else draft.fields.get("scale", {})
    if mount.read_only:
        found["read_only"] = True
    elif "source" in found and scale.get("mode") == "per_node":
        found["per_replica"] = True
    elif "tmpfs" not in found and scale.get("replicas", 1) > 1:
        found["shared"] = True
    if found not in draft.fields.get("volumes", ()):  # Docker accepts a line that is there twice
        draft.add_item("volumes", found, item)


def _add_bind(draft: ServiceDraft, item: Item, mount: Mount, disk: Disk) -> None:
    """Convert a bind mount. A path of the project becomes a `source`. Of the machine's other paths, small texts are
    copied to the deployment file, and folders are mounted from the node."""
    if mount.source in _SOCKETS:
        draft.add_remark(item, "volumes", f"{mount.source} was left out: containers do not run in Docker here")
        return
    if mount.target in _CLOCK:
        is_remote = draft.project.direct is not None and draft.project.direct.is_remote
        zone = draft.running_env.get("TZ", "") if is_remote else ""  # the next sender may be in another zone
        zone = zone or (disk.read("/etc/timezone") or b"").decode(errors="replace").strip()
        if "TZ" not in draft.fields.get("env", {}) and _ZONE.fullmatch(zone) is not None:
            draft.set_field("env.TZ", zone, item)
        elif "TZ" not in draft.fields.get("env", {}):
            draft.add_remark(item, "volumes", f"{mount.target} was left out: write the time zone as TZ in env")
        if mount.target == _CLOCK[0] and "TZ" in draft.fields.get("env", {}):  # the image may have no zone files
            draft.set_field("labels", {**draft.fields.get("labels", {}), ZONE_FILE_LABEL: "true"}, item)
        return
    path = draft.project.path(mount.source, item)
    if path in _USUAL_DEVICES:
        return  # such as /dev/urandom:/dev/random, which older kernels needed
    if path.startswith("/dev/") and path == mount.target and not path.startswith("/dev/shm"):  # noqa: S108
        draft.add_item("devices", {"path": path}, item)
        draft.require_setting("allow_device", path)
        return
    direct = draft.project.direct
    # What a folder contains later must not take a service away from its volume
    has_volume = direct is not None and (draft.name, posixpath.normpath(mount.target)) in direct.running_volumes
    is_relative = not mount.source.startswith("/")
    is_portable = is_relative or (direct is not None and (direct.is_remote or has_volume or not _exists(path, disk)))
    source = _find_source(draft, path, is_relative=is_relative) if is_portable else ""
    is_sent = source == "." or source.startswith("./")
    if not is_sent and (_LIVE.match(f"{path}/") or path == "/"):
        _mount_from_node(draft, item, mount, path)
        return
    if (is_sent or (source and has_volume)) and direct is not None and not direct.copies_files:
        _add_source(draft, item, mount, source, disk)
        return
    names = disk.list(path)
    raw = disk.read(path) if names is None else None
    is_read = mount.read_only or mount.target.startswith(_CONFIGURATION)
    is_data = raw is not None and not mount.read_only and (not raw or _DATA_FILE.search(path) is not None)
    if raw is not None and is_sent and (is_data or raw.startswith(b"#!") or _text_of(raw) is None):
        _add_source(draft, item, mount, source, disk)
    elif raw is not None and raw.startswith(_SQLITE) and not mount.read_only:
        _report_database(draft, item, mount)
    elif raw is not None and _text_of(raw) and not _may_copy(draft, path, mount.target):
        _keep_files(draft, item, mount.target)
    elif raw is not None:
        _add_file(draft, item, mount.target, raw, path)
        if is_data and _text_of(raw) is not None:
            text = f"{mount.target} is read-only here. If the app writes it, move it into a folder with a volume"
            draft.add_remark(item, "volumes", text)
    elif names and is_read and _add_files(draft, item, mount.target, path, disk):
        return
    elif not (is_sent or names or _is_mounted(draft, mount.target)) and _keep_files(draft, item, mount.target):
        draft.kept.append(path)
    elif is_sent or (source and (not names or (direct is not None and direct.is_remote))):
        _add_source(draft, item, mount, source, disk)
    else:
        _mount_from_node(draft, item, mount, path)


def _find_source(draft: ServiceDraft, path: str, *, is_relative: bool) -> str:
    """Return the path as a `source`; empty: it means a path of the node, such as /mnt/media."""
    relative, home = posixpath.relpath(path, draft.project.folder), draft.project.at_home("~")
    if relative.partition("/")[0] != "..":
        return f"./{relative}" if relative != "." else relative
    return relative if is_relative else f"~{path.removeprefix(home)}" if path.startswith(f"{home}/") else ""


def _exists(path: str, disk: Disk) -> bool:
    try:
        return disk.list(path) is not None or disk.read(path) is not None
    except OSError:
        return True


def _add_source(draft: ServiceDraft, item: Item, mount: Mount, source: str, disk: Disk) -> None:
    target, path = (
        posixpath.normpath(mount.target),
        posixpath.normpath(posixpath.join(draft.project.folder, draft.project.at_home(source))),
    )
    if draft.project.direct is not None and draft.project.direct.copies_files:
        if disk.list(path) or disk.read(path) is not None:
            where, why = f"{item.source}:{item.line}", "a node has an earlier release"
            raise NotServedError(f"{source} cannot be sent", where=where, why=why, fix="zlayer upgrade")
        _add_mount(draft, item, mount, {"name": _volume_name(source.replace("/", "--")) or "project", "target": target})
        return
    _add_mount(draft, item, mount, {"source": source, "target": target})
    draft.mounted[target] = path
    with contextlib.suppress(OSError):  # the command that sends the path reports it
        raw = disk.read(path)
        is_read = raw is None and (mount.read_only or target.startswith(_CONFIGURATION))
        texts = _read_texts(path, disk).values() if is_read else [_text_of(raw or b"")]
        draft.texts += filter(None, texts)
        is_setting = raw and not mount.read_only and _text_of(raw) and not _DATA_FILE.search(path)
        if is_setting and draft.project.direct is not None and draft.project.direct.git.is_tracked(path):
            why = "then an update needs no pause, and a mistake in the file causes no outage"
            draft.add_remark(item, "volumes", f"{source} counts as data. If the app only reads it, add `:ro`: {why}")


def _report_database(draft: ServiceDraft, item: Item, mount: Mount) -> None:
    """Report a database file as a step before the first deploy: the app would start, and lose its data at each one."""
    text = f"{mount.source} was left out: it is outside of the project, so each deploy would lose {mount.target}"
    draft.add_remark(item, "volumes", text)
    draft.commands.append(
        f"# let {draft.name} keep {posixpath.basename(mount.target)} in a folder such as /data, and add to the service "
        "`volumes: [{name: data, target: /data}]`; `zlayer volume restore` copies the existing file"
    )


def _mount_from_node(draft: ServiceDraft, item: Item, mount: Mount, path: str) -> None:
    has_own = any(f"{folder}/".startswith(f"{path.rstrip('/')}/") for folder in _OWN_FOLDERS)
    read_only = mount.read_only or has_own
    _add_mount(draft, item, msgspec.structs.replace(mount, read_only=read_only), {"host": path, "target": mount.target})
    text = f"{path} is mounted from the node" + " read-only" * (has_own and not mount.read_only)
    draft.add_remark(item, "volumes", f"{text}: it must exist there" if path != "/" else text)
    draft.require_setting("allow_host_path", path)


def _add_file(draft: ServiceDraft, item: Item, target: str, raw: bytes, path: str = "") -> None:
    """Add a file with its content, or a secret for a private key. `path`: where the key is on this machine."""
    text = _text_of(raw)
    if text is not None and _PRIVATE_KEY in text and path:
        _add_secret(draft, item, target, posixpath.basename(path), path)
        return
    if text is None:
        why = "it is not text, or larger than 64 KiB"
        advice = "If the app writes it, move it into a folder with a volume instead"
        draft.add_remark(item, "volumes", f"{target} was left out: copy it into the image, because {why}. {advice}")
        return
    draft.texts.append(text)
    draft.add_item("files", _file(target, text), item)


def _add_files(draft: ServiceDraft, item: Item, target: str, path: str, disk: Disk) -> bool:
    """Copy a folder with a few small text files. Return False, without changes, for any other folder."""
    try:
        texts = _read_texts(path, disk)
    except OSError:  # the user must not read a part of it
        return False
    if texts and not _may_copy(draft, path, target):
        _keep_files(draft, item, target)
        return True
    for name, text in texts.items():
        if not _may_copy(draft, posixpath.join(path, name), posixpath.join(target, name)):  # such as a link
            _keep_files(draft, item, posixpath.join(target, name))
            continue
        _add_file(draft, item, posixpath.join(target, name), text.encode(), posixpath.join(path, name))
    return bool(texts)


def _is_mounted(draft: ServiceDraft, target: str) -> bool:
    direct = draft.project.direct
    return direct is not None and (draft.name, posixpath.normpath(target)) in direct.running_mounts


def _may_copy(draft: ServiceDraft, path: str, target: str) -> bool:
    direct = draft.project.direct
    return direct is None or direct.may_copy(path, bool(_find_deployed(draft, target)))


def _find_deployed(draft: ServiceDraft, target: str) -> list[Mapping[str, str]]:
    """Return the deployed `files` that a mount at `target` has given, without those of the mounts inside it."""
    files = draft.project.direct.running_files.get(draft.name, ()) if draft.project.direct else ()
    lists = {key: draft.compose.map.get(key, Item([])).items for key in ("volumes", "configs", "secrets")}
    targets = [_mount(one).target if key == "volumes" else _target_of(one, key) for key in lists for one in lists[key]]
    inner = [one for one in targets if PurePosixPath(target) in PurePosixPath(one).parents]
    paths = ((file, PurePosixPath(file["target"])) for file in files)
    return [file for file, path in paths if path.is_relative_to(target) and not any(map(path.is_relative_to, inner))]


def _keep_files(draft: ServiceDraft, item: Item, target: str) -> bool:
    """Give the service the deployed files of a mount. Return whether there are any."""
    files = _find_deployed(draft, target)
    for file in files:
        draft.add_item("files", dict(file), item)
        draft.texts.append(file.get("content", ""))
    return bool(files)


def _target_of(item: Item, key: str) -> str:
    """Return the path in the container for an entry of `configs` or `secrets`."""
    target = (item.map.get("target") or item.map.get("source") or item).text
    return target if target.startswith("/") else f"{'/run/secrets' * (key == 'secrets')}/{target}"


def _read_texts(path: str, disk: Disk) -> dict[str, str]:
    """Return the files of a folder by relative path, or nothing if one is large or no text. Raises OSError."""
    texts: dict[str, str] = {}
    folders = [path]
    for folder in folders:  # the loop appends subfolders
        for inner in (posixpath.join(folder, name) for name in sorted(disk.list(folder) or ())):
            raw = disk.read(inner)
            text = _text_of(raw) if raw is not None else None
            if raw is None and disk.list(inner) is not None:
                folders.append(inner)
            elif text is None:
                return {}
            else:
                texts[posixpath.relpath(inner, path)] = text
            if len(texts) + len(folders) > _MAX_FILES or sum(map(len, texts.values())) > _MAX_FILE_BYTES:
                return {}
    return texts


def _add_texts(draft: ServiceDraft, disk: Disk, key: str) -> None:
    """Convert `configs` or `secrets`, which the project declares."""
    used = draft.get(key)
    for item in used.items if used else ():
        source = item.map["source"].text if "source" in item.map else item.text
        target = _target_of(item, key)
        declared = getattr(draft.project, key).get(source, Item({}))
        if key == "secrets":
            path = draft.project.path(declared.map["file"].text, declared) if "file" in declared.map else ""
            is_shared = declared.map.get("external", Item(value=False)).text == "true"
            name = declared.map.get("name", Item(source)).text if is_shared else source
            secret = _add_secret(draft, item, target, name, path, is_shared=is_shared)
            value = draft.project.variables.get(declared.map.get("environment", Item(None)).text)
            if value and not PLACEHOLDER.search(value):
                draft.secret_values[secret] = value
            continue
        raw: bytes | None = declared.map["content"].text.encode() if "content" in declared.map else None
        if "environment" in declared.map:
            value = draft.project.variables.get(declared.map["environment"].text)
            raw = value.encode() if value is not None else None
        if "file" in declared.map:
            path = draft.project.path(declared.map["file"].text, declared)
            raw, relative = disk.read(path), _find_source(draft, path, is_relative=True)
            is_sent = _is_mounted(draft, target) if raw is None else raw.startswith(b"#!") or _text_of(raw) is None
            if raw is None and _keep_files(draft, item, target):
                draft.kept.append(path)
                continue
            if is_sent and relative.startswith("./"):
                _add_source(draft, item, Mount(target, read_only=True), relative, disk)
                continue
            if raw and not _may_copy(draft, path, target):
                _keep_files(draft, item, target)
                continue
            if draft.project.direct is not None and _PRIVATE_KEY in (_text_of(raw or b"") or ""):
                _add_secret(draft, item, target, f"config-{source}", path)  # every reader sees `content`
                continue
        if raw is None:
            draft.add_remark(item, key, f"{source} was left out: its content was not found")
        else:
            _add_file(draft, item, target, raw)


def _add_secret(draft: ServiceDraft, item: Item, target: str, name: str, path: str, *, is_shared: bool = False) -> str:
    """Add a file with a secret and the command that stores it, and return its name, which all deployments share."""
    deployment = draft.secret_owner
    secret = re.sub(r"[^A-Za-z0-9_.-]+", "-", name if is_shared else f"{deployment}-{name}")
    draft.add_item("files", {"target": target, "secret": secret, "mode": "0444"}, item)
    origin = f" --from-file {shlex.quote(path)}" if path else ""
    draft.secret_files |= {secret: path} if path else {}
    draft.commands.append(f"zlayer secret set {secret}{origin} --grant {deployment}")
    return secret


def _file(target: str, text: str) -> dict[str, object]:
    mode = "0555" if text.startswith("#!") else "0444"
    return {"target": posixpath.normpath(target), "content": text, "mode": mode}


def _volume_name(text: str) -> str:
    return _NOT_IN_NAMES.sub("-", text).strip("-._")[:63].strip("-._")


def _text_of(raw: bytes) -> str | None:
    if len(raw) > _MAX_FILE_BYTES or b"\0" in raw:
        return None
    try:
        return raw.decode()
    except UnicodeDecodeError:
        return None
