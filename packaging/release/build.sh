#!/bin/bash
# Builds a release into dist/: an archive for each processor, install.sh with their checksums, and the client's wheel.
# Usage: packaging/release/build.sh [amd64] [arm64]   (default: both)
#   RELEASE_URL    where the files will be published, see Makefile
#   RELEASE_KEY    the file of an ssh key that signs install.sh
# Compilers, libraries and CPython are built into build/release, and again when the commands that build them change.
set -euo pipefail
cd "$(dirname "$0")/../.."

scripts=packaging/release work=$PWD/build/release root=$PWD/build/release/root dist=${DIST:-dist}
[ $# -gt 0 ] || set -- amd64 arm64
[ "$(id -u)" = 0 ] || { echo "This needs root: type 'sudo make release'." >&2; exit 1; }
[ "$(dpkg --print-architecture)" = amd64 ] || { echo "Releases are built on x86-64." >&2; exit 1; }
version=$(sed -n 's/^__version__ = "\(.*\)"$/\1/p' zlayer/__init__.py)
say() { printf '==> %s\n' "$*"; }
inside() { chroot "$root" /usr/bin/env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root LC_ALL=C.UTF-8 ${XZ_LEVEL:+XZ_LEVEL="$XZ_LEVEL"} bash "$@"; }

mkdir -p build
exec 9>build/release.lock # two runs at a time would overwrite each other's files
flock --nonblock 9 || { say "waiting for another build of a release"; flock 9; }

# The build's own system: Debian 11, so that the result runs with glibc 2.31 and every later one.
chroot_key=$(cat "$scripts"/{chroot,sources}.sh packaging/http3.sh | sha256sum)
if [ "$(cat "$work/chroot.key" 2>/dev/null)" != "$chroot_key" ]; then
  say "making a build system of Debian 11 in build/release"
  rm -rf "$work"
  mkdir -p "$work"
  "$scripts/chroot.sh" "$root"
  install -m 755 "$scripts/sources.sh" "$root/"
  inside /sources.sh
  packaging/http3.sh "$root/src"
  echo "$chroot_key" >"$work/chroot.key"
fi

install -m 755 "$scripts"/{runtime,wheel,assemble}.sh "$scripts/check.py" "$root/"
compile() { # ARCH
  [ -e "$root/out/$1/deps/.python" ] || say "compiling CPython and libraries for $1"
  inside /runtime.sh "$1"
}
compile amd64 # its Python builds the wheels, also those for arm64

mkdir -p "$dist"
rm -rf "$root/src/zlayer"
mkdir -p "$root/src/zlayer"
git ls-files -coz --exclude-standard --deduplicate | tar --null --ignore-failed-read -T - -c | tar x -C "$root/src/zlayer"

pip=(.venv/bin/python -m pip --disable-pip-version-check -qq install --no-deps --only-binary=:all: --python-version 3.13 --implementation cp)
download() { # FOLDER PLATFORM FILE: wheels of that processor, unpacked
  [ "$(cat "$1.key" 2>/dev/null)" = "$(sha256sum <"$3")" ] && return
  rm -rf "$1"
  # pip would compare this marker with its own Python, not with that of the archive.
  sed "s/ ; python_full_version < '3.14'//" "$3" >"$1.lock"
  "${pip[@]}" --require-hashes --target "$1" $(printf -- '--platform %s ' manylinux_2_17_$2 manylinux2014_$2 manylinux_2_28_$2 manylinux_2_31_$2) -r "$1.lock"
  sha256sum <"$3" >"$1.key"
}
download "$root/out/build-packages" x86_64 "$scripts/build.lock"
for arch in "$@"; do
  case $arch in amd64) platform=x86_64 ;; arm64) platform=aarch64 ;; *) echo "unknown processor $arch" >&2; exit 2 ;; esac
  compile "$arch"
  say "building zlayer $version for $arch"
  download "$root/out/$arch/packages" "$platform" "$scripts/release.lock"
  "$scripts/programs.sh" "$arch" "$root/out/$arch/programs"
  inside /wheel.sh "$arch"
  inside /assemble.sh "$arch" "$version"
  mv "$root/out/zlayer-$version-linux-$arch.tar.xz" "$dist/"
done

python3 "$scripts/describe.py" "$dist" "$version" "${RELEASE_URL:-}"
python3 packaging/client.py "$dist" >/dev/null
ls -l "$dist"
