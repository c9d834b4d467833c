#!/bin/bash
# Unpacks Debian 13's Docker Engine, command line, buildx and Compose into build/docker for the tests. Installs nothing.
# The programs need only the C library; runc and iptables are those of this machine. Further runs only check.
set -euo pipefail
cd "$(dirname "$0")/.."
folder=$PWD/build/docker

mkdir -p "$folder"
exec 9>"$folder/lock"
flock 9
[ ! -e "$folder/complete" ] || exit 0

echo "==> unpacking Docker of Debian 13 into build/docker"
root=$folder/root log=$folder/log
rm -rf "$root" "${folder:?}/bin" "$folder/cli-plugins"
mirror=$(apt-get indextargets --format '$(LABEL)|$(REPO_URI)' | sed -n 's/^Debian|//p;T;q')
mmdebstrap --variant=extract --include=docker.io,docker-cli,docker-buildx,docker-compose trixie "$root" \
  ${mirror:+"$mirror"} >"$log" 2>&1 9>&- ||
  { tail -n 20 "$log" >&2; echo "mmdebstrap failed; the whole output is in $log" >&2; exit 1; }

mkdir "$folder/bin"
mv "$root"/usr/bin/{docker,containerd,containerd-shim-runc-v2} "$root"/usr/sbin/{dockerd,docker-proxy} "$folder/bin"
mv "$root/usr/bin/tini-static" "$folder/bin/docker-init"
mv "$root/usr/libexec/docker/cli-plugins" "$folder"
rm -rf "$root"
touch "$folder/complete"
