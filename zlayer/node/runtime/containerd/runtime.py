"""`Runtime` on a containerd daemon, which starts a shim per container; the shim keeps the container running when the
daemon stops.

Layers are not copied into containerd: the shim mounts an overlay of this node's own unpacked layers. So containerd has
no content or snapshots of zlayer, its garbage collector has nothing to remove, and no lease is needed. Output goes
through zlayer-logger, which the shim starts, into the same files as with the other runtime.

Steps of `create`: folder with record → config.json → Containers.Create → Tasks.Create. A task that has exited is
deleted at once, which ends its shim and logger; then its exit code is written beside the record.
"""

import asyncio
import contextlib
import itertools
import logging
from functools import partial
from pathlib import Path
from urllib.parse import urlencode

from google.protobuf.any_pb2 import Any
from google.protobuf.timestamp_pb2 import Timestamp

from zlayer.base.clock import Clock
from zlayer.base.files import make_folder
from zlayer.base.paths import PROGRAMS_FOLDER, Paths
from zlayer.config import Config
from zlayer.errors import (
    ContainerStartError,
    NotFoundError,
    RuntimeFailedError,
    RuntimeUnavailableError,
    ZlayerError,
)
from zlayer.node.runtime.bundle.accounts import Account, read_account
from zlayer.node.runtime.bundle.bundle import LOST_CODE, Bundle, Processes, Record, remove_folder
from zlayer.node.runtime.bundle.config_writer import ConfigWriter
from zlayer.node.runtime.bundle.overlay import (
    mount_layers_only,
    overlay_options,
    prepare_layers,
    unmount_all,
    unmount_root,
)
from zlayer.node.runtime.bundle.subpaths import pin_subpaths
from zlayer.node.runtime.command import Command, CommandSpec
from zlayer.node.runtime.containerd import calls
from zlayer.node.runtime.containerd import messages_pb2 as pb
from zlayer.node.runtime.containerd.commands import Commands
from zlayer.node.runtime.containerd.daemon import Daemon
from zlayer.node.runtime.linux import pidfd
from zlayer.node.runtime.local.observation import read_exit
from zlayer.node.runtime.local.resources import LocalResources
from zlayer.node.runtime.local.runtime import LocalRuntime
from zlayer.node.runtime.logs.log_files import remove_log
from zlayer.node.runtime.oci.command_line import prepare_oci_shim
from zlayer.node.runtime.oci.exec_process import remove_env
from zlayer.node.runtime.protocol import ContainerSpec, ContainerState, Exit

log = logging.getLogger(__name__)

SHIM = "io.containerd.runc.v2"
SHIM_PROGRAM = "containerd-shim-"
SPEC_TYPE = "types.containerd.io/opencontainers/runtime-spec/1/Spec"
OPTIONS_TYPE = "containerd.runc.v1.Options"
LOGGER = PROGRAMS_FOLDER / "zlayer-logger"
TOPICS = ("/tasks/exit", "/tasks/oom")
SHIM_GRACE_S = 1.0  # time for a shim to exit whose task containerd does not know
SHIM_CHECK_S = 0.05  # between two checks of a task that containerd is creating or deleting
LOST = "containerd does not know the exit code: the shim exited before the container"


class ContainerdRuntime(LocalRuntime):
    """`Runtime` on a running daemon. Raises MissingToolError when the OCI runtime is not installed."""

    def __init__(self, config: Config, paths: Paths, clock: Clock, *, boot_id: str = "") -> None:
        # The shim stores the OCI runtime's states below ROOT/NAMESPACE.
        resources = LocalResources(config, paths, clock, boot_id, paths.oci_state / config.instance)
        binary = prepare_oci_shim(config.oci_binary, paths, resources.cgroups)
        daemon = Daemon(Path(config.containerd_socket), config.instance, resources.limits.command_timeout_s)
        super().__init__(resources, ContainerdEngine(resources, binary, daemon))


class ContainerdEngine:
    """The `Engine` of the `containerd` runtime."""

    def __init__(self, resources: LocalResources, binary: str, daemon: Daemon) -> None:
        self._resources = resources
        self._config = ConfigWriter(resources)
        self._binary = binary
        self._daemon = daemon
        self._commands = Commands(daemon, resources.cgroups, resources.apparmor, resources.limits.kill_timeout_s)
        self._others: set[str] = set()  # ids in zlayer's namespace, as of the last answer of containerd

    async def close(self) -> None:
        await self._daemon.close()

    async def uninstall(self) -> None:
        await asyncio.to_thread(remove_folder, self._resources.state_root)
        with contextlib.suppress(NotFoundError):
            await self._daemon.call(calls.DELETE_NAMESPACE, pb.DeleteNamespaceRequest(name=self._daemon.namespace))

    # -- making --------------------------------------------------------------------------------------------------------

    async def create(self, spec: ContainerSpec) -> None:
        bundle = self._resources.bundle(spec.id)
        if not bundle.folder.exists() and self._resources.has_remains(spec.id):
            await self.remove(spec.id)
        make_folder(self._resources.paths.containers)
        # Outside of `try`: after a conflict the existing container must not be removed
        bundle.make(spec, self._resources.boot_id)
        had_log = spec.log_path.exists()
        try:
            options = await self._resources.mount_thread.run(partial(self._prepare, spec, bundle))
            pid = await self._create_task(spec, bundle, options)
            init = pidfd.find_process(pid)
            if init is None:
                raise ContainerStartError(
                    f"container {spec.id} ended before it was started", where=str(bundle.folder), fix="try again"
                )
            bundle.note_processes(Processes(init, None, pidfd.program_id(pid)))
            await self._resources.mount_thread.run(partial(unmount_all, bundle))
            self._resources.adopted.add(spec.id)
        except BaseException:
            await asyncio.shield(self.remove(spec.id))
            if not had_log:  # a new log has at most the OCI runtime's error messages, which the raised error repeats
                remove_log(spec.log_path)
            raise

    def _prepare(self, spec: ContainerSpec, bundle: Bundle) -> tuple[str, ...]:
        """Create the folders and config.json. Return the options of the overlay mount. In MountThread."""
        make_folder(spec.log_path.parent)
        make_folder(self._resources.state_root)
        writable = make_folder(spec.lasting or self._resources.paths.writable / spec.id)
        prepare_layers(bundle.links, writable, spec.layers)
        account = _account(bundle, spec)
        self._config.write(pin_subpaths(spec, bundle), bundle, account)
        return overlay_options(bundle.links, writable, len(spec.layers), is_lasting=spec.lasting is not None)

    async def _create_task(self, spec: ContainerSpec, bundle: Bundle, overlay: tuple[str, ...]) -> int:
        """Create containerd's container and task; return the pid. The caller must delete what is left after an
        error."""
        options = pb.RuncOptions(binary_name=self._binary, root=str(self._resources.paths.oci_state))
        container = pb.Container(
            id=spec.id,
            labels=dict(spec.labels),
            runtime=pb.Container.Runtime(
                name=SHIM, options=Any(type_url=OPTIONS_TYPE, value=options.SerializeToString())
            ),
            spec=Any(type_url=SPEC_TYPE, value=remove_env(bundle.config.read_bytes())),
        )
        uri = _log_uri(spec)
        task = pb.CreateTaskRequest(
            container_id=spec.id,
            rootfs=[pb.Mount(type="overlay", source="overlay", options=overlay)],
            stdout=uri,
            stderr=uri,
        )
        try:
            await self._daemon.call(calls.CREATE_CONTAINER, pb.CreateContainerRequest(container=container))
            # Not cancelled in the middle: the task could not be found again until the daemon has finished creating it.
            creating = asyncio.ensure_future(
                self._daemon.call(calls.CREATE_TASK, task, timeout_s=self._resources.limits.create_timeout_s)
            )
            try:
                return (await asyncio.shield(creating)).pid
            except asyncio.CancelledError:
                await asyncio.gather(creating, return_exceptions=True)
                raise
        except RuntimeUnavailableError:
            raise
        except ZlayerError as exc:
            raise ContainerStartError(
                f"container {spec.id} could not be created", where=str(bundle.folder), why=exc.why or exc.what
            ) from exc

    async def start_program(self, bundle: Bundle) -> None:
        try:
            await self._daemon.call(calls.START, pb.ProcessRequest(container_id=bundle.id))
        except RuntimeUnavailableError:
            raise
        except ZlayerError as exc:
            raise ContainerStartError(
                f"container {bundle.id} could not be started", where=str(bundle.folder), why=exc.why or exc.what
            ) from exc

    async def open_command(self, bundle: Bundle, spec: CommandSpec) -> Command:
        return await self._commands.open(bundle, spec)

    # -- finding -------------------------------------------------------------------------------------------------------

    async def refresh(self) -> set[str]:
        """While containerd is down, the node's own records count."""
        try:
            await self._reconcile()
        except RuntimeUnavailableError as exc:
            log.warning("containers listed without containerd", extra={"why": str(exc)})
        return self._others

    async def watch(self) -> None:
        """Events between two subscriptions are lost, so each subscription starts with a full comparison."""
        while True:
            try:
                async with contextlib.aclosing(self._daemon.events(TOPICS)) as events:
                    async for envelope in events:
                        if envelope is None:
                            await self._reconcile(wait_for_daemon=True)
                        else:
                            await self._handle_event(envelope)
            except RuntimeUnavailableError as exc:
                log.warning("containerd stopped", extra={"why": exc.why})

    def find_processes(self, bundle: Bundle) -> Processes | None:
        return bundle.processes()

    def find_exit(self, bundle: Bundle, record: Record) -> Exit | None:
        around = self._resources.observation_context()
        written = read_exit(bundle, record, around)
        if written is not None or self.find_processes(bundle) is not None or bundle.id in self._resources.creating:
            return written
        return Exit(LOST_CODE, "lost: its creation did not finish", around.now)

    def watched_processes(self, bundle: Bundle) -> tuple[pidfd.ProcessRef | None, ...]:
        processes = self.find_processes(bundle)
        return () if processes is None else (processes.init, processes.monitor)

    async def take_over(self, state: ContainerState, bundle: Bundle, record: Record) -> None:
        del bundle, record
        await self._commands.end_stale(state.id)

    async def _reconcile(self, *, wait_for_daemon: bool = False) -> None:
        """Write down what only containerd knows: tasks that a killed control process created, and exits."""
        listed = await self._daemon.call(
            calls.LIST_CONTAINERS, pb.ListContainersRequest(), wait_for_daemon=wait_for_daemon
        )
        tasks = await self._daemon.call(calls.LIST_TASKS, pb.ListTasksRequest(), wait_for_daemon=wait_for_daemon)
        self._others = {container.id for container in listed.containers}
        for task in tasks.tasks:
            bundle = self._resources.bundle(task.id)
            record = bundle.record()
            if record is None or bundle.id in self._resources.creating:
                continue
            init = pidfd.find_process(task.pid) if bundle.processes() is None else None
            if init is not None and self._resources.cgroups.contains(task.id, task.pid):
                bundle.note_processes(Processes(init, None, pidfd.program_id(task.pid)))
        for container_id in sorted(self._others):
            bundle = self._resources.bundle(container_id)
            record = bundle.record()
            processes = bundle.processes()
            if record is not None and processes is not None and not pidfd.is_alive(processes.init):
                await self.record_exit(bundle, record)

    async def _handle_event(self, envelope: pb.Envelope) -> None:
        if envelope.topic == "/tasks/oom":
            event = pb.TaskOOM.FromString(envelope.event.value)
            bundle = self._resources.bundle(event.container_id)
            if bundle.record() is not None:
                bundle.oom_file.touch()
        elif envelope.topic == "/tasks/exit":
            ended = pb.TaskExit.FromString(envelope.event.value)
            bundle = self._resources.bundle(ended.container_id)
            record = bundle.record()
            if ended.id == ended.container_id and record is not None:
                await self.record_exit(bundle, record)

    async def record_exit(self, bundle: Bundle, record: Record) -> None:
        """Ask containerd how the container exited, let shim and logger finish, and write the exit down. Waits while
        containerd is down."""
        if record.boot_id != self._resources.boot_id:
            return
        async with self._resources.lock(f"settle {bundle.id}"):
            if bundle.exit_code() is not None or bundle.record() is None:
                return
            request = pb.ProcessRequest(container_id=bundle.id)
            container_exit = bundle.ended()
            try:
                if container_exit is None:
                    task_exit = await self._wait_for_task(request)
                    # Read before the control group is removed with the task
                    if self._resources.cgroups.oom_kills(bundle.id) > 0:
                        bundle.oom_file.touch()
                    container_exit = (task_exit.exit_status, _seconds(task_exit.exited_at))
                    bundle.note_ended(*container_exit)
                await self._daemon.call(calls.DELETE_TASK, request, wait_for_daemon=True)
            except NotFoundError:
                pass
            with contextlib.suppress(FileNotFoundError):  # the container was deleted meanwhile
                if container_exit is None:
                    bundle.note_lost(LOST)
                else:
                    bundle.note_exit(*container_exit)

    async def _wait_for_task(self, request: pb.ProcessRequest) -> pb.WaitResponse:
        """Wait for a task's exit. The call fails when the shim dies, so it is retried until containerd has noticed
        that."""
        deadline = asyncio.get_running_loop().time() + self._resources.limits.kill_timeout_s
        while True:
            try:
                return await self._daemon.call(calls.WAIT, request, wait_for_daemon=True)
            except RuntimeFailedError:
                if asyncio.get_running_loop().time() > deadline:
                    raise
                await asyncio.sleep(SHIM_CHECK_S)

    # -- removing ------------------------------------------------------------------------------------------------------

    async def remove(self, container_id: str) -> None:
        bundle = self._resources.bundle(container_id)
        if bundle.folder.exists() and bundle.exit_code() is None:
            bundle.note_killed("it was deleted")
        await self._resources.cgroups.kill(container_id, self._resources.limits.kill_timeout_s)
        async with self._resources.lock(f"settle {container_id}"):
            if container_id in self._others or bundle.folder.exists():
                await self._delete_task(container_id)
            with contextlib.suppress(NotFoundError):
                await self._daemon.call(calls.DELETE_CONTAINER, pb.DeleteContainerRequest(id=container_id))
            await self._resources.mount_thread.run(partial(unmount_all, bundle))
            await asyncio.to_thread(self._remove_files, container_id, bundle)
        self._others.discard(container_id)

    async def _delete_task(self, container_id: str) -> None:
        """Delete the task, whose processes were killed. Waits for a task that containerd is still creating or deleting
        because the previous control process was killed. Raises RuntimeFailedError."""
        request = pb.ProcessRequest(container_id=container_id)
        limit_s = self._resources.limits.kill_timeout_s
        try:
            await self._daemon.call(calls.WAIT, request, timeout_s=limit_s)
            await self._daemon.call(calls.DELETE_TASK, request)
        except NotFoundError:
            if self._resources.bundle(container_id).exit_code() is not None:
                return  # the task was deleted after its exit
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(SHIM_GRACE_S):
                while shims := await asyncio.to_thread(shims_of, self._daemon.namespace, container_id):
                    await self._resources.cgroups.kill(container_id, limit_s)
                    with contextlib.suppress(NotFoundError):
                        await self._daemon.call(calls.DELETE_TASK, request)
                    await pidfd.has_ended_within(shims[0], SHIM_CHECK_S)
        for shim in await asyncio.to_thread(shims_of, self._daemon.namespace, container_id):
            # containerd 1.6 forgets a shim if its creation is cancelled at a certain moment
            log.warning("shim without a task killed", extra={"container": container_id, "pid": shim.pid})
            await pidfd.kill(shim, limit_s)
        await self._resources.cgroups.kill(container_id, limit_s)

    def _remove_files(self, container_id: str, bundle: Bundle) -> None:
        self._resources.cgroups.remove(container_id)
        remove_folder(self._resources.state_root / container_id)
        remove_folder(self._resources.paths.writable / container_id)
        bundle.remove()


def _account(bundle: Bundle, spec: ContainerSpec) -> Account:
    """Return the user's ids. Only the shim mounts the writable root, so the layers are read separately."""
    if len(spec.layers) == 1:
        return read_account(spec.layers[0], spec.user)
    mount_layers_only(bundle.rootfs, bundle.links, len(spec.layers))
    try:
        return read_account(bundle.rootfs, spec.user)
    finally:
        unmount_root(bundle.rootfs)


def _log_uri(spec: ContainerSpec) -> str:
    """Return the logger's URI. The shim starts the program with the query's pairs as arguments."""
    query = {
        "path": str(spec.log_path),
        "max-bytes": str(spec.log_max_bytes),
        "max-files": str(max(1, spec.log_max_files)),
    }
    if spec.journal_name:  # the same journal fields as conmon writes
        fields = {"CONTAINER_NAME": spec.journal_name, "CONTAINER_ID_FULL": spec.id}
        query["journal"] = "".join(f"{name}={value}\n" for name, value in fields.items())
    return f"binary://{LOGGER}?{urlencode(query)}"


def _seconds(stamp: Timestamp) -> float:
    return stamp.seconds + stamp.nanos / 1e9


def shims_of(namespace: str, container_id: str) -> list[pidfd.ProcessRef]:
    """Return the shims of one container and their helpers (`containerd-shim … delete`), found by their command
    lines."""
    expected_options = {"-namespace": namespace, "-id": container_id}
    shims = []
    for entry in Path("/proc").iterdir():
        if not entry.name.isdecimal():
            continue
        try:
            arguments = (entry / "cmdline").read_bytes().decode(errors="replace").split("\0")
        except (FileNotFoundError, ProcessLookupError):
            continue
        if not Path(arguments[0]).name.startswith(SHIM_PROGRAM):
            continue
        options = dict(itertools.pairwise(arguments))
        ref = pidfd.find_process(int(entry.name))
        if ref is not None and all(options.get(name) == value for name, value in expected_options.items()):
            shims.append(ref)
    return shims
