#!/bin/bash
# Makes a Debian 11 with the compilers of a release in the folder FOLDER. Usage: chroot.sh FOLDER
set -euo pipefail
root=$1
mirror=$(apt-get indextargets --format '$(LABEL)|$(REPO_URI)' | sed -n 's/^Debian|//p;T;q') # the one of this machine, if any
packages=autoconf,automake,ca-certificates,crossbuild-essential-arm64,dpkg-dev,file,g++,gcc,libtool,make,nasm,perl,pkg-config,tcl,xz-utils
mmdebstrap --quiet --variant=apt --architectures=amd64,arm64 --include="$packages" bullseye "$root" ${mirror:+"$mirror"}

# Sources of Debian 13, whose libraries are newer, from the same mirror.
keys=/usr/share/keyrings/release-sources.gpg
install -m 644 /usr/share/keyrings/debian-archive-keyring.gpg "$root$keys"
mirror=$(awk '$1 == "deb" { for (i = 2; i <= NF; i++) if ($i ~ /^[a-z]+:/) { print $i; exit } }' "$root/etc/apt/sources.list")
echo "deb-src [signed-by=$keys] $mirror trixie main" >"$root/etc/apt/sources.list.d/sources.list"
mkdir -p "$root/src"
chroot "$root" apt-get update -qq
