"""Resolves a container's `user` in the image's own /etc/passwd and /etc/group (passwd(5)).

The files are opened with openat2(2) and RESOLVE_IN_ROOT, so a symbolic link in the image cannot lead outside its root.
"""

import os
from pathlib import Path

import msgspec

from zlayer.errors import ContainerStartError
from zlayer.node.runtime.linux.open_in_root import open_in_root

MAX_FILE_BYTES = 1 << 20  # limit for the image's passwd and group files, which are untrusted input
MAX_ID = 2**32 - 2


class Account(msgspec.Struct, frozen=True):
    """User and group ids for the kernel, and the home folder for $HOME."""

    uid: int
    gid: int
    groups: tuple[int, ...] = ()
    home: str = "/"


def read_account(root: Path, user: str | None, groups: tuple[str, ...] = ()) -> Account:
    """Resolve `user` and further `groups` in the mounted root. Raises ContainerStartError for a name that the image
    does not have."""
    group = read_in_root(root, "etc/group")
    account = resolve_account(user, read_in_root(root, "etc/passwd"), group)
    return msgspec.structs.replace(account, groups=(*account.groups, *(_group_id(name, group) for name in groups)))


def resolve_account(user: str | None, passwd: str, group: str) -> Account:
    """Resolve `uid|name[:gid|group]` to ids. Pure.

    A numeric user needs no entry in passwd; its group is 0 then. Without an explicit group, the user's own group and
    all groups that list the user apply.
    """
    wanted_user, _, wanted_group = (user or "0").partition(":")
    entry = None
    for fields in _entries(passwd, 6):
        if fields[0] == wanted_user or (wanted_user.isdecimal() and fields[2] == wanted_user):
            entry = fields
            break
    if entry is None and not wanted_user.isdecimal():
        raise ContainerStartError(
            f"the image has no user {wanted_user!r}",
            why="it is not in the image's /etc/passwd",
            fix="write a number, or a user that the image has",
        )
    uid = _number(wanted_user if entry is None else entry[2])
    gid = 0 if entry is None else _number(entry[3])
    groups: tuple[int, ...] = ()
    if wanted_group:
        gid = _group_id(wanted_group, group)
    elif entry is not None:
        groups = tuple(
            dict.fromkeys(_number(fields[2]) for fields in _entries(group, 4) if entry[0] in fields[3].split(","))
        )
    return Account(uid, gid, groups, entry[5] if entry is not None and entry[5] else "/")


def read_in_root(root: Path, name: str) -> str:
    """Return a file of the image as text; "" if it does not exist. Raises ContainerStartError when it cannot be
    read."""
    descriptor = os.open(root, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        try:  # O_NONBLOCK: the path may be a FIFO
            file = open_in_root(descriptor, name, os.O_RDONLY | os.O_NONBLOCK | os.O_NOCTTY)
        except (FileNotFoundError, NotADirectoryError):
            return ""
        except OSError as exc:
            raise ContainerStartError(f"cannot read /{name} of the image", why=exc.strerror or "") from exc
        try:
            return os.read(file, MAX_FILE_BYTES).decode("utf-8", errors="replace")
        except OSError as exc:  # the path is a folder
            raise ContainerStartError(f"cannot read /{name} of the image", why=str(exc)) from exc
        finally:
            os.close(file)
    finally:
        os.close(descriptor)


def _entries(text: str, min_fields: int) -> list[list[str]]:
    lines = (line.split(":") for line in text.splitlines() if line and not line.startswith("#"))
    return [fields for fields in lines if len(fields) >= min_fields and fields[2].isdecimal()]


def _group_id(name: str, group: str) -> int:
    for fields in _entries(group, 3):
        if fields[0] == name:
            return _number(fields[2])
    if name.isdecimal():
        return _number(name)
    raise ContainerStartError(
        f"the image has no group {name!r}",
        why="it is not in the image's /etc/group",
        fix="write a number, or a group that the image has",
    )


def _number(text: str) -> int:
    if not text.isdecimal() or int(text) > MAX_ID:
        raise ContainerStartError(f"{text!r} is not a valid user or group id", fix=f"use 0 to {MAX_ID}")
    return int(text)
