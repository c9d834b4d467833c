"""`zlayer doctor` warns when the machine does not install security updates."""

import os
from pathlib import Path

import pytest

from zlayer.cli.doctor.security_updates import update_findings

ON = 'APT::Periodic::Unattended-Upgrade "1";'


@pytest.mark.parametrize(
    ("settings", "is_warning"),
    [(ON, False), ("", True), (ON.replace("1", "0"), True), (f'{ON} APT::Periodic::Enable "0";', True)],
)
def test_apts_settings_decide_and_never_fail_the_check(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, settings: str, is_warning: bool
) -> None:
    (tmp_path / "unattended-upgrade").touch(0o755)
    (tmp_path / "parts").mkdir()
    (tmp_path / "apt.conf").write_text(f'Dir::Etc::parts "{tmp_path}/parts"; {settings}\n')
    monkeypatch.setenv("APT_CONFIG", str(tmp_path / "apt.conf"))
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    assert [(finding.is_good, finding.is_warning) for finding in update_findings()] == [(True, is_warning)]


def test_a_machine_without_apt_is_not_checked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    assert update_findings() == []
