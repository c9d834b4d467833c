"""Check that only zlayer/base/volume_paths.py opens paths inside volumes: `python tools/volume_paths.py`.

A container decides what a volume contains, and zlayer runs as root of the machine, so a path into a volume may lead
anywhere. The modules that handle volumes work below descriptors from that module. They may not use shutil, glob,
os.open, the functions of os without `dir_fd`, or the methods of Path that open, list or change files.

OUTSIDE names the functions whose paths end at a volume's own folder, or lie beside it, where no container writes.
"""

import ast
import sys
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).parent.parent
CHECKED = (
    "zlayer/node/agent/data/*.py",
    "zlayer/node/agent/volumes/*.py",
    "zlayer/base/changed_blocks.py",
    "zlayer/base/folder_passes.py",
)
PATH_METHODS = frozenset(
    {"glob", "rglob", "walk", "iterdir", "read_text", "read_bytes", "write_text", "write_bytes", "open", "touch"}
    | {"mkdir", "rmdir", "unlink", "rename", "chmod", "symlink_to", "hardlink_to"}
)
OS_WALKS = frozenset({"open", "walk", "fwalk", "makedirs", "removedirs", "renames", "truncate"})
OS_WITH_FOLDER = frozenset(
    {"mkdir", "rmdir", "unlink", "remove", "rename", "replace", "link", "symlink", "mknod", "mkfifo", "chmod", "chown"}
)
OUTSIDE = {
    "data_files": ("read_start",),  # it follows no link
    "disk_notes": (
        "_read",
        "read_empty_start",
        "note_filled",
        "note_departure",
        "doubt_departures",
        "settle_departures",
    ),
    "initial_content": ("_read_marker", "copy_content"),  # the latter reads a file of the image
    "leftovers": ("_set_aside",),
    "own_files": ("leave", "give_back", "remove", "_read_note"),
    "restic": ("local_work_s", "_transferred_bytes", "lock_as"),  # the last one reads /etc/machine-id
    "target_images": ("_staged",),  # opens the store of images
    "volume_content": ("remove_volume", "remove_empty_parents", "exchange_volumes", "keep"),
    "volume_copies": ("_rename_volume", "list_formers"),
    "volume_mounts": ("find_unknown_volumes", "make_disk", "_grow"),
}


def find_faults(source: str, outside: tuple[str, ...] = ()) -> Iterator[tuple[int, str]]:
    """Yield the line and the name of each forbidden call or import in a module, except in the functions `outside`."""
    pending: list[ast.AST] = [ast.parse(source)]
    for node in pending:
        if not (isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and node.name in outside):
            pending += ast.iter_child_nodes(node)
        if isinstance(node, ast.ImportFrom) and node.module in ("shutil", "glob", "os"):
            yield node.lineno, f"from {node.module} import"
        if isinstance(node, ast.Call) and _is_forbidden(node):
            yield node.lineno, ast.unparse(node.func)


def _is_forbidden(call: ast.Call) -> bool:
    if not isinstance(call.func, ast.Attribute):
        is_open = isinstance(call.func, ast.Name) and call.func.id == "open"
        return is_open and ast.unparse(call.args[0]) != "descriptor"
    owner, name = ast.unparse(call.func.value), call.func.attr
    if owner in ("shutil", "glob"):
        return name != "which"
    if owner == "os":
        has_folder = any((keyword.arg or "").endswith("dir_fd") for keyword in call.keywords)
        return name in OS_WALKS or (name in OS_WITH_FOLDER and not has_folder)
    return name in PATH_METHODS


def main() -> int:
    """Print the faults; return 1 if there are any."""
    faults = [
        f"{path.relative_to(ROOT)}:{line}: {name} may follow a link in a volume: use zlayer.base.volume_paths"
        for pattern in CHECKED
        for path in sorted(ROOT.glob(pattern))
        for line, name in sorted(find_faults(path.read_text(), OUTSIDE.get(path.stem, ())))
    ]
    sys.stdout.writelines(f"{fault}\n" for fault in faults)
    return 1 if faults else 0


if __name__ == "__main__":
    sys.exit(main())
