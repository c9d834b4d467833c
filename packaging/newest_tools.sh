#!/bin/bash
# Checks this checkout with the tools of the newest distributions: builds the C code with GCC 15, where warnings are
# errors, and runs the unit tests on Python 3.14. Both come from conda-forge, into build/newest.
set -euo pipefail
cd "$(dirname "$0")/.."
tools=$PWD/build/newest
command -v micromamba >/dev/null || { echo "This needs micromamba on the PATH, to install from conda-forge." >&2; exit 1; }
[ -x "$tools/bin/python3.14" ] || micromamba create -q -y -p "$tools" -c conda-forge gcc=15 python=3.14 pip

# Headers, libraries and linker are those of the system. Its assembler may be too old for GCC 15.
mkdir -p "$tools/assembler"
ln -sf "$("$tools/bin/gcc" -print-prog-name=as)" "$tools/assembler/as"
triplet=$(cc -print-multiarch)
make -s -C csrc -j2 VARIANT=newest CFLAGS='-Werror -g0' all \
  CC="$tools/bin/gcc --sysroot=/ -isystem /usr/include/$triplet -B$tools/assembler -B/usr/lib/$triplet -B/usr/bin"

# The native modules of the checkout use the stable ABI, so they load as they are.
"$tools/bin/python" -m pip install -q --root-user-action ignore --no-deps --require-hashes -r requirements.lock
echo "$PWD" >"$tools/lib/python3.14/site-packages/zlayer.pth"
cp tests/rig/conda_calls.py "$tools/lib/python3.14/site-packages/sitecustomize.py"
sed "1s|.*|#!$tools/bin/python|" .venv/bin/zlayer | install /dev/stdin "$tools/bin/zlayer"
"$tools/bin/python" -m pytest -q -n 2 --again-alone -m 'not long and not root' tests/unit
