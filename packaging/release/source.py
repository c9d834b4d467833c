"""Writes a release that servers compile: an archive of this checkout's source, install.sh and release.json.

`python3 packaging/release/source.py FOLDER` needs neither git nor installed packages. The same source gives the same
archive, so that its hash shows whether a server has this source already.
"""

import gzip
import io
import runpy
import sys
import tarfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
VERSION = (ROOT / "zlayer" / "__init__.py").read_text("utf-8").partition('__version__ = "')[2].partition('"')[0]
FILES = (
    *("LICENSE", "README.md", "pyproject.toml", "setup.py"),
    *("packaging/apt.txt", "packaging/pip.lock", "packaging/release/*.lock", "packaging/release/compile.sh"),
    *("packaging/http3.sh", "csrc/Makefile", "csrc/sources.mk", "csrc/**/*.[ch]"),
    "zlayer/**/*",
)
# Results of builds, tests of the C code, and the hidden files of editors and file managers
LEFT_OUT_FOLDERS = ("csrc/build/", "zlayer/_bin/")
LEFT_OUT_FILES = ("*.pyc", "*.so", "native/*.c", "*_test.c", "*_fuzz.c", "*_bench.c", ".*", "*~")


def source_files() -> list[str]:
    """Return the paths of the files that compiling and running a node needs, relative to the checkout."""
    paths = {path.relative_to(ROOT) for pattern in FILES for path in ROOT.glob(pattern) if path.is_file()}
    names = (path.as_posix() for path in paths if not any(map(path.match, LEFT_OUT_FILES)))
    return sorted(name for name in names if not name.startswith(LEFT_OUT_FOLDERS))


def write_release(folder: Path) -> None:
    """Write the three files into the folder."""
    folder.mkdir(parents=True, exist_ok=True)
    path = folder / f"zlayer-{VERSION}-source.tar.gz"
    with gzip.GzipFile(path, "wb", compresslevel=6, mtime=0) as packed, tarfile.open(fileobj=packed, mode="w") as tar:
        for name in source_files():
            content = (ROOT / name).read_bytes()
            entry = tarfile.TarInfo(name)  # of root, with mode 0644 and time 0
            entry.size = len(content)
            tar.addfile(entry, io.BytesIO(content))
    runpy.run_path(str(Path(__file__).with_name("describe.py")))["describe"](folder, VERSION)


if __name__ == "__main__":
    write_release(Path(sys.argv[1]))
