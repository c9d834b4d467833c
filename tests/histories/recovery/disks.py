"""What a new machine has at the paths of volumes and bind mounts before its recovery. These are real folders."""

import random
from collections.abc import Iterable

from histories.recovery.machine import Machine
from histories.simulated_nodes import Folder

# The entries that each state puts into the folder. A slash ends the name of a folder
WITHOUT_DATA = {
    "no folder": (),
    "an empty folder": ("./",),
    "a new disk": ("lost+found/",),
    "a setup script": ("cache/", "images/2026/"),
    "a fresh clone": (".gitkeep", "images/.gitignore"),
}
COPIED = "a file that was copied by hand"
COPIED_ROW = 1  # no step writes it


def prepare_folder(machine: Machine, key: tuple[str, ...], state: str) -> None:
    if state == COPIED:
        machine.folders[key, ""] = Folder(rows={COPIED_ROW}, system_id=1)
        return
    for name in WITHOUT_DATA[state]:
        entry = machine.locate(key) / name
        if name.endswith("/"):
            entry.mkdir(parents=True, exist_ok=True)
        else:
            entry.parent.mkdir(parents=True, exist_ok=True)
            entry.touch()


def draw_folders(
    machine: Machine, keys: Iterable[tuple[str, ...]], chance: random.Random, *, may_copy: bool
) -> dict[tuple[str, ...], str]:
    """Prepare each folder, and return its state."""
    choices = [*WITHOUT_DATA, COPIED] if may_copy else list(WITHOUT_DATA)
    states = {key: chance.choice(choices) for key in sorted(keys)}
    for key, state in states.items():
        prepare_folder(machine, key, state)
    return states
