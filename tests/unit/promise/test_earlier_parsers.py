"""Each earlier release can parse what this one prints for that release's own deployment files.

Command lines read the server's printed files, as in `export compose` and `restore --all`, and refuse unknown keys. So a
new field has to be left out while it has its default: see `is_unused_new_field`.
"""

import json
import subprocess
import sys
from pathlib import Path

import pytest
from rig.earlier_release import unpack_source

from zlayer.config import SpecLimits
from zlayer.spec import dump, dump_short, parse

RELEASES = ("09f4b4b", "6c3f2ec7", "d4f9d75b", "4e13353f", "53ff6525", "811053a3", "b7a8672b", "a04b4e246")
# These command lines parse no printed file. The form with all defaults must keep keys that 0.2.0 has added.
ONLY_SHORT_FORM = RELEASES[:2]
LIST_MISTAKES = """
import json, sys
from zlayer.config import SpecLimits
from zlayer.spec import parse
texts = json.load(sys.stdin)
errors = {name: parse(text.encode(), source=name, limits=SpecLimits()).errors for name, text in texts.items()}
json.dump({name: str(found[0]) for name, found in errors.items() if found}, sys.stdout)
"""


def list_mistakes(release: Path, texts: dict[str, str]) -> dict[str, str]:
    argv = [sys.executable, "-B", "-c", LIST_MISTAKES]
    done = subprocess.run(argv, cwd=release, input=json.dumps(texts), capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


@pytest.mark.parametrize("commit", RELEASES)
def test_a_release_parses_the_printed_form_of_its_own_files(tmp_path: Path, commit: str) -> None:
    unpack_source(tmp_path, commit)
    paths = [*tmp_path.glob("examples/**/*.yaml"), *tmp_path.glob("tests/unit/promise/*.yaml")]
    texts = {str(path.relative_to(tmp_path)): path.read_text() for path in paths}
    own = texts.keys() - list_mistakes(tmp_path, texts).keys()  # the others are compose files, or need variables
    specs = {name: parse(texts[name].encode(), source=name, limits=SpecLimits()).require() for name in own}
    writers = (dump_short,) if commit in ONLY_SHORT_FORM else (dump, dump_short)
    printed = {f"{write.__name__} {name}": write(spec) for name, spec in specs.items() for write in writers}
    assert len(own) >= 2
    assert list_mistakes(tmp_path, printed) == {}
