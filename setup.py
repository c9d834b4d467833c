"""Builds what is compiled: the extensions of zlayer.native, and the executables in PROGRAMS.

The C sources are listed once, in csrc/sources.mk; pyproject.toml has everything else about the package.
"""

import copy
import os
import shlex
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

from cffi import FFI
from Cython.Build import cythonize
from setuptools import Extension, setup
from setuptools.command.build_ext import build_ext

ROOT = Path(__file__).resolve().parent
CSRC = ROOT / "csrc"

# The extension zlayer.native._NAME (zlayer/native/_NAME.pyx) and the libraries of csrc that are compiled into it. The
# libraries that these need, and their linker flags, are in csrc/sources.mk.
EXTENSIONS: dict[str, list[str]] = {
    "_errors": ["base"],
    "_blob": ["blob"],
}


# Extensions zlayer.native._NAME that cffi generates in API mode from the library NAME of csrc. The declarations follow
# the marker in these headers of csrc/include/zl.
BY_CFFI = {"netlink": ["netlink", "wireguard"]}
MARKER = "/* cffi:"


# Targets of csrc/Makefile that the package carries in zlayer/_bin.
PROGRAMS = (
    "zlayer-dataplane",
    "zlayer-logger",
    "zlayer-oci",
    "zlayer-reaper",
    "zlayer-holder",
    "zlayer-answerer",
    "zlayer-files",
)

# The extensions keep to Python's stable ABI as of 3.11: one wheel serves that version and each later one.
STABLE_ABI, STABLE_ABI_TAG = "0x030B0000", "cp311"

# What compiling needs: one header of each package, and the package's name for apt and for dnf.
HEADERS = {
    "stdio.h": ("libc6-dev", "glibc-devel"),
    "Python.h": (f"python3.{sys.version_info.minor}-dev", "python3-devel"),
    "openssl/ssl.h": ("libssl-dev", "openssl-devel"),
    "isa-l/igzip_lib.h": ("libisal-dev", "isa-l-devel"),
    "zstd.h": ("libzstd-dev", "libzstd-devel"),
    "brotli/encode.h": ("libbrotli-dev", "brotli-devel"),
    "nghttp2/nghttp2.h": ("libnghttp2-dev", "libnghttp2-devel"),
}


def read_lists(path: Path) -> dict[str, list[str]]:
    """Return the `NAME = words` lines of a file that make and this script share."""
    text = path.read_text(encoding="utf-8").replace("\\\n", " ")
    lines = (line.partition("=") for line in text.splitlines() if "=" in line and not line.startswith("#"))
    return {name.strip(): words.split() for name, _, words in lines}


LISTS = read_lists(CSRC / "sources.mk")


def extension(name: str, sources: list[str], libraries: list[str]) -> Extension:
    needed = list(
        dict.fromkeys([*libraries, *(need for library in libraries for need in LISTS[f"{library.upper()}_NEEDS"])])
    )
    return Extension(
        f"zlayer.native.{name}",
        [
            *sources,
            *(f"csrc/{source}" for library in needed for source in LISTS[f"{library.upper()}_SOURCES"]),
        ],
        include_dirs=["csrc/include", "csrc"],
        define_macros=[("_GNU_SOURCE", None), ("Py_LIMITED_API", STABLE_ABI)],
        extra_compile_args=["-std=gnu11", "-O2", "-fvisibility=hidden"],
        extra_link_args=[flag for library in needed for flag in LISTS[f"{library.upper()}_LIBS"]],
        depends=["csrc/sources.mk", *(str(header.relative_to(ROOT)) for header in CSRC.rglob("*.h"))],
        py_limited_api=True,
    )


def cffi_source(library: str) -> str:
    """Write the C source of a binding; return its path. The compiler holds every declaration against its header."""
    builder = FFI()
    for header in BY_CFFI[library]:
        text = (CSRC / "include" / "zl" / f"{header}.h").read_text(encoding="utf-8")
        builder.cdef(MARKER + text.partition(MARKER)[2].rpartition("#endif")[0])
    builder.set_source(
        f"zlayer.native._{library}", "".join(f'#include "zl/{header}.h"\n' for header in BY_CFFI[library])
    )
    path = Path("build/cffi") / f"_{library}.c"
    path.parent.mkdir(parents=True, exist_ok=True)
    builder.emit_c_code(str(path))
    return str(path)


def missing_packages() -> list[tuple[str, str]]:
    """What is not there of all that compiling needs: the packages' names for apt and for dnf."""
    missing = [] if shutil.which("make") else [("make", "make")]
    compiler = shlex.split(os.environ.get("CC") or sysconfig.get_config_var("CC") or "cc")
    folder = sysconfig.get_path("include")
    if shutil.which(compiler[0]) is None:
        folders = [Path("/usr/include"), Path(folder)]
        lacking = [header for header in HEADERS if not any((one / header).exists() for one in folders)]
        return [("gcc", "gcc"), *missing, *(HEADERS[header] for header in lacking)]
    # The compiler itself knows best where headers are. It answers with the numbers of those that it does not find.
    ask = "".join(f"#if !__has_include(<{header}>)\n{at}\n#endif\n" for at, header in enumerate(HEADERS))
    command = [*compiler, f"-I{folder}", *shlex.split(os.environ.get("CFLAGS", "")), "-E", "-P", "-xc", "-"]
    answer = subprocess.run(command, input=ask, stdout=subprocess.PIPE, text=True, check=False)
    names = list(HEADERS.values())
    return [*missing, *(names[int(word)] for word in answer.stdout.split())]


def refusal(missing: list[tuple[str, str]]) -> str:
    """The last lines of pip's output: what to type."""
    as_root = "" if os.geteuid() == 0 else "sudo "
    apt, dnf = (" ".join(sorted(one[at] for one in missing)) for at in (0, 1))
    if shutil.which("apt-get"):
        line = f"{as_root}apt-get update && {as_root}apt-get install -y --no-install-recommends {apt}"
    elif shutil.which("dnf"):
        line = f"{as_root}dnf install -y {dnf}"
    else:
        return (
            f"\nzlayer cannot be compiled: this machine lacks what Debian calls {apt}. Install that, then try again.\n"
        )
    return f"\nzlayer cannot be compiled: system packages are missing. Type this, then try again:\n\n    {line}\n"


class BuildNative(build_ext):
    """Extensions, then the programs beside them: into the source tree for an editable install, else the wheel."""

    def finalize_options(self) -> None:
        super().finalize_options()
        self.parallel = self.parallel or len(EXTENSIONS)

    def run(self) -> None:
        if missing := missing_packages():
            raise SystemExit(refusal(missing))
        super().run()
        if self.inplace:  # what an earlier build made for this Python alone would be imported first
            for old in (ROOT / "zlayer" / "native").glob("*.cpython-*.so"):
                old.unlink()
        self.build_programs()

    def build_extensions(self) -> None:
        """Write what is generated, then compile. Only here, so that metadata and a source archive need none of it."""
        for one in self.extensions:
            library = one.name.rpartition("._")[2]
            if library in BY_CFFI:
                one.sources.insert(0, cffi_source(library))
            else:
                directives = {"language_level": 3, "embedsignature": False}
                one.sources = cythonize([one], build_dir="build/cython", compiler_directives=directives)[0].sources
        super().build_extensions()

    def build_extension(self, ext: Extension) -> None:
        """Compile into a separate folder. Extensions share sources and are built in parallel, so the linker of one
        could otherwise read an object file while another's compiler rewrites it."""
        command = copy.copy(self)
        command.build_temp = str(Path(self.build_temp) / ext.name)
        build_ext.build_extension(command, ext)

    def build_programs(self) -> None:
        targets = [f"build/release/{name}" for name in PROGRAMS]
        done = subprocess.run(["make", "-s", "-j2", "-C", str(CSRC), *targets], check=False)
        if done.returncode != 0:
            raise SystemExit(
                f"{' and '.join(PROGRAMS)} could not be built: `make -C csrc {' '.join(targets)}` ended with "
                f"{done.returncode}; its output is above."
            )
        package = ROOT / "zlayer" if self.inplace else Path(self.build_lib) / "zlayer"
        folder = package / "_bin"
        folder.mkdir(parents=True, exist_ok=True)
        for name, target in zip(PROGRAMS, targets, strict=True):
            # Beside it and renamed: a running program keeps its file, and the copy does not fail with "text file busy".
            new = folder / f".{name}.new"
            shutil.copy(CSRC / target, new)
            new.replace(folder / name)


setup(
    ext_modules=[
        *(extension(name, [f"zlayer/native/{name}.pyx"], libraries) for name, libraries in EXTENSIONS.items()),
        *(extension(f"_{library}", [], [library]) for library in BY_CFFI),
    ],
    cmdclass={"build_ext": BuildNative},
    options={"bdist_wheel": {"py_limited_api": STABLE_ABI_TAG}},
)
