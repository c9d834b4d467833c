"""Which versions of etcd may store a cluster's state, upgrade data, or work in one cluster. Pure.

According to etcd's changelogs: 3.5.0 to 3.5.2 lose data when they are killed. Before 3.4.22 and 3.5.5, a single member
can lose acknowledged writes. In 3.4.20, 3.4.21 and 3.5 before 3.5.6, the data of members can differ. Outdated reads
after a pause were fixed in 3.4.42 and 3.5.28. No decision here depends on an unguarded read, so older versions only
cause a warning.
"""

import re
from collections.abc import Collection
from typing import NamedTuple, TypeAlias

from zlayer.errors import HostError, JoinRefusedError

Version: TypeAlias = tuple[int, int, int]

OLDEST = (3, 4, 22)
LOSES_WRITES = ((3, 5, 0), (3, 5, 5))
FIXED_IN = {(3, 4): 42, (3, 5): 28}  # first patch of each minor version without known problems
# The first patch whose data the next minor version reads correctly. etcd 3.6 reads the list of members from another
# place than 3.5, which repairs that copy since 3.5.32. Otherwise, voters become learners and removed members return.
FIRST_UPGRADABLE = {(3, 5): 32}


class EtcdProgram(NamedTuple):
    """An installed etcd."""

    path: str
    version: Version
    doubt: str = ""  # why an operator should replace this version

    @property
    def version_text(self) -> str:
        """The version as MAJOR.MINOR.PATCH."""
        return show_version(self.version)


def read_version(text: str) -> Version:
    """Parse the output of `etcd --version`. Raises HostError."""
    match = re.search(r"etcd Version: (\d+)\.(\d+)\.(\d+)", text)
    if match is None:
        raise HostError("the version of etcd is unknown", why=text.strip()[:200] or "etcd --version printed nothing")
    major, minor, patch = map(int, match.groups())
    return major, minor, patch


def parse_version(text: str) -> Version | None:
    """Return the version at the start of a text such as `3.5.16`, or None."""
    match = re.match(r"(\d+)\.(\d+)\.(\d+)", text)
    return None if match is None else (int(match[1]), int(match[2]), int(match[3]))


def show_version(version: Version) -> str:
    """Return MAJOR.MINOR.PATCH."""
    return ".".join(map(str, version))


def find_version_problem(version: Version, program: str) -> str:
    """Return a warning about a version; empty: none. Raises HostError for a version that must not be used."""
    shown = show_version(version)
    if version < OLDEST or LOSES_WRITES[0] <= version <= LOSES_WRITES[1]:
        raise HostError(
            f"etcd {shown} must not be used for a cluster's state",
            where=program,
            why="it is known to lose acknowledged writes" if version > OLDEST else "it is too old",
            fix="install etcd 3.4.23 or later, or 3.5.6 or later",
        )
    fixed_patch = FIXED_IN.get(version[:2])
    if fixed_patch is not None and version[2] < fixed_patch:
        return f"etcd {shown} lacks bug fixes of {version[0]}.{version[1]}.{fixed_patch}"
    return ""


def step_between(before: Version, after: Version) -> str:
    """Return the version that has to run between these two. Empty: none.

    etcd supports upgrades by one minor version at a time. It refuses downgrades itself.
    """
    major, minor, patch = before
    if after[:2] <= (major, minor):
        return ""
    if patch >= FIRST_UPGRADABLE.get((major, minor), 0):
        minor += 1
        if after[:2] == (major, minor):
            return ""
    needed = FIRST_UPGRADABLE.get((major, minor))
    return f"{major}.{minor}" if needed is None else f"{major}.{minor}.{needed} or a later {major}.{minor}"


def check_data(before: Version, program: EtcdProgram) -> None:
    """Raise HostError when a program must not use data that was last written by the version `before`."""
    step = step_between(before, program.version)
    if step:
        new = program.version_text
        raise HostError(
            f"etcd {new} cannot read this server's state",
            where=program.path,
            why=f"etcd {show_version(before)} wrote it last",
            fix=f"install etcd {step} on every server; when all of them run it, install {new}",
        )


def find_required_version(members: Collection[Version], joining: Version) -> str:
    """Return the version that a server has to install before it can join members with these versions. Empty: none."""
    oldest = min(members, default=joining)
    if joining[:2] >= oldest[:2] and not step_between(oldest, joining):
        return ""
    return f"{oldest[0]}.{oldest[1]}"


def check_joining_version(members: Collection[str], etcd: str) -> None:
    """Raise JoinRefusedError for a version of etcd that would not start together with the members' versions. An empty
    version is not known."""
    joining, versions = parse_version(etcd), list(filter(None, map(parse_version, members)))
    if joining is not None and (needed := find_required_version(versions, joining)):
        raise JoinRefusedError(
            f"the servers of this cluster run etcd {show_version(min(versions))}, this machine has {etcd}",
            why="they cannot work together",
            fix=f"use the same distribution on all servers; or install etcd {needed} in /usr/local/bin "
            "on this machine, from https://github.com/etcd-io/etcd/releases, and run the command again",
        )
