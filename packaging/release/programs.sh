#!/bin/bash
# Unpacks Debian 13's restic and etcd for one processor, without installing them. They need only glibc 2.34.
# Usage: programs.sh amd64|arm64 FOLDER   → FOLDER/restic, FOLDER/etcd and their licences. Further runs only check.
set -euo pipefail
arch=$1 folder=$2
[ ! -e "$folder" ] || exit 0

root=$(mktemp -d)
trap 'rm -rf "$root" "$folder.new"' EXIT
mirror=$(apt-get indextargets --format '$(LABEL)|$(REPO_URI)' | sed -n 's/^Debian|//p;T;q')
mmdebstrap --quiet --variant=extract --architectures="$arch" --skip=check/qemu --include=restic,etcd-server trixie "$root" \
  ${mirror:+"$mirror"}
install -D -t "$folder.new" "$root"/usr/bin/{restic,etcd}
install -m 644 "$root/usr/share/doc/restic/copyright" "$folder.new/restic.copyright"
install -m 644 "$root/usr/share/doc/etcd-server/copyright" "$folder.new/etcd.copyright"
mv "$folder.new" "$folder"
