"""A compiler's warning stops CI, but no build that a user needs."""

import subprocess
from pathlib import Path

import pytest

CSRC = Path(__file__).parents[3] / "csrc"


@pytest.mark.parametrize(("variant", "is_built"), [("SAN=", True), ("SAN=address,undefined", False)])
def test_a_warning_stops_only_a_sanitizer_build(tmp_path, variant, is_built):
    (tmp_path / "new.h").write_text("#warning of a newer compiler\n")
    variables = [variant, f"BUILD={tmp_path}", f"CPPFLAGS=-include {tmp_path}/new.h"]
    argv = ["make", "-C", CSRC, *variables, f"{tmp_path}/http/proxy_protocol.o"]
    done = subprocess.run(argv, capture_output=True, text=True, timeout=120)
    assert (done.returncode == 0, "of a newer compiler" in done.stderr) == (is_built, True)
