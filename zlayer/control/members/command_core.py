"""The command line and the files of a server's etcd. Pure."""

from pathlib import Path

from zlayer.config import StoreLimits
from zlayer.model.cluster import MemberRecord
from zlayer.model.etcd_versions_core import EtcdProgram

QUOTA_BYTES = 2 << 30  # etcd refuses writes beyond this size; a thousand services need about ten MiB
REQUEST_BYTES = 4 << 20  # a transaction as large as StoreLimits allows, including its overhead
# etcd keeps the entries since its last snapshot in memory. With the default of 3.4 and 3.5, 100,000, the reports of an
# idle cluster take over 400 MiB.
SNAPSHOT_ENTRIES = 5000


class MemberFiles:
    """The files in a member's folder."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.record = folder / "member.json"
        self.data = folder / "etcd"
        self.records = self.data / "member" / "snap" / "db"
        self.version = folder / "etcd.version"  # version of etcd that last used the data: MAJOR.MINOR.PATCH
        self.former = folder / "etcd.former"  # former data, while its records are copied into a new etcd
        self.diverged = folder / "etcd.diverged"  # the last data that differed from that of the other members
        self.outdated = folder / "etcd.outdated"  # data from a snapshot of the disk, until it is replaced
        self.log = folder / "etcd.log"
        self.pid = folder / "etcd.pid"
        self.authority = folder / "authority.pem"
        self.authority_key = folder / "authority.key"
        self.chain = folder / "member.pem"
        self.key = folder / "member.key"


def member_url(host: str, port: int) -> str:
    """Return the URL of a member, with brackets around an IPv6 address."""
    return f"https://[{host}]:{port}" if ":" in host else f"https://{host}:{port}"


def initial_member(record: MemberRecord) -> str:
    """Return NAME=URL, the format of etcd's `--initial-cluster`."""
    return f"{record.node}={member_url(record.host, record.peer_port)}"


def quota_option(record: MemberRecord) -> str:
    """Return the option that limits the size of a member's file.

    A learner has twice the quota. etcd cannot defragment a learner, so its file keeps its largest size. It must not
    stop writes for which the voters have space.
    """
    return f"--quota-backend-bytes={QUOTA_BYTES if record.is_first or record.is_voter else 2 * QUOTA_BYTES}"


def snapshot_option() -> str:
    """Return the option that limits a member's log in memory."""
    return f"--snapshot-count={SNAPSHOT_ENTRIES}"


def build_command(
    program: EtcdProgram,
    files: MemberFiles,
    record: MemberRecord,
    limits: StoreLimits,
    *,
    token: str = "",
    is_forced: bool = False,
) -> list[str]:
    """Return the command line of etcd.

    All options have the form `--name=value`, so that the process can be recognized by its data folder. `token`
    distinguishes clusters that the same server creates one after the other. With `is_forced`, the member removes all
    others.
    """
    if program.version >= (3, 6, 0):
        skip_address, check_data = "peer-skip-client-san-verification", ("feature-gates", "InitialCorruptCheck=true")
    else:
        skip_address = "experimental-peer-skip-client-san-verification"
        check_data = "experimental-initial-corrupt-check", "true"
    # safe, because etcd requires client certificates
    anywhere = "::" if ":" in record.host else "0.0.0.0"  # noqa: S104
    options = {
        "name": record.node,
        "data-dir": files.data,
        "listen-client-urls": member_url(anywhere, record.store_port),
        "advertise-client-urls": member_url(record.host, record.store_port),
        "listen-peer-urls": member_url(anywhere, record.peer_port),
        "initial-advertise-peer-urls": member_url(record.host, record.peer_port),
        "initial-cluster": ",".join(record.began_with),
        "initial-cluster-state": "new" if record.is_first and not record.others else "existing",
        "initial-cluster-token": token or record.cluster,
        "client-cert-auth": "true",
        "trusted-ca-file": files.authority,
        "cert-file": files.chain,
        "key-file": files.key,
        "peer-client-cert-auth": "true",
        "peer-trusted-ca-file": files.authority,
        "peer-cert-file": files.chain,
        "peer-key-file": files.key,
        # packets may come from another address; a certificate of the members' own authority is sufficient proof
        skip_address: "true",
        check_data[0]: check_data[1],  # a member whose data differs from the others does not start
        "pre-vote": "true",  # a member that was disconnected does not force an election when it returns
        "auto-compaction-mode": "revision",
        "auto-compaction-retention": limits.keep_revisions,
        "max-txn-ops": limits.max_txn_operations,
        "max-request-bytes": REQUEST_BYTES,
        "logger": "zap",
        "log-outputs": "stderr",
        "log-level": "warn",
        **({"force-new-cluster": "true"} if is_forced else {}),
    }
    words = (f"--{name}={value}" for name, value in options.items())
    return [program.path, *words, quota_option(record), snapshot_option()]
