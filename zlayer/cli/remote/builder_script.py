"""The script by which `zlayer machine add` makes a machine able to build images.

The script succeeds only if buildah has built an image there. It installs nothing on a machine that can build already.
"""

# The options and namespaces are those of node/builds/node_builds.py. The image consists of the machine's own shell, so
# the build needs no registry. Like a node's builds, it runs in the data folder: some file systems cannot hold layers.
_TRY_BUILD = r"""
try_build() (
  parent=/var/lib/zlayer
  [ -d $parent ] || parent=/var/tmp
  folder=$(mktemp -d $parent/test-build.XXXXXX) || exit 1
  trap 'rm -rf "$folder"' EXIT
  trap 'exit 1' HUP INT PIPE TERM
  mkdir -p "$folder/context/root" || exit 1
  cp -L --parents /bin/sh $(ldd /bin/sh | grep -o '/[^ ]*') "$folder/context/root" || exit 1
  printf 'FROM scratch\nCOPY root /\nRUN exit 0\n' >"$folder/context/Dockerfile"
  limits=$(prlimit --nofile --nproc --noheadings --output RESOURCE,HARD |
    awk '$2 != "unlimited" && $2 < 1048576 {print "--ulimit=" tolower($1) "=" $2 ":" $2}')
  HOME=$folder TMPDIR=$folder timeout -v -s KILL 300 unshare --pid --fork --kill-child --mount-proc --ipc \
    buildah --root "$folder/storage" --runroot "$folder/run" \
    build --quiet --isolation chroot --format docker --layers $limits "$folder/context"
)
"""
# buildah needs a network backend even for chroot isolation. That of Debian 13 accepts only netavark, but apt chooses
# the CNI plugins unless netavark is named. Debian 11 and Ubuntu 22.04 have no netavark, and do not need it.
_INSTALL = r"""
install_packages() {
  if command -v dnf >/dev/null; then dnf install -y buildah netavark || dnf install -y buildah; return; fi
  export DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1
  apt-get update # the installation may succeed although one of the sources fails
  backend=
  if LC_ALL=C apt-cache policy netavark | grep -q 'Candidate: [0-9]'; then backend=netavark; fi
  apt-get -o DPkg::Lock::Timeout=300 install -y --no-install-recommends buildah ca-certificates $backend
}
"""
# The last lines have the form that `machine_core.remote_error` reads.
_MAIN = r"""
if command -v buildah >/dev/null && try_build >/dev/null 2>&1; then exit 0; fi
install_packages || exit 1
if output=$(try_build 2>&1); then exit 0; fi
echo "zlayer: buildah is installed, but its test build failed"
echo "  why: $(printf '%s\n' "$output" | tail -n 3 | tr '\n' ' ')"
exit 1
"""
EQUIP_BUILDER = _TRY_BUILD + _INSTALL + _MAIN
