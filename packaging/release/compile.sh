#!/bin/sh
# Compiles the source around this script into a new virtual environment, with the distribution's compiler and Python.
# install.sh runs it. Usage: compile.sh FOLDER LOG
set -eu
cd "$(dirname "$0")/../.."
environment=$1 log=$2
APT_WAIT_S=600 # a new server installs its updates at the first boot
ARCHIVE='an archive of `make release`, which contains Python and needs no compiler: docs/install.md'

fail() { # MESSAGE WHY WHAT-TO-TYPE
  printf 'install.sh: %s\n  why: %s\n  try: %s\n' "$1" "$2" "$3" >&2
  exit 1
}

step() { # MESSAGE WHAT-TO-TYPE COMMAND...: the command's output goes to the log
  message=$1 fix=$2
  shift 2
  lines=$(wc -l <"$log")
  "$@" >>"$log" 2>&1 && return
  code=$?
  output=$(tail -n "+$((lines + 1))" "$log")
  # The first error is the cause. A compiler reports a lack of memory as a signal.
  why=$(printf '%s\n' "$output" | grep -E -m 1 'No space left|Killed|NewConnectionError|SSLError|error: |^ERROR: |^E: ') ||
    why=$(printf '%s\n' "$output" | tail -n 1)
  fail "$message" "$(printf '%.300s' "${why:-exit code $code}" | sed 's/^ *//')" "$fix; the whole output is in $log on the server"
}

update_lists() { # apt-get waits for dpkg's lock, but not for that of the lists
  deadline=$(($(date +%s) + APT_WAIT_S))
  while ! output=$(apt-get update 2>&1); do
    printf '%s\n' "$output"
    # The installation may succeed although one of the sources fails.
    case $output in *'Could not get lock'*) ;; *) return 0 ;; esac
    [ "$(date +%s)" -lt "$deadline" ] || return 1
    sleep 2
  done
}

check_python() {
  version=$(apt-cache policy python3 | sed -n 's/^ *Candidate: \([0-9]\)/\1/p')
  dpkg --compare-versions "${version:-3.11}" ge 3.11 ||
    fail "zlayer cannot be compiled on this system" "its Python is $version, and 3.11 is needed" "Debian 12, Ubuntu 24.04 or later; or $ARCHIVE"
}

install_compiler() {
  missing=
  for package in $(awk '/^\[/ {on = $1 == "[build]"; next} on && NF {print $1}' packaging/apt.txt); do
    dpkg-query -W -f '${db:Status-Abbrev}\n' "$package" 2>/dev/null | grep -q '^.i' || missing="$missing $package"
  done
  [ -z "$missing" ] || step "another apt-get does not end" "the same command, when it has ended" update_lists
  check_python
  # shellcheck disable=SC2086
  [ -z "$missing" ] || step "the compiler cannot be installed" "apt-get install$missing" \
    apt-get install -y --no-install-recommends -o DPkg::Lock::Timeout=$APT_WAIT_S $missing
}

# Without these libraries the proxy is compiled without HTTP/3, which `zlayer status` reports if an endpoint asks for it.
install_http3() {
  bash packaging/http3.sh >>"$log" 2>&1 ||
    echo "warning: ngtcp2 and nghttp3 cannot be downloaded or compiled, so the proxy is compiled without HTTP/3; see $log" >&2
}

pip() { "$environment/bin/python3" -m pip --disable-pip-version-check --no-cache-dir --no-input "$@"; }
pinned() { pip install --no-deps --no-compile --only-binary :all: --require-hashes "$@"; }

install_libraries() {
  # A current pip first: Debian's needs four times as long for the same packages.
  pinned -r packaging/pip.lock && pinned -r packaging/release/release.lock &&
    pinned --target build-packages -r packaging/release/build.lock
}

install_zlayer() {
  PYTHONPATH=$PWD/build-packages pip install --no-deps --no-index --no-build-isolation . && pip check &&
    "$environment/bin/python3" -I -c 'import zlayer.daemon.lifecycle' # also writes the libraries' bytecode
}

command -v apt-get >/dev/null || fail "zlayer cannot be compiled on this system" "it has no apt-get" "$ARCHIVE"
: >"$log"
# NEEDRESTART_SUSPEND: Ubuntu would restart the services that use an upgraded library.
export LC_ALL=C.UTF-8 DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1
install_compiler

# The services of a running node have priority: without free memory, the kernel kills the compiler.
renice -n 10 -p $$ >/dev/null
echo 1000 >/proc/self/oom_score_adj
export TMPDIR="$PWD/tmp" # Debian 13 has /tmp in memory
mkdir "$TMPDIR"

install_http3
make -s -C csrc >/dev/null 2>&1 & # beside pip, which uses one CPU; install_zlayer reports errors
programs=$!
trap 'kill $programs 2>/dev/null && wait $programs 2>/dev/null' EXIT
# By Python's versioned name, because the libraries do not work with the Python of the distribution's next release.
step "Python makes no virtual environment" "apt-get install --reinstall python3-venv" \
  "$(readlink -f /usr/bin/python3)" -m venv "$environment"
step "Python's libraries cannot be installed" "let the server reach the package index, or name a mirror in /etc/pip.conf" \
  install_libraries
wait $programs || true
trap - EXIT
step "zlayer cannot be compiled" "check free memory and disk space" install_zlayer
