"""Tests that the set-up installs Debian packages without starting their services."""

import subprocess
from pathlib import Path

import pytest

pytestmark = pytest.mark.root

ROOT = Path(__file__).parents[3]
POLICY = "/usr/sbin/policy-rc.d"
APT = f"""#!/bin/sh
[ "$1" = update ] && exit 0
{POLICY} nginx start; echo "start: $?" >> $LOG
touch $LOG.installed
exit $APT_CODE
"""
SYSTEMCTL = """#!/bin/sh
case "$*" in
  "is-enabled haproxy") echo enabled;;  # it was there before  # it was installed before
  *is-enabled*nginx) [ -e $LOG.installed ] && echo enabled;;
  disable*) echo "$*" >> $LOG;;
  *) exit 1;;
esac
"""


def install(folder: Path, policy: str, code: int = 0) -> tuple[int, str, str]:
    """Run the installer in a private mount namespace with fake programs.

    The shell line `policy` creates a policy file beforehand. Return the exit code, the log of the fake programs, and
    the policy file afterwards.
    """
    for name, text in (("apt-get", APT), ("systemctl", SYSTEMCTL)):
        (folder / name).write_text(text)
        (folder / name).chmod(0o755)
    (folder / "work").mkdir()
    script = (
        f"mount -t tmpfs none {folder}/work && mkdir {folder}/work/up {folder}/work/in && "
        f"mount -t overlay -o lowerdir=/usr/sbin,upperdir={folder}/work/up,workdir={folder}/work/in none /usr/sbin && "
        f"rm -f {POLICY} && {policy} && export PATH={folder}:$PATH LOG={folder}/log APT_CODE={code} && "
        f"{{ {ROOT}/packaging/install.sh nginx-light; code=$?; cat {POLICY} 2>/dev/null; exit $code; }}"
    )
    done = subprocess.run(["unshare", "--mount", "sh", "-c", script], capture_output=True, text=True, timeout=20)
    return done.returncode, (folder / "log").read_text(), done.stdout


def test_services_are_neither_started_nor_enabled_and_the_policy_is_removed(tmp_path: Path) -> None:
    assert install(tmp_path, "true") == (0, "start: 101\ndisable nginx\n", "")


def test_a_failed_install_leaves_no_policy(tmp_path: Path) -> None:
    assert install(tmp_path, "true", code=100) == (100, "start: 101\n", "")


def test_an_existing_policy_is_kept(tmp_path: Path) -> None:
    own = f"printf '#!/bin/sh\\nexit 104\\n' > {POLICY} && chmod 755 {POLICY}"
    assert install(tmp_path, own) == (0, "start: 104\ndisable nginx\n", "#!/bin/sh\nexit 104\n")


def test_repeating_the_set_up_takes_no_time() -> None:
    """Each step that installs or builds something prints a line."""
    argv = [ROOT / "packaging" / "bootstrap.sh", "node", "build", "example"]
    subprocess.run(argv, check=True, capture_output=True)  # `make test` has just done so; after an edit it has to build
    done = subprocess.run(argv, capture_output=True, text=True)
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")
