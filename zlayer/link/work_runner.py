"""Runs commands in replicas and accesses files and volumes of this node, for its own API and for other servers."""

import asyncio
import contextlib
import shutil
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterator
from functools import partial
from pathlib import Path

import msgspec
from litestar.types import ASGIApp

from zlayer.errors import ConflictError, HostError, NotFoundError, NotServedError, RuntimeFailedError, TimedOutError
from zlayer.link import work as w
from zlayer.link.in_process import call_app
from zlayer.link.port_survey import survey_ports
from zlayer.link.session_frames import find_session, stream_log, stream_session
from zlayer.model.ids import AllocationId, ContainerId, NodeId
from zlayer.model.past_logs import LogRange, PastLine
from zlayer.model.storage.data_files import DataFiles
from zlayer.node.agent import ImageUse, NodeData, NodeRoom, NodeUpgrades, NodeVolumes, ReplicaUploads, VolumeCopies
from zlayer.node.builds import NodeBuilds
from zlayer.node.history import HistoryQuery, NodeHistory
from zlayer.node.images import Images
from zlayer.node.runtime import CommandSpec, Runtime, Size, is_log_cut, log_disk_size, read_listening_ports

# Work that relies on the state to know which replicas use a volume
_NEEDS_ORDERS = (
    w.CheckOrders,
    w.CopyVolume,
    w.ExchangeVolumes,
    w.FindFillable,
    w.FinishCopy,
    w.FinishFolder,
    w.ReadChanges,
    w.RemoveVolume,
    w.ShiftFormer,
    w.SurveyVolumes,
    w.WriteVolume,
)
_ANSWER_CHUNK_BYTES = 256 * 1024


class WorkRunner(msgspec.Struct, frozen=True, kw_only=True):
    """Runs each kind of `Work` (commands, files, volumes) on this node. Closing the generator ends the work."""

    node: NodeId
    runtime: Runtime
    wake_and_wait: Callable[[AllocationId], Awaitable[None]]
    log_path: Callable[[AllocationId, int], Path]
    read_log_range: Callable[[LogRange], Awaitable[list[PastLine]]] | None = None  # None: not supported
    read_history: Callable[[HistoryQuery], Awaitable[NodeHistory]] | None = None  # None: not supported
    volumes: NodeVolumes | None = None  # None: volumes are not supported
    copies: VolumeCopies | None = None  # None: not supported
    images: Images | None = None  # None: not supported
    image_use: Callable[[], ImageUse] | None = None  # None: the layers of removed images stay
    data: NodeData | None = None  # None: not supported
    upgrades: NodeUpgrades | None = None  # None: not supported
    room: NodeRoom | None = None  # None: not supported
    builds: NodeBuilds | None = None  # None: not supported
    api: ASGIApp | None = None  # this node's API, for requests that a server forwards; None: not supported
    count_offline: Callable[[], Awaitable[int]] | None = None  # see `CountOffline`; None: not supported
    # Returns the uploads of a replica's continuous backup; None if that replica does not run on this node
    find_uploads: Callable[[AllocationId], ReplicaUploads | None] = lambda _: None
    # See `FindDataFiles`; None: not supported
    find_data_files: Callable[[AllocationId, tuple[str, ...], tuple[str, ...]], Awaitable[DataFiles]] | None = None
    # Entered while a command runs in the replica
    running_command: Callable[[AllocationId], contextlib.AbstractContextManager[object]] = contextlib.nullcontext
    # False while replicas may run that the servers' state does not contain; None: never
    is_following: Callable[[], Awaitable[bool]] | None = None

    async def do(self, work: w.Work, chunks: AsyncIterator[bytes]) -> AsyncGenerator[bytes, None]:
        """Yield the answer in chunks. Raises the runtime's errors, and HostError when a system call fails."""
        if isinstance(work, _NEEDS_ORDERS) and self.is_following is not None and not await self.is_following():
            raise ConflictError(
                "the volume's node does not follow the state of its servers",
                why="after a restore, a replica that this state does not contain may use the volume",
                fix="if `zlayer status` there asks for it, type there: zlayer node confirm; then repeat this",
            )
        try:
            async with contextlib.AsyncExitStack() as stack:
                if isinstance(work, w.RunCommand | w.OpenCommand):
                    stack.enter_context(self.running_command(work.place.allocation))
                async for chunk in await stack.enter_async_context(contextlib.aclosing(self._run(work, chunks))):
                    yield chunk
        except (ConnectionError, TimeoutError):  # these errors concern the caller, not this node
            raise
        except OSError as exc:  # callers clean up after a ZlayerError, and show its cause
            where = str(exc.filename or "")
            raise HostError(f"a system call failed on {self.node}", where=where, why=exc.strerror or str(exc)) from exc

    async def _run(self, work: w.Work, chunks: AsyncIterator[bytes]) -> AsyncGenerator[bytes, None]:
        match work:
            case w.WriteFiles(place=ref, path=path):
                await self.runtime.write_files(ContainerId(ref.container), path, chunks)
            case w.WriteInput(session=session, data=data, is_last=is_last):
                await find_session(session).write(data, is_last=is_last)
            case w.Resize(session=session, columns=columns, rows=rows):
                await find_session(session).command.resize(Size(columns, rows))
            case w.RunCommand(place=ref, argv=argv, timeout_s=timeout_s, env=env, user=user, cwd=cwd):
                await self.wake_and_wait(ref.allocation)
                done = await self.runtime.exec(ref.container, argv, timeout_s=timeout_s, env=env, user=user, cwd=cwd)
                yield msgspec.json.encode(done)
            case w.CallApi():
                if self.api is None:
                    raise NotServedError("this node does not accept forwarded requests")
                async with contextlib.aclosing(call_app(self.api, work)) as answer_chunks:
                    async for chunk in answer_chunks:
                        yield chunk
            case w.BuildImage():
                if self.builds is None:
                    raise NotServedError("this node builds no images")
                async with contextlib.aclosing(self.builds.build(chunks)) as answer_chunks:
                    async for chunk in answer_chunks:
                        yield chunk
            case w.Measure(place=ref, pid=pid):
                usage = await measure_replica(self.runtime, ref.container, self._log(ref))
                ports = await asyncio.to_thread(read_listening_ports, pid) if pid else None
                yield msgspec.json.encode(msgspec.structs.replace(usage, listening=ports))
            case w.SurveyPorts(pid=pid, address=address, asks_http=asks_http):
                yield msgspec.json.encode(await survey_ports(pid, address, asks_http=asks_http))
            case w.FindDataFiles() if self.find_data_files is not None:
                yield msgspec.json.encode(await self.find_data_files(work.allocation, work.disposable, work.volumes))
            case w.ReadLogRange(wanted=wanted) | w.SearchLogs(wanted=wanted):
                if self.read_log_range is None:
                    raise NotServedError("this process keeps no logs of earlier replicas")
                for chunk in _encode_long(await self.read_log_range(wanted)):
                    yield chunk
            case w.ReadHistory(query=query) if self.read_history is not None:
                for chunk in _encode_long(await self.read_history(query)):
                    yield chunk
            case w.MeasureVolumes(volumes=volumes):
                yield msgspec.json.encode(await self._volumes.measure(volumes))
            case w.ListVolumeFiles(volume=volume):
                yield msgspec.json.encode(await self._volumes.list_files(volume))
            case w.FindEmptyStart(volume=volume, known=known):
                yield msgspec.json.encode(await self._volumes.find_empty_start(volume, known))
            case w.WriteVolume(volume=volume, is_replaced=is_replaced, size_bytes=size_bytes):
                await self._volumes.write(volume, chunks, is_replaced=is_replaced, size_bytes=size_bytes)
            case w.CopyVolume(source=source, volume=volume, size_bytes=size_bytes):
                await self._data.copy_volume(source, volume, size_bytes)
            case w.RemoveVolume(volume=volume):
                await self._volumes.remove(volume)
            case w.EndWaiting(volume=volume, period=period):
                await self._volumes.end_waiting(volume, period)
            case w.PrepareCopy(volume=volume, needed_bytes=needed_bytes, size_bytes=size_bytes):
                await self._copies.prepare(volume, needed_bytes, size_bytes)
            case w.ListCopy(volume=volume, has_blocks=has_blocks):
                yield await self._copies.list_files(volume, has_blocks=has_blocks)
            case w.ReadChanges(volume=volume, since=since, is_last=is_last):
                async with contextlib.aclosing(
                    self._copies.read(volume, chunks, since, is_last=is_last)
                ) as answer_chunks:
                    async for chunk in answer_chunks:
                        yield chunk
            case w.WriteChanges(volume=volume, has_blocks=has_blocks):
                await self._copies.write(volume, chunks, has_blocks=has_blocks)
            case w.SummarizeVolume(volume=volume, is_copy=is_copy):
                yield msgspec.json.encode(await self._copies.summarize(volume, is_copy=is_copy))
            case w.FinishCopy(volume=volume, standby=standby) if standby is not None:
                await self._copies.take_over(volume, standby)
            case w.FinishCopy(volume=volume, step=step):
                await self._copies.finish(volume, step)
            case w.ShiftFormer(volume=volume, former=former, step=step, standby=standby):
                yield msgspec.json.encode(await self._copies.shift_former(volume, former, step, standby))
            case w.SurveyVolumes(volumes=volumes, own=own):
                yield msgspec.json.encode(await self._copies.survey(volumes, own))
            case w.HoldReplicas(replicas=replicas, most_s=most_s):
                async with self._volumes.held(replicas):
                    yield b"held"
                    await asyncio.sleep(most_s)  # the caller closes the call before
                raise TimedOutError(f"the replicas could not be paused for more than {most_s:g} s")
            case w.PullImage(image=image, credential=credential):
                if self.images is not None:
                    stored = await self.images.ensure(image.name, credential=credential, digest=image.digest)
                    yield msgspec.json.encode(stored.config)
            case w.FindConflicts(volume=volume, mount=mount) if self.images is not None:
                sent = await self.images.ensure(mount.image or "", digest=mount.digest)
                yield msgspec.json.encode(await self._volumes.find_conflicts(volume, mount, sent))
            case w.RemoveImages(deployment=deployment):
                if self.images is not None:
                    await self.images.remove_built(deployment)
                    if self.image_use is not None and (use := self.image_use()).is_known:
                        await self.images.collect_garbage(use.digests)
            case w.SaveData(place=ref, request=request):
                await self.wake_and_wait(ref.allocation)
                yield msgspec.json.encode(await self._data.save(ref.container, request))
            case w.RestoreData(place=ref, request=request):
                yield msgspec.json.encode(await self._data.restore(ref.container, request))
            case w.RestoreOtherData(place=ref, request=request, source=login):
                yield msgspec.json.encode(await self._data.restore(ref.container, request, login))
            case w.LoadDump(present=old, new=new, engine=engine, command=command, hold_s=hold_s):
                await self.wake_and_wait(old.allocation)
                async with contextlib.AsyncExitStack() as locks:
                    loaded = await self._data.load(engine, old.container, new.container, command, chunks, locks)
                    yield msgspec.json.encode(loaded)
                    await asyncio.sleep(hold_s)
            case w.RestoreVolume(repository=repository, part=part, volume=volume, size_bytes=size_bytes):
                await self._data.restore_volume(repository, part, volume, size_bytes)
            case w.AddFiles(repository=repository, part=part, volume=volume, method=method):
                await self._data.restore_files(repository, part, volume, method)
            case w.CopyFiles(source=source, volume=volume, method=method):
                await self._data.copy_files(source, volume, method)
            case w.ExchangeVolumes(one=one, other=other, keeps_settings=keeps_settings):
                await self._data.exchange(one, other, keeps_settings=keeps_settings)
            case w.IdentifyVolume(volume=volume):
                yield msgspec.json.encode(await self._data.identify(volume))
            case w.FindFillable(volumes=volumes, overwrites=overwrites):
                yield msgspec.json.encode(await self._data.fills.find_fillable(volumes, overwrites=overwrites))
            case w.StageFolder(volume=volume, repository=repository, part=part):
                await self._data.fills.stage_part(volume, repository, part)
            case w.StageLoaded(volume=volume, source=source):
                await self._data.fills.stage_volume(volume, source)
            case w.FinishFolder(volume=volume, former=former, is_exact=is_exact):
                yield msgspec.json.encode(await self._data.fills.finish(volume, former, is_exact=is_exact))
            case w.CheckFolder(volume=volume):
                await self._data.check_folder(volume)
            case w.CheckOrders():
                pass  # `do` has checked it
            case w.FindMissingPrograms(names=names):
                yield msgspec.json.encode([name for name in names if shutil.which(name) is None])
            case w.CountOffline():
                if self.count_offline is None:
                    raise NotServedError("this process has no network")
                yield msgspec.json.encode(await self.count_offline())
            case w.CheckRoom() if self.room is not None:
                yield msgspec.json.encode(
                    await self.room.admit(work.work, work.disk_bytes, work.memory_bytes, work.deployments)
                )
            case w.WatchRoom() if self.room is not None:
                await self.room.watch(work.work, work.deployments)
            case w.FindDatabases(volumes=volumes, marker=marker):
                yield msgspec.json.encode(await self._data.find_databases(volumes, marker))
            case w.FindSqlite(volume=volume):
                yield msgspec.json.encode(await self._data.find_sqlite(volume))
            case w.FindSecret(volume=volume, values=values):
                yield msgspec.json.encode(await self._data.find_secret(volume, values))
            case w.FindDataFolders(volumes=volumes):
                yield msgspec.json.encode(await self._upgrades.find_data_folders(volumes))
            case w.TransferDatabases(source=old, target=new, is_trial=is_trial):
                await self.wake_and_wait(old.allocation)
                counted = await self._upgrades.transfer(old.container, new.container, is_trial=is_trial)
                yield msgspec.json.encode(counted)
            case w.CarryFiles(source=source, volume=volume, before=before, after=after):
                await self._upgrades.carry_files(source, volume, before, after)
            case w.RestoreTable(place=ref, repository=repository, part=part, table=table):
                await self.wake_and_wait(ref.allocation)
                rows = await self._data.restore_table(ref.container, repository, part, table)
                yield msgspec.json.encode(rows)
            case w.ReadBackupFile(repository=repository, snapshot=snapshot, path=path):
                async with contextlib.aclosing(self._data.read_file(repository, snapshot, path)) as answer_chunks:
                    async for chunk in answer_chunks:
                        yield chunk
            case w.ReadBackup(repository=repository, snapshot=snapshot):
                yield await self._data.read_content(repository, snapshot)
            case w.CleanRepository(repository=repository, snapshots=snapshots, waits=waits):
                await self._data.clean(repository, snapshots, waits=waits)
            case w.CreateRepository(repository=repository):
                await self._data.create_repository(repository)
            case w.OpenRepository(repository=repository):
                await self._data.open_repository(repository)
            case w.UpdatePasswords(repository=repository):
                await self._data.update_passwords(repository)
            case w.CheckSnapshots(repository=repository, snapshots=snapshots):
                await self._data.check_snapshots(repository, snapshots)
            case w.SaveState(repository=repository):
                await self._data.save_state(repository, chunks)
            case w.ListBackups(repository=repository, known=known):
                yield msgspec.json.encode(await self._data.list_contents(repository, known))
            case w.ListSnapshots(repository=repository):
                for chunk in _encode_long(await self._data.list_snapshots(repository)):
                    yield chunk
            case w.CheckTarget(repository=repository):
                yield msgspec.json.encode(await self._data.test_target(repository))
            case w.UploadChanges(allocation=allocation, targets=targets):
                uploads = self.find_uploads(allocation)
                yield msgspec.json.encode(uploads.set_targets(targets) if uploads is not None else ())
            case w.HoldChanges(allocation=allocation, most_s=most_s):
                await self.wake_and_wait(allocation)
                uploads = self.find_uploads(allocation)
                async with uploads.held() if uploads is not None else contextlib.nullcontext(()) as reports:
                    yield msgspec.json.encode(reports)
                    await asyncio.sleep(most_s)  # the caller closes the call before
            case w.SurveyChanges(target=target, service=service, keep_s=keep_s, removes_all=removes_all):
                spans = await self._data.replays.survey(target, service, keep_s, removes_all=removes_all)
                yield msgspec.json.encode(spans)
            case w.ReadBase(target=target, service=service, covering=covering):
                for chunk in _encode_long(await self._data.replays.read_base(target, service, covering)):
                    yield chunk
            case w.ReplayChanges(place=ref, request=replay):
                yield msgspec.json.encode(await self._data.replays.replay(ref.container, replay))
            case w.FindChanges(place=ref, target=target, covering=covering):
                for chunk in _encode_long(await self._data.replays.find_changes(ref.container, target, covering)):
                    yield chunk
            case w.ListTables(place=ref):
                await self.wake_and_wait(ref.allocation)
                for chunk in _encode_long(await self._data.replays.list_tables(ref.container)):
                    yield chunk
            case w.RecallTables(deployment=deployment, service=service, span=span):
                for chunk in _encode_long(await self._data.replays.recall_tables(deployment, service, span)):
                    yield chunk
            case w.CheckDatabases(place=ref, query=query):
                yield msgspec.json.encode(await self._data.replays.check(ref.container, query))
            case w.CopyTable(source=old, place=ref, database=database, table=table):
                await self.wake_and_wait(ref.allocation)
                rows = await self._data.replays.copy_table(old.container, ref.container, database, table)
                yield msgspec.json.encode(rows)
            case w.OpenCommand() | w.OpenPort() | w.Attach() | w.ReadFiles() | w.ReadVolume():
                async with contextlib.aclosing(await self._stream(work)) as stream:
                    async for chunk in stream:
                        yield chunk
            case _:
                raise NotServedError("the node cannot do this yet", why=f"it has no case for {type(work).__name__}")

    @property
    def _volumes(self) -> NodeVolumes:
        if self.volumes is None:
            raise NotServedError("this process keeps no volumes")
        return self.volumes

    @property
    def _copies(self) -> VolumeCopies:
        if self.copies is None:
            raise NotServedError("this process keeps no volumes")
        return self.copies

    @property
    def _data(self) -> NodeData:
        if self.data is None:
            raise NotServedError("this process backs up no data")
        return self.data

    @property
    def _upgrades(self) -> NodeUpgrades:
        if self.upgrades is None:
            raise NotServedError("this process upgrades no data")
        return self.upgrades

    async def _stream(
        self, work: w.OpenCommand | w.OpenPort | w.Attach | w.ReadFiles | w.ReadVolume
    ) -> AsyncGenerator[bytes, None]:
        if isinstance(work, w.ReadVolume):
            return self._volumes.read(work.volume, work.still)
        container = ContainerId(work.place.container)
        match work:
            case w.ReadFiles(path=path):
                return await self.runtime.read_files(container, path)
            case w.Attach(place=ref):
                return stream_log(self.runtime, container, self._log(ref))
            case w.OpenPort(place=ref, port=port):
                await self.wake_and_wait(ref.allocation)
                return stream_session(partial(self.runtime.open_port, container, port), self.node)
            case w.OpenCommand(place=ref, terminal=terminal):
                await self.wake_and_wait(ref.allocation)
                size = None if terminal is None else Size(*terminal)
                spec = CommandSpec(
                    work.argv, work.env, terminal=size, has_input=work.has_input, user=work.user, cwd=work.cwd
                )
                return stream_session(partial(self.runtime.open_command, container, spec), self.node)

    def _log(self, ref: w.ContainerRef) -> Path:
        return self.log_path(ref.allocation, ref.attempt)


def _encode_long(answer: object) -> Iterator[bytes]:
    encoded = msgspec.json.encode(answer)
    return (encoded[at : at + _ANSWER_CHUNK_BYTES] for at in range(0, len(encoded), _ANSWER_CHUNK_BYTES))


async def measure_replica(runtime: Runtime, container: str, log_path: Path) -> w.ReplicaUsage:
    """Return the resource usage of a replica. An empty `container` means that the replica does not run."""
    usage = None
    with contextlib.suppress(NotFoundError, RuntimeFailedError):  # it ended meanwhile
        usage = await runtime.usage(ContainerId(container)) if container else None
    size_bytes = await asyncio.to_thread(log_disk_size, log_path)
    return w.ReplicaUsage(usage=usage, log_bytes=size_bytes, is_log_cut=is_log_cut(log_path))
