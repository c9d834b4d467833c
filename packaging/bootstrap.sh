#!/bin/bash
# Prepares a new clone: installs system packages, creates .venv, compiles native parts. Further runs only check.
# Usage: packaging/bootstrap.sh SECTION...   (sections of packaging/apt.txt)
set -euo pipefail
cd "$(dirname "$0")/.."
unset PYTHONDONTWRITEBYTECODE # it disables the bytecode cache: every start would recompile all modules

say() { printf '==> %s\n' "$*"; }
log=build/bootstrap.log
mkdir -p build
exec 9>build/bootstrap.lock # two parallel runs would overwrite each other's files
flock --nonblock 9 || { say "waiting for another set-up of this checkout"; flock 9; }

# 1. system packages -------------------------------------------------------------------------------------------------
wanted=$(awk -v sections=" $* " '/^\[/ {gsub(/[][]/, ""); on = index(sections, " " $1 " "); next} on && NF && $1 != "#" {print $1}' packaging/apt.txt)
# Includes the names that packages provide: libssl3 is called libssl3t64 since Debian 13 and Ubuntu 24.04.
installed=$(dpkg-query -W -f '${db:Status-Abbrev} ${Package} ${Provides}\n' | sed -n 's/^ii *//; T; s/([^)]*)//g; s/[ ,][ ,]*/\n/g; p')
# shellcheck disable=SC2086
missing=$(comm -23 <(printf '%s\n' $wanted | sort -u) <(printf '%s\n' "$installed" | sort -u) | tr '\n' ' ')
if [ -n "${missing// /}" ]; then
  if [ "$(id -u)" != 0 ]; then
    echo "These packages are missing: $missing" >&2
    echo "Type: sudo apt-get install -y --no-install-recommends $missing" >&2
    exit 1
  fi
  say "installing system packages: $missing(log: $log)"
  say "services that come with them are not started, now or at boot (systemctl enable --now NAME starts one)"
  packaging/install.sh $missing >>"$log" 2>&1 9>&- ||
    { tail -n 20 "$log" >&2; echo "apt-get failed; the whole output is in $log" >&2; exit 1; }
fi

if [[ " $* " == *" test "* ]]; then
  packaging/http3.sh 9>&-
fi

# 2. Python environment ----------------------------------------------------------------------------------------------
# The version of .python-version; on a machine without it, the distribution's, as on a server that compiles zlayer.
# The real path, because tests start it as other users, who cannot enter a version manager's folder in /root.
python=$("python$(cat .python-version)" -c 'import os, sys; print(os.path.realpath(sys.executable))' 2>/dev/null) ||
  python=$(realpath /usr/bin/python3)
lock_sum="$(sha256sum requirements.lock | cut -d' ' -f1) $python"
compiling=
if [ ! -x .venv/bin/python ] || [ "$(cat .venv/lock.sha256 2>/dev/null)" != "$lock_sum" ]; then
  say "making .venv from requirements.lock, with $python"
  make -s -C csrc -j2 >/dev/null 2>&1 9>&- & # in parallel with pip, which uses one CPU; step 3 reports errors
  programs=$!
  # Uses a current pip: Debian's needs four times as long for the same packages.
  pip=(.venv/bin/pip install --disable-pip-version-check --no-compile --no-deps --require-hashes)
  { "$python" -m venv --clear .venv && "${pip[@]}" -r packaging/pip.lock && "${pip[@]}" -r requirements.lock; } >>"$log" 2>&1 ||
    { tail -n 20 "$log" >&2; echo "pip failed; the whole output is in $log" >&2; exit 1; }
  .venv/bin/python -m compileall -q .venv/lib >>"$log" 2>&1 9>&- & # some packages contain files for other versions of Python
  compiling=$!
  wait "$programs" || true
fi

# Packages of a single section are installed separately. Litestar, for example, changes its behaviour if FastAPI's packages are installed.
[[ " $* " != *" long "* ]] || set -- "$@" rotel
for section in "$@"; do
  lock=packaging/$section.lock packages=build/$section-packages options=()
  # The tests run only Rotel's program, which links the distribution's libpython.
  [ "$section" != rotel ] || options=(--python-version "$(/usr/bin/python3 -V | cut -d' ' -f2)")
  [ -f "$lock" ] || continue
  section_sum="$(sha256sum "$lock" | cut -d' ' -f1) $python"
  [ "$(cat "$packages/lock.sha256" 2>/dev/null)" != "$section_sum" ] || continue
  say "installing $lock"
  rm -rf "$packages"
  .venv/bin/pip install --disable-pip-version-check --no-deps --require-hashes "${options[@]}" --target "$packages" -r "$lock" >>"$log" 2>&1 ||
    { tail -n 20 "$log" >&2; echo "pip failed; the whole output is in $log" >&2; exit 1; }
  printf '%s' "$section_sum" >"$packages/lock.sha256"
done

# 3. native parts ----------------------------------------------------------------------------------------------------
# git leaves the folder of a moved package behind if it has bytecode, and Python would import it as an empty package.
for folder in $(find zlayer -name __pycache__ -printf '%h\n'); do
  [ -f "$folder/__init__.py" ] || rm -rf "$folder/__pycache__"
done
find zlayer -type d -empty -delete
native_sum=$(find csrc setup.py pyproject.toml zlayer/native -path csrc/build -prune -o -type f \( -name '*.[ch]' -o -name '*.pyx' -o -name '*.pxd' -o -name Makefile -o -name '*.mk' -o -name '*.py' -o -name '*.toml' \) ! -path 'zlayer/native/*.c' -print0 | sort -z | xargs -0 sha256sum | sha256sum | cut -d' ' -f1)
[ ! -f build/http3/versions ] || native_sum+=" with $(cat build/http3/versions)"
if [ "$(cat .venv/native.sha256 2>/dev/null)" != "$native_sum" ] || [ ! -x zlayer/_bin/zlayer-dataplane ] || [ ! -x zlayer/_bin/zlayer-oci ]; then
  say "building the native parts"
  # "compat" writes a plain path; the default, an import hook, slows down every start of Python by 25 ms.
  .venv/bin/pip install --disable-pip-version-check --no-build-isolation --no-deps --config-settings editable_mode=compat -e . >>"$log" 2>&1 ||
    { grep -E '(error|ERROR): |[*]{3} ' "$log" | tail -n 20 | cut -c1-200 >&2; echo "the native build failed; the whole output is in $log" >&2; exit 1; }
  .venv/bin/python -m compileall -q zlayer
  printf '%s' "$native_sum" >.venv/native.sha256
fi
if [ -n "$compiling" ]; then
  wait "$compiling" || true
  printf '%s' "$lock_sum" >.venv/lock.sha256
fi
