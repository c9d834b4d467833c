"""The command line of the OCI runtime: runc or crun, which accept the same arguments."""

import secrets
import shutil
from pathlib import Path

from zlayer.base.files import make_folder
from zlayer.base.paths import PROGRAMS_FOLDER, Paths
from zlayer.base.process import Finished, run
from zlayer.errors import MissingToolError, RuntimeFailedError
from zlayer.node.runtime.cgroups.cgroups import Cgroups
from zlayer.node.runtime.cgroups.exec_groups import ExecGroups
from zlayer.node.runtime.oci.conmon import SEARCH_PATH, read_runtime_error


def is_crun(name: str) -> bool:
    """Whether this name or path is crun, which differs from runc in a few details."""
    return Path(name).name.startswith("crun")


def prepare_oci_shim(name: str, paths: Paths, cgroups: Cgroups) -> str:
    """Return the program to use as the OCI runtime: a link to zlayer-oci, which wraps runc or crun (csrc/oci/wrap.h).

    zlayer-oci moves each `exec` into its prepared control group and below a reaper. For crun on a hybrid machine, which
    refuses v2 controllers beside v1 ("cgroups in hybrid mode not supported"), it hides the v2 mount in a mount
    namespace. containerd stores the link's path in its containers, so the path must not change. Raises
    MissingToolError.
    """
    program = shutil.which(name, path=SEARCH_PATH) if "/" not in name else name
    if program is None or not Path(program).exists():
        raise MissingToolError(f"{name} is not installed", fix="zlayer setup")
    groups, prefix = ExecGroups(cgroups).place()
    lines = [
        f"program {program}",
        *([f"unmount {cgroups.unified}"] if is_crun(program) and cgroups.is_hybrid else []),
        f"exec-folder {groups}",
        f"exec-prefix {prefix}",
        f"reaper {PROGRAMS_FOLDER / 'zlayer-reaper'}",
        f"words-folder {paths.containers}",
    ]
    link = make_folder(paths.run, mode=0o755) / f"{'crun' if is_crun(program) else 'runc'}-shim"
    temporary = link.with_name(f".{link.name}.{secrets.token_hex(4)}")
    temporary.write_text("\n".join(lines) + "\n")
    temporary.replace(link.with_name(f"{link.name}.conf"))
    temporary.symlink_to(PROGRAMS_FOLDER / "zlayer-oci")
    temporary.replace(link)
    return str(link)


class OciCommand:
    """Short calls that print nothing on success. Not for `create`, whose pipes the container would inherit."""

    def __init__(self, binary: str, state_root: Path, timeout_s: float) -> None:
        self.binary = binary
        self._state_root = state_root
        self._timeout_s = timeout_s

    def arguments(self, log: Path) -> list[str]:
        """Return the command with its global options; errors are written as JSON to `log`."""
        return [self.binary, "--root", str(self._state_root), "--log", str(log), "--log-format", "json"]

    async def call(self, log: Path, *words: str) -> Finished:
        """Run one command, whatever its exit code. Raises ProcessFailedError on a timeout."""
        return await run(
            [*self.arguments(log), *words],
            timeout_s=self._timeout_s,
            env={"PATH": SEARCH_PATH},
            check=False,
            is_vital=True,
        )

    async def checked(self, log: Path, what: str, *words: str) -> None:
        """Run one command. Raises RuntimeFailedError with the runtime's error message."""
        finished = await self.call(log, *words)
        if finished.code != 0:
            why = read_runtime_error(log) or finished.stderr.decode(errors="replace").strip() or f"code {finished.code}"
            raise RuntimeFailedError(what, why=why)
