"""Tests whether an OCI runtime works on this machine: a container with the confinement of a service has to signal one
of its processes, and to listen on a port. A simpler container would miss failures that only the combination of all
settings causes."""

import asyncio
import contextlib
import secrets
import shutil
from pathlib import Path

from zlayer.base.clock import SteadyClock
from zlayer.base.files import make_folder
from zlayer.base.paths import PROGRAMS_FOLDER, Paths
from zlayer.base.process import Child, run
from zlayer.config import Config
from zlayer.errors import ContainerStartError, MissingToolError, ProcessFailedError, RuntimeFailedError
from zlayer.node.runtime.bundle.accounts import Account
from zlayer.node.runtime.bundle.bundle import Bundle
from zlayer.node.runtime.bundle.config_writer import ConfigWriter
from zlayer.node.runtime.linux.pidfd import find_process, is_alive
from zlayer.node.runtime.local.ports import read_listening_ports
from zlayer.node.runtime.local.resources import LocalResources
from zlayer.node.runtime.oci.command_line import OciCommand, prepare_oci_shim
from zlayer.node.runtime.oci.conmon import SEARCH_PATH, read_runtime_error
from zlayer.node.runtime.protocol import BindFile, ContainerSpec

PROGRAM = BindFile(PROGRAMS_FOLDER / "zlayer-answerer", "/answerer", is_program=True)  # static, so it needs no image
PORT = 8080  # in the container's own network namespace
TEST_S = 30.0
POLL_S = 0.01  # the kernel has no event for a new listening socket
MEMORY_BYTES = 64 << 20


async def find_oci_problem(name: str, instance: str, paths: Paths) -> str:
    """Return why this OCI runtime cannot be used here, as its error message; "" if it works."""
    container_id = f"zl-{secrets.token_hex(8)}"
    bundle = Bundle(paths.run / f"probe-{container_id}")
    config = Config(instance=instance, oci_binary=name)
    with contextlib.closing(LocalResources(config, paths, SteadyClock(), "", bundle.folder / "state")) as resources:
        try:
            command = OciCommand(prepare_oci_shim(name, paths, resources.cgroups), resources.state_root, TEST_S)
        except MissingToolError as exc:
            return str(exc)
        try:
            await asyncio.to_thread(_write_bundle, bundle, container_id, resources)
            async with asyncio.timeout(TEST_S):
                return await _run_container(command, bundle, container_id)
        except (OSError, ContainerStartError) as exc:  # TimeoutError is an OSError without a text
            return str(exc) or f"it did not answer in {TEST_S:g} s"
        finally:
            try:
                await resources.cgroups.kill(container_id, TEST_S)
                delete = [*command.arguments(bundle.runtime_log), "delete", "--force", container_id]
                await run(delete, timeout_s=TEST_S, check=False)
                resources.cgroups.remove(container_id)
            except (ProcessFailedError, RuntimeFailedError) as exc:
                raise RuntimeFailedError(
                    f"{name} cannot delete the container that it created", where=str(bundle.folder), why=str(exc)
                ) from exc
            finally:
                shutil.rmtree(bundle.folder, ignore_errors=True)


def _write_bundle(bundle: Bundle, container_id: str, resources: LocalResources) -> None:
    for folder in (bundle.folder, bundle.rootfs, resources.state_root):
        make_folder(folder)
    spec = ContainerSpec(
        id=container_id,
        layers=(),
        argv=(PROGRAM.target, str(PORT)),
        log_path=_output_file(bundle),
        files=(PROGRAM,),
        memory_bytes=MEMORY_BYTES,
    )
    ConfigWriter(resources).write(spec, bundle, Account(0, 0))


async def _run_container(command: OciCommand, bundle: Bundle, container_id: str) -> str:
    """Start the container, and wait until it listens. Return the error message; "" on success."""
    create = ("create", "--bundle", str(bundle.folder), "--pid-file", str(bundle.pid_file))
    with _output_file(bundle).open("wb") as output:  # a file, because the container would inherit a pipe
        for words in (create, ("start",)):
            argv = [*command.arguments(bundle.runtime_log), *words, container_id]
            if code := await Child(argv, stdout=output, stderr=output, env={"PATH": SEARCH_PATH}).wait():
                return read_runtime_error(bundle.runtime_log) or _read_output(bundle) or f"it exited with {code}"
    process = find_process(int(bundle.pid_file.read_text()))
    while process is not None and is_alive(process):
        if PORT in (await asyncio.to_thread(read_listening_ports, process.pid)).ports:
            return ""
        await asyncio.sleep(POLL_S)
    return f"a container cannot open a socket or send a signal: {_read_output(bundle) or 'its program has exited'}"


def _output_file(bundle: Bundle) -> Path:
    return bundle.folder / "output"


def _read_output(bundle: Bundle) -> str:
    return _output_file(bundle).read_text(errors="replace").strip()
