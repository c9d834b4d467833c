"""The daemonless runtime: conmon and runc (or crun), with one folder per container and no state in memory.

Steps of `create`: folder with record → mount overlay → config.json → conmon → `runc create` → unmount on the host.
"""

import asyncio
import contextlib
import errno
import logging
import os
from functools import partial
from pathlib import Path

from zlayer.base.clock import Clock
from zlayer.base.files import make_folder, read_small_file
from zlayer.base.paths import Paths
from zlayer.config import Config
from zlayer.errors import ContainerStartError, RuntimeFailedError
from zlayer.node.runtime.bundle.accounts import read_account
from zlayer.node.runtime.bundle.bundle import Bundle, Processes, Record, remove_folder
from zlayer.node.runtime.bundle.config_writer import ConfigWriter
from zlayer.node.runtime.bundle.overlay import map_layer_owners, mount_root, prepare_layers, unmount_all, unmount_root
from zlayer.node.runtime.bundle.subpaths import pin_subpaths
from zlayer.node.runtime.bundle.user_namespace import UserNamespace, remap_volume_owners
from zlayer.node.runtime.command import Command, CommandSpec
from zlayer.node.runtime.linux import pidfd
from zlayer.node.runtime.linux.inotify import Watch
from zlayer.node.runtime.local.observation import find_conmon, find_exit, find_processes
from zlayer.node.runtime.local.resources import LocalResources
from zlayer.node.runtime.local.runtime import LocalRuntime
from zlayer.node.runtime.logs.log_files import conmon_file_bytes, link_current_log, remove_empty_log
from zlayer.node.runtime.oci.command_line import OciCommand, prepare_oci_shim
from zlayer.node.runtime.oci.commands import OciExec
from zlayer.node.runtime.oci.conmon import Conmon, abort_creation
from zlayer.node.runtime.protocol import ContainerSpec, ContainerState, Exit

log = logging.getLogger(__name__)


class OciRuntime(LocalRuntime):
    """`Runtime` with conmon and an OCI runtime. Raises MissingToolError when the OCI runtime is not installed."""

    def __init__(self, config: Config, paths: Paths, clock: Clock, *, boot_id: str = "") -> None:
        resources = LocalResources(config, paths, clock, boot_id, paths.oci_state)
        super().__init__(
            resources, ConmonEngine(resources, prepare_oci_shim(config.oci_binary, paths, resources.cgroups))
        )


class ConmonEngine:
    """The `Engine` of the `oci` runtime."""

    def __init__(self, resources: LocalResources, binary: str) -> None:
        self._resources = resources
        self._config = ConfigWriter(resources)
        paths = resources.paths
        self._command = OciCommand(binary, paths.oci_state, self._resources.limits.command_timeout_s)
        self._conmon = Conmon(binary, paths.oci_state)
        self._exec = OciExec(
            self._command, resources.cgroups, resources.inotify, resources.apparmor, resources.limits.kill_timeout_s
        )
        self._log_watches: dict[str, Watch] = {}

    async def close(self) -> None:
        for watch in self._log_watches.values():
            watch.close()
        self._log_watches.clear()

    async def refresh(self) -> set[str]:
        """conmon has written everything down already."""
        return set()

    async def watch(self) -> None:
        await asyncio.Event().wait()

    async def uninstall(self) -> None:
        """There is nothing besides the control groups."""

    async def record_exit(self, bundle: Bundle, record: Record) -> None:
        """Only conmon knows the exit code, and it has written it down already."""

    # -- making --------------------------------------------------------------------------------------------------------

    async def create(self, spec: ContainerSpec) -> None:
        bundle = self._resources.bundle(spec.id)
        if not bundle.folder.exists() and self._resources.has_remains(spec.id):
            await self.remove(spec.id)
        make_folder(self._resources.paths.containers)
        # Outside of `try`: after a conflict the existing container must not be removed
        bundle.make(spec, self._resources.boot_id)
        try:
            await self._resources.mount_thread.run(partial(self._prepare, spec, bundle))
            file_bytes = conmon_file_bytes(spec.log_max_bytes, spec.log_max_files)
            pid = await self._conmon.create(bundle, spec, file_bytes, self._resources.limits.create_timeout_s)
            init = pidfd.find_process(pid)
            if init is None:
                raise ContainerStartError(
                    f"container {spec.id} ended before it was started", where=str(bundle.folder), fix="try again"
                )
            bundle.note_processes(Processes(init, find_conmon(bundle), pidfd.program_id(pid)))
            await self._resources.mount_thread.run(partial(unmount_all, bundle))
            self._keep_log(spec.id, spec.log_path, spec.log_max_files)
            self._resources.adopted.add(spec.id)
        except BaseException as exc:
            await asyncio.shield(self.remove(spec.id))
            remove_empty_log(spec.log_path)
            if isinstance(exc, ContainerStartError) and "executing hook" in exc.why and spec.read_only_root:
                # https://github.com/containers/crun/issues/1924
                exc.fix = "remove `read_only: true`: with it, older versions of crun cannot prepare the device"
            raise

    def _prepare(self, spec: ContainerSpec, bundle: Bundle) -> None:
        """Prepare everything that conmon needs. In MountThread."""
        make_folder(spec.log_path.parent)
        make_folder(self._resources.paths.oci_state)
        writable = make_folder(spec.lasting or self._resources.paths.writable / spec.id)
        prepare_layers(bundle.links, writable, spec.layers)
        spec = pin_subpaths(spec, bundle)
        if spec.first_user_id is None:
            mount_root(bundle.rootfs, bundle.links, len(spec.layers), is_lasting=spec.lasting is not None)
            self._config.write(spec, bundle, read_account(bundle.rootfs, spec.user))
            return
        if spec.netns is None:
            raise ContainerStartError(
                "a container with its own user namespace needs a network namespace that belongs to it"
            )
        with contextlib.closing(UserNamespace.of(spec.netns, spec.first_user_id)) as users:
            # The container's root user must be able to reach its file system
            for folder in (self._resources.paths.containers, bundle.folder):
                os.chown(folder, 0, spec.first_user_id)
                folder.chmod(0o710)
            map_layer_owners(bundle.links, writable, spec.layers, users)
            mount_root(bundle.rootfs, bundle.links, len(spec.layers), is_lasting=spec.lasting is not None)
            account = read_account(bundle.rootfs, spec.user)
            users.pin(bundle.mounts / "users")
            self._config.write(remap_volume_owners(spec, bundle.mounts, users), bundle, account, users)

    async def start_program(self, bundle: Bundle) -> None:
        if self._resources.is_crun and b'"poststart"' not in read_small_file(bundle.config):
            self._release_program(bundle)
            return
        try:
            await self._command.checked(
                bundle.runtime_log, f"container {bundle.id} could not be started", "start", bundle.id
            )
        except RuntimeFailedError as exc:
            raise ContainerStartError(exc.what, where=str(bundle.folder), why=exc.why) from exc

    def _release_program(self, bundle: Bundle) -> None:
        """Do what `crun start` does without hooks (libcrun_status_write_exec_fifo), which takes 5 ms of CPU time as a
        process: the container's first process reads a byte from this FIFO, and then runs the program."""
        fifo = self._resources.paths.oci_state / bundle.id / "exec.fifo"
        try:
            with os.fdopen(os.open(fifo, os.O_WRONLY | os.O_NONBLOCK | os.O_CLOEXEC), "wb", buffering=0) as writer:
                writer.write(b"\0")
        except OSError as exc:
            processes = self.find_processes(bundle)
            # ENXIO: the process no longer waits. It runs the program if zlayer was killed before it removed the FIFO
            if exc.errno != errno.ENXIO or processes is None or not pidfd.is_alive(processes.init):
                what = f"container {bundle.id} could not be started"
                raise ContainerStartError(what, where=str(bundle.folder), why="its first process has exited") from exc
        fifo.unlink()  # marks the container as started

    async def open_command(self, bundle: Bundle, spec: CommandSpec) -> Command:
        return await self._exec.open(bundle, spec)

    # -- finding -------------------------------------------------------------------------------------------------------

    def find_processes(self, bundle: Bundle) -> Processes | None:
        return find_processes(bundle, self._resources.cgroups)

    def find_exit(self, bundle: Bundle, record: Record) -> Exit | None:
        return find_exit(bundle, record, self._resources.observation_context())

    def watched_processes(self, bundle: Bundle) -> tuple[pidfd.ProcessRef | None, ...]:
        processes = self.find_processes(bundle)
        return (find_conmon(bundle),) if processes is None else (processes.init, processes.monitor)

    async def take_over(self, state: ContainerState, bundle: Bundle, record: Record) -> None:
        processes = self.find_processes(bundle)
        if bundle.processes() is None and processes is not None:
            bundle.note_processes(processes)
        if state.pid is not None:  # otherwise conmon is still creating the container, which needs the mount
            await self._resources.mount_thread.run(partial(unmount_all, bundle))
        self._keep_log(state.id, Path(record.log_path), record.log_max_files)
        await self._exec.end_stale(state.id)

    def _keep_log(self, container_id: str, log_path: Path, max_files: int) -> None:
        keep = partial(link_current_log, log_path, max_files)
        if container_id not in self._log_watches:
            self._log_watches[container_id] = self._resources.inotify.watch_folder(log_path.parent, keep)
        keep()

    # -- removing ------------------------------------------------------------------------------------------------------

    async def remove(self, container_id: str) -> None:
        bundle = self._resources.bundle(container_id)
        watch = self._log_watches.pop(container_id, None)
        if watch is not None:
            watch.close()
        if not self._resources.is_known(container_id):
            return
        # Runs in the mount thread, after a cancelled `_prepare` has finished there
        await self._resources.mount_thread.run(partial(unmount_all, bundle))
        monitor = find_conmon(bundle)
        if self.find_processes(bundle) is None and monitor is not None:
            await abort_creation(monitor, self._resources.limits.kill_timeout_s)
        if bundle.folder.exists() and bundle.exit_code() is None:
            bundle.note_killed("it was deleted")
        await self._resources.cgroups.kill(container_id, self._resources.limits.kill_timeout_s)
        if monitor is not None and not await pidfd.has_ended_within(monitor, self._resources.limits.kill_timeout_s):
            await pidfd.kill(monitor, self._resources.limits.kill_timeout_s)
        if (self._resources.paths.oci_state / container_id).exists():
            await self._forget(container_id, bundle)
        await asyncio.to_thread(self._remove_files, container_id, bundle)

    async def _forget(self, container_id: str, bundle: Bundle) -> None:
        """Delete the container in the OCI runtime. A state that the runtime cannot read (an interrupted create) is
        removed by hand."""
        log_file = bundle.runtime_log if bundle.folder.exists() else Path(os.devnull)
        state = self._resources.paths.oci_state / container_id
        for copy in state.glob("runc.*"):  # runc briefly mounts its own program there, and may be killed meanwhile
            unmount_root(copy)
        result = await self._command.call(log_file, "delete", "--force", container_id)
        if result.code != 0:
            text = result.stderr.decode(errors="replace").strip()
            log.warning("the OCI runtime could not delete a container", extra={"container": container_id, "why": text})
        await asyncio.to_thread(remove_folder, state)

    def _remove_files(self, container_id: str, bundle: Bundle) -> None:
        self._resources.cgroups.remove(container_id)
        remove_folder(self._resources.paths.writable / container_id)
        bundle.remove()
