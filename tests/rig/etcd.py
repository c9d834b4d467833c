"""A separate etcd for tests, started as by zlayer, but with faster elections."""

import asyncio
import contextlib
import functools
import http.client
import json
import os
import signal
import ssl
import subprocess
from pathlib import Path

import msgspec

from rig.control.pebble import free_ports
from rig.waiting import DEADLINE_S, wait_until
from zlayer.config import StoreLimits
from zlayer.control.members.command_core import MemberFiles, build_command, initial_member
from zlayer.control.members.credentials import client_tls, make_authority, renew_certificate, write_authority
from zlayer.model.cluster import MemberRecord
from zlayer.model.etcd_versions_core import EtcdProgram, read_version
from zlayer.model.ids import NodeId
from zlayer.store.etcd import EtcdClient, EtcdStore, create_store
from zlayer.store.etcd import messages_pb2 as pb
from zlayer.store.etcd.calls import COMPACT, RANGE, TXN
from zlayer.store.protocol import FIRST_REVISION

HASTE = ["--heartbeat-interval=20", "--election-timeout=200"]
LIMITS = StoreLimits()


@functools.cache
def program_at(path: str) -> EtcdProgram:
    """Return an etcd program with its version."""
    output = subprocess.run([path, "--version"], capture_output=True, check=True, text=True, timeout=DEADLINE_S).stdout
    return EtcdProgram(path, read_version(output))


class Etcd:
    """One member of a cluster. It can be killed and started repeatedly."""

    def __init__(self, folder: Path, first: "Etcd | None" = None, program: str = "etcd") -> None:
        """`first`: a member of the cluster that this one joins through `set_initial_members`."""
        self.program = program
        self.files = MemberFiles(folder)
        store_port, peer_port = free_ports(2)
        self.record = MemberRecord(
            node=NodeId(folder.name),
            cluster="test",
            host="127.0.0.1",
            began_with=(),
            is_first=first is None,
            store_port=store_port,
            peer_port=peer_port,
        )
        if first is None:
            self.set_initial_members(())
        if first is None:
            make_authority(self.files, LIMITS)
        else:
            write_authority(self.files, first.files.authority.read_text(), first.files.authority_key.read_bytes())
        renew_certificate(self.files, ("127.0.0.1",), LIMITS)
        self.tls = client_tls(self.files, self.record, LIMITS)
        self.place = f"127.0.0.1:{store_port}"
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def peer_url(self) -> str:
        return initial_member(self.record).partition("=")[2]

    def set_initial_members(self, others: tuple[str, ...]) -> None:
        """Set the initial members to those that `add_member` returned, and this one."""
        self.record = msgspec.structs.replace(self.record, began_with=(*others, initial_member(self.record)))

    def start(self, *options: str) -> None:
        """Start the process without waiting for it. With `options`, elections are as slow as zlayer's."""
        self.files.data.mkdir(mode=0o700, exist_ok=True)
        with self.files.log.open("ab") as output:
            self._process = subprocess.Popen(
                [*build_command(program_at(self.program), self.files, self.record, LIMITS), *(options or HASTE)],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )

    def signal(self, number: signal.Signals) -> None:
        assert self._process is not None
        os.kill(self._process.pid, number)
        if number == signal.SIGSTOP:  # other threads still answer until one of them has received the signal
            os.waitid(os.P_PID, self._process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)

    def end(self) -> None:
        """Send SIGTERM and wait until etcd has exited."""
        assert self._process is not None
        self._process.terminate()
        self._process.wait(timeout=DEADLINE_S)
        self._process = None

    def wait(self) -> int:
        """Wait until etcd has exited, and return its code."""
        assert self._process is not None
        return self._process.wait(timeout=DEADLINE_S)

    def kill(self) -> None:
        """Send SIGKILL and wait until etcd has exited."""
        if self._process is not None:
            self._process.kill()
            self._process.wait(timeout=DEADLINE_S)
            self._process = None

    def line(self, limits: StoreLimits = LIMITS) -> EtcdClient:
        return EtcdClient((self.place,), self.tls, limits)

    def store(self, limits: StoreLimits = LIMITS) -> EtcdStore:
        return EtcdStore((self.place,), lambda: self.tls, limits)

    async def empty(self, revision: int = FIRST_REVISION) -> None:
        """Delete all records and their history and create a new store, which is faster than a new etcd."""
        line = self.line()
        try:
            await line.call(TXN, pb.TxnRequest(success=[_everything()]))
            now = (await line.call(RANGE, pb.RangeRequest(key=b"x", count_only=True))).header.revision
            await line.call(COMPACT, pb.CompactRequest(revision=now, physical=True))
            await create_store(line, revision=revision)
        finally:
            await line.close()
        await asyncio.to_thread(wait_until, self._has_cluster_version, "the version of the cluster")

    def _has_cluster_version(self) -> bool:
        """Return whether another member could start now; otherwise it exits as "incompatible with current running
        cluster". A new etcd that wins its election before it has started completely decides the version 4 s later."""
        context = ssl.create_default_context(cafile=self.files.authority)
        context.load_cert_chain(self.files.chain, self.files.key)
        with contextlib.closing(http.client.HTTPSConnection(self.place, context=context, timeout=DEADLINE_S)) as line:
            line.request("GET", "/version")
            return json.load(line.getresponse())["etcdcluster"] != "not_decided"


def _everything() -> pb.Operation:
    return pb.Operation(delete=pb.DeleteRequest(key=b"\0", range_end=b"\0"))
