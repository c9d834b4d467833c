#!/bin/bash
# Compiles zlayer's wheel for one processor, in the chroot of runtime.sh. Usage: wheel.sh amd64|arm64   → /out/ARCH/*.whl
# The source tree is /src/zlayer, the build's own Python packages are in /out/build-packages.
set -euo pipefail

arch=$1 deps=/out/$1/deps
case $arch in
  amd64) host=x86_64-linux-gnu platform=linux-x86_64 ;;
  arm64) host=aarch64-linux-gnu platform=linux-aarch64 ;;
  *) echo "usage: wheel.sh amd64|arm64" >&2; exit 2 ;;
esac
export CC=$host-gcc AR=$host-ar LDSHARED="$host-gcc -shared" _PYTHON_HOST_PLATFORM=$platform
export CFLAGS="-O2 -I$deps/include" CPPFLAGS="-I$deps/include -include /src/zlayer/packaging/release/old_libc.h"
export HTTP3=yes # without its libraries the build fails, instead of leaving HTTP/3 out
export LDFLAGS="-L$deps/lib" PYTHONPATH=/out/build-packages

cd /src/zlayer
rm -rf build/lib* build/bdist* csrc/build /out/"$arch"/*.whl
log=/build/$arch/wheel.log
if ! /out/amd64/python/bin/python3.13 setup.py -q bdist_wheel -d "/out/$arch" >"$log" 2>&1; then
  tail -n 30 "$log" >&2
  echo "wheel.sh: failed for $arch; the whole output is in $log" >&2
  exit 1
fi
