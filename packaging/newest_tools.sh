#!/bin/bash
# Builds the C code with GCC 15, as the newest distributions do; warnings are errors. The compiler comes from
# conda-forge, into build/newest.
set -euo pipefail
cd "$(dirname "$0")/.."
tools=$PWD/build/newest
command -v micromamba >/dev/null || { echo "This needs micromamba on the PATH, to install from conda-forge." >&2; exit 1; }
[ -x "$tools/bin/gcc" ] || micromamba create -q -y -p "$tools" -c conda-forge gcc=15

# Headers, libraries and linker are those of the system. Its assembler may be too old for GCC 15.
mkdir -p "$tools/assembler"
ln -sf "$("$tools/bin/gcc" -print-prog-name=as)" "$tools/assembler/as"
triplet=$(cc -print-multiarch)
make -s -C csrc -j2 VARIANT=newest CFLAGS='-Werror -g0' all \
  CC="$tools/bin/gcc --sysroot=/ -isystem /usr/include/$triplet -B$tools/assembler -B/usr/lib/$triplet -B/usr/bin"
