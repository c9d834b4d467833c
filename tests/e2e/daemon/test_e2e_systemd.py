"""The unit that `zlayer setup --unit` prints, under a real systemd."""

from pathlib import Path

import pytest
from rig.systemd import PROGRAM, Systemd

pytestmark = [pytest.mark.root, pytest.mark.timeout(180)]


def origin(systemd: Systemd, name: str) -> str:
    """Return a setting with its origin from `config show`."""
    shown = systemd.zlayer("config", "show", "--origin").splitlines()
    return " ".join(next(line for line in shown if line.removeprefix("# ").startswith(f"{name}:")).split())


@pytest.mark.long
def test_reload_applies_settings_and_refuses_invalid_ones(tmp_path: Path) -> None:
    with Systemd(tmp_path) as systemd:
        pid = systemd.run("systemctl", "show", "-p", "MainPID", "zlayer").stdout
        limit = systemd.run("systemctl", "show", "-p", "LogRateLimitIntervalUSec", "zlayer").stdout
        # the journal must not drop lines of other containers because of a verbose one
        assert limit == "LogRateLimitIntervalUSec=0\n"
        systemd.path("/etc/zlayer/zlayer.env").write_text("ZLAYER_HTTP_PORT=8080\nZLAYER_LOG_LEVLE=info\n")
        systemd.path("/etc/zlayer/config.yaml").write_text("userns: auto\n")
        assert systemd.run("systemctl", "reload", "zlayer").returncode == 0
        systemd.wait(lambda: "settings read again" in systemd.log(), "the reload")
        assert origin(systemd, "http_port") == "http_port: 8080 # ZLAYER_HTTP_PORT in /etc/zlayer/zlayer.env:1"
        assert origin(systemd, "userns").endswith("# default; after a restart: auto (/etc/zlayer/config.yaml:1)")
        assert "did you mean ZLAYER_LOG_LEVEL?" in systemd.log()

        systemd.path("/etc/zlayer/config.yaml").write_text("user: auto\n")
        assert systemd.run("systemctl", "reload", "zlayer").returncode == 1
        assert "did you mean userns?" in systemd.log()

        systemd.path("/etc/zlayer/config.yaml").unlink()
        systemd.path("/etc/zlayer/zlayer.env").unlink()
        assert systemd.run("systemctl", "reload", "zlayer").returncode == 0
        systemd.wait(lambda: systemd.log().count("settings read again") == 2, "the second reload")
        assert origin(systemd, "http_port") == "# http_port: 80 # default"
        assert systemd.run("systemctl", "show", "-p", "MainPID", "zlayer").stdout == pid


@pytest.mark.long
def test_commands_find_a_node_whose_unit_sets_other_folders(tmp_path: Path) -> None:
    with Systemd(tmp_path) as systemd:
        systemd.run("systemctl", "stop", "zlayer")
        assert "/var/lib/zlayer removed" in systemd.zlayer("uninstall", "--yes")
        systemd.path("/etc/systemd/system/zlayer.service.d/own.conf").write_text(
            f"[Service]\nExecStart=\nExecStart={PROGRAM} serve --data-dir /srv/node --http-port 8080\n"
            "Environment=ZLAYER_RUN_DIR=/run/node ZLAYER_INSTANCE=shop\n"
        )
        systemd.run("systemctl", "daemon-reload")
        assert systemd.run("systemctl", "restart", "zlayer").returncode == 0
        assert "ready" in systemd.zlayer("status")
        assert origin(systemd, "data_dir") == "data_dir: /srv/node # --data-dir"
        systemd.run("systemctl", "stop", "zlayer")
        assert "/srv/node removed" in systemd.zlayer("uninstall", "--yes")
        assert not systemd.path("/run/node").exists()


@pytest.mark.long
def test_a_drill_kills_the_control_process_and_the_unit_starts_it_again(tmp_path: Path) -> None:
    with Systemd(tmp_path) as systemd:
        systemd.run("systemctl", "stop", "zlayer")
        # overlayfs cannot store the layers of containers
        systemd.run("mount", "-t", "tmpfs", "data", "/var/lib/zlayer")
        assert systemd.run("systemctl", "start", "zlayer").returncode == 0
        before = systemd.run("systemctl", "show", "-p", "MainPID", "zlayer").stdout
        done = systemd.run(str(PROGRAM), "drill", "--step", "control", "--yes", within_s=100)
        assert done.returncode == 0, done.stdout + done.stderr
        assert "restarted by its service manager" in done.stdout
        assert systemd.run("systemctl", "show", "-p", "MainPID", "zlayer").stdout != before
        assert systemd.run("systemctl", "is-active", "zlayer").stdout == "active\n"
