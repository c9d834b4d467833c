"""Builds the wheel `zlayer-client`: the command line and the Python API in pure Python, for laptops.

`python3 packaging/client.py FOLDER` needs Python 3.11 or later and no installed packages. The wheel contains each
module that can be imported without the libraries and compiled modules of a node. It also contains what
`zlayer machine add` installs: the description of the published release in the folder, or else this checkout's source.
"""

import ast
import base64
import hashlib
import json
import runpy
import subprocess
import sys
import tempfile
import tomllib
import zipfile
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
VERSION = (ROOT / "zlayer" / "__init__.py").read_text("utf-8").partition('__version__ = "')[2].partition('"')[0]
PACKAGES = ("base", "cli", "client", "convert", "model", "spec")  # besides the modules directly in zlayer/
DATA_SUFFIXES = {".json", ".typed", ".yaml"}
RELEASE_FILES = ("release.json", "install.sh")  # of packaging/release/describe.py
COMMIT_FILE = "commit.txt"  # in the wheel's metadata; zlayer/cli/remote/ci_client.py reads it
LIBRARIES = {"click": "click", "cronsim": "cronsim", "msgspec": "msgspec", "rich": "rich", "yaml": "PyYAML"}
LIBRARIES |= {"backports": "backports.zstd", "compression": "backports.zstd", "pyfastcdc": "pyfastcdc"}
METADATA = """\
Metadata-Version: 2.4
Name: zlayer-client
Version: {version}
Summary: Command line and Python API of the container orchestrator zlayer, without the node
License-Expression: {license}
License-File: LICENSE
Requires-Python: {python}
{libraries}
Provides-Extra: mcp
Description-Content-Type: text/markdown

{text}"""
WHEEL = """\
Wheel-Version: 1.0
Generator: zlayer
Root-Is-Purelib: true
Tag: py3-none-any
"""
COMMANDS = """\
[console_scripts]
zlayer = zlayer.cli.start:main
"""


def modules() -> dict[str, Path]:
    """Return the file of each module in the wheel."""
    package = ROOT / "zlayer"
    files = [*package.glob("*.py"), *(file for name in PACKAGES for file in (package / name).rglob("*.py"))]
    modules = {_module_name(file): file for file in files}
    imports = {name: set(_imports(ast.parse(file.read_bytes()).body)) for name, file in modules.items()}
    while broken := [name for name in modules if not all(_is_available(module, modules) for module in imports[name])]:
        for name in broken:
            del modules[name]
    return modules


def data_files() -> list[Path]:
    """Return the files that modules of the wheel read, such as alert rules."""
    package = ROOT / "zlayer"
    files = [*package.iterdir(), *(file for name in PACKAGES for file in (package / name).rglob("*"))]
    return [file for file in files if file.suffix in DATA_SUFFIXES]


def release_files(folder: Path) -> dict[str, bytes]:
    """Return the files that describe this version's release, by their path in the wheel. Unless the folder has a
    release that servers can download, they include the source."""
    path = folder / "release.json"
    description = json.loads(path.read_bytes()) if path.exists() else {}
    if description.get("version") == VERSION and description.get("url"):
        return {f"zlayer/cli/remote/{name}": (folder / name).read_bytes() for name in RELEASE_FILES}
    with tempfile.TemporaryDirectory() as source:
        runpy.run_path(str(ROOT / "packaging" / "release" / "source.py"))["write_release"](Path(source))
        return {f"zlayer/cli/remote/{file.name}": file.read_bytes() for file in sorted(Path(source).iterdir())}


def build(folder: Path) -> Path:
    """Write the wheel into the folder and return its path (Python Packaging User Guide, Binary distribution format)."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]
    names = {name.lower() for name in LIBRARIES.values()}
    dependencies = [text for text in project["dependencies"] if text.partition(">")[0].lower() in names]
    dependencies += [f'{text}; extra == "mcp"' for text in project["optional-dependencies"]["mcp"]]
    metadata = METADATA.format(
        version=VERSION,
        license=project["license"],
        python=project["requires-python"],
        libraries="\n".join(f"Requires-Dist: {text}" for text in dependencies),
        text=(ROOT / "docs" / "remote.md").read_text("utf-8"),
    )
    folder.mkdir(parents=True, exist_ok=True)
    info = f"zlayer_client-{VERSION}.dist-info"
    sources = sorted([*modules().values(), *data_files()])
    files = {str(source.relative_to(ROOT)): source.read_bytes() for source in sources}
    files |= release_files(folder)
    files[f"{info}/licenses/LICENSE"] = (ROOT / "LICENSE").read_bytes()
    files |= {f"{info}/METADATA": metadata.encode(), f"{info}/WHEEL": WHEEL.encode()}
    files[f"{info}/entry_points.txt"] = COMMANDS.encode()
    if commit := _read_commit():
        files[f"{info}/{COMMIT_FILE}"] = f"{commit}\n".encode()
    files[f"{info}/RECORD"] = _record(files, f"{info}/RECORD").encode()
    path = folder / f"zlayer_client-{VERSION}-py3-none-any.whl"
    with zipfile.ZipFile(path, "w", zipfile.ZIP_DEFLATED) as wheel:
        for name, content in files.items():
            wheel.writestr(name, content)
    return path


def _read_commit() -> str:
    """Return the checkout's commit; empty without git. pip records the commit only for a git URL, not for a folder."""
    if not (ROOT / ".git").exists():  # git would find the repository of a folder above
        return ""
    try:
        done = subprocess.run(
            ["git", "-C", ROOT, "rev-parse", "--verify", "HEAD"], capture_output=True, text=True, timeout=30, check=True
        )
    except (OSError, subprocess.SubprocessError):
        return ""
    return done.stdout.strip()


def _record(files: dict[str, bytes], own_path: str) -> str:
    """Return the file RECORD: each file of the wheel with its hash and size, which installers check."""
    lines = []
    for name, content in files.items():
        digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).rstrip(b"=").decode()
        lines.append(f"{name},sha256={digest},{len(content)}\n")
    return "".join([*lines, f"{own_path},,\n"])


def _module_name(file: Path) -> str:
    return ".".join(file.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__")


def _imports(body: list[ast.stmt]) -> Iterator[str]:
    """Yield the modules that are imported together with this one, not those that functions import when they run."""
    for statement in body:
        if isinstance(statement, ast.Import):
            yield from (alias.name for alias in statement.names)
        elif isinstance(statement, ast.ImportFrom) and statement.module is not None:
            package = statement.module
            yield package
            yield from (f"{package}.{alias.name}" for alias in statement.names if _is_module(package, alias.name))
        elif isinstance(statement, ast.If) and "TYPE_CHECKING" in ast.dump(statement.test):
            yield from _imports(statement.orelse)
        elif isinstance(statement, (ast.If, ast.Try, ast.With)):
            yield from _imports([*statement.body, *getattr(statement, "orelse", [])])


def _is_module(package: str, name: str) -> bool:
    path = ROOT.joinpath(*package.split("."), name)
    return package.startswith("zlayer") and (path.is_dir() or path.with_suffix(".py").exists())


def _is_available(module: str, modules: dict[str, Path]) -> bool:
    """Return whether the module is in the wheel, in a library that it requires, or in Python."""
    top_level = module.partition(".")[0]
    return (
        module in modules if top_level == "zlayer" else top_level in LIBRARIES or top_level in sys.stdlib_module_names
    )


if __name__ == "__main__":
    sys.stdout.write(f"{build(Path(sys.argv[1]))}\n")
