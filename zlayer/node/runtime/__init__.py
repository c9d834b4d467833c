"""Containers on this node: the `Runtime` protocol, its implementations, and the records that describe a container."""

from zlayer.base.clock import Clock, SteadyClock
from zlayer.base.paths import Paths
from zlayer.config import Config
from zlayer.errors import ConfigError
from zlayer.node.runtime.bundle.accounts import MAX_FILE_BYTES as MAX_ACCOUNTS_BYTES
from zlayer.node.runtime.bundle.accounts import resolve_account
from zlayer.node.runtime.bundle.apparmor import has_crun_profile
from zlayer.node.runtime.bundle.cdi import find_gpus, is_cdi_name, read_cdi_devices
from zlayer.node.runtime.bundle.host_support import check_host
from zlayer.node.runtime.bundle.oci_config import CAPABILITIES as DEFAULT_CAPABILITIES
from zlayer.node.runtime.command import Command, CommandSpec, Size
from zlayer.node.runtime.linux.pidfd import ProcessRef, is_alive, start_ticks
from zlayer.node.runtime.local.ports import read_listening_ports
from zlayer.node.runtime.logs.log_files import disk_size as log_disk_size
from zlayer.node.runtime.logs.log_files import is_cut as is_log_cut
from zlayer.node.runtime.logs.log_files import log_files, remove_log
from zlayer.node.runtime.logs.past_logs import AttemptLog, PastLogs
from zlayer.node.runtime.mock import MockRuntime
from zlayer.node.runtime.oci.runtime import OciRuntime
from zlayer.node.runtime.oci.self_test import find_oci_problem
from zlayer.node.runtime.protocol import (
    BindFile,
    ContainerSpec,
    ContainerState,
    DeviceNode,
    ExecResult,
    Exit,
    InlineFile,
    LogLine,
    Mount,
    Phase,
    ResourceLimits,
    Runtime,
    Usage,
)
from zlayer.node.runtime.workload.holder import hold, relay, supervise
from zlayer.node.runtime.workload.process_spec import (
    ImageProcess,
    ProcessOverrides,
    ProcessSpec,
    ReferenceValues,
    build_process_spec,
    resolve_env,
)
from zlayer.node.runtime.workload.workload_env import WorkloadEnvFile, read_workload_env

__all__ = [
    "DEFAULT_CAPABILITIES",
    "MAX_ACCOUNTS_BYTES",
    "AttemptLog",
    "BindFile",
    "Command",
    "CommandSpec",
    "ContainerSpec",
    "ContainerState",
    "DeviceNode",
    "ExecResult",
    "Exit",
    "ImageProcess",
    "InlineFile",
    "LogLine",
    "MockRuntime",
    "Mount",
    "OciRuntime",
    "PastLogs",
    "Phase",
    "ProcessOverrides",
    "ProcessRef",
    "ProcessSpec",
    "ReferenceValues",
    "ResourceLimits",
    "Runtime",
    "Size",
    "Usage",
    "WorkloadEnvFile",
    "build_process_spec",
    "check_host",
    "create_runtime",
    "find_gpus",
    "find_oci_problem",
    "has_crun_profile",
    "hold",
    "is_alive",
    "is_cdi_name",
    "is_log_cut",
    "log_disk_size",
    "log_files",
    "read_cdi_devices",
    "read_listening_ports",
    "read_workload_env",
    "relay",
    "remove_log",
    "resolve_account",
    "resolve_env",
    "start_ticks",
    "supervise",
]


def create_runtime(config: Config, paths: Paths, clock: Clock | None = None, *, boot_id: str = "") -> Runtime:
    """Return the configured runtime. `boot_id` replaces the kernel's boot id.

    Raises ConfigError for an unknown runtime, MissingToolError.
    """
    clock = clock or SteadyClock()
    match config.runtime:
        case "oci":
            return OciRuntime(config, paths, clock, boot_id=boot_id)
        case "containerd":
            # Imported here because gRPC is slow to import and most nodes do not need it
            from zlayer.node.runtime.containerd import ContainerdRuntime

            return ContainerdRuntime(config, paths, clock, boot_id=boot_id)
        case "mock":
            return MockRuntime(clock)
        case other:
            raise ConfigError(f"unknown runtime {other!r}", fix="set the runtime to oci or containerd")
