"""What `zlayer ship` prints and writes for each sample app, compared with the files in `snapshots`.

After an intended change, run this test with ZLAYER_UPDATE_SNAPSHOTS=1, and read the difference in git.
"""

import os
from pathlib import Path

import pytest
from rig.cli.source_apps import SAMPLES, write_app

from zlayer import __version__
from zlayer.cli.ship.dialog import Dialog
from zlayer.cli.ship.kinds.kind import Reading
from zlayer.cli.ship.reading import find_file, read_project

SNAPSHOTS = Path(__file__).parent / "snapshots"


@pytest.mark.parametrize("name", SAMPLES)
def test_the_written_files_are_those_of_the_snapshot(tmp_path: Path, name: str) -> None:
    folder = write_app(tmp_path / "shop", SAMPLES[name])
    reading = Reading(file=find_file(folder), dialog=Dialog(yes=True), find_hosts=lambda _: ["shop.example.com"])
    source = read_project(reading)
    source.parse()
    files = (
        f"\n--- {path.relative_to(folder)}\n{text}"
        for path, text in source.files.items()
        if path.suffix != ".dockerignore"
    )
    text = "\n".join([*source.remarks, *files]).replace(f"zlayer {__version__} ", "zlayer VERSION ")
    if os.environ.get("ZLAYER_UPDATE_SNAPSHOTS"):
        (SNAPSHOTS / f"{name}.txt").write_text(text)
    assert text == (SNAPSHOTS / f"{name}.txt").read_text()
