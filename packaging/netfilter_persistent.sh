#!/bin/bash
# Unpacks netfilter-persistent into build/netfilter-persistent, from where tests copy it into their own machines. An
# installation would save this machine's firewall, and load it at each boot. Further runs only check.
set -euo pipefail
cd "$(dirname "$0")/.."
folder=$PWD/build/netfilter-persistent work=$PWD/build/netfilter-persistent.new
[ ! -d "$folder" ] || exit 0

echo "==> unpacking netfilter-persistent into build/netfilter-persistent"
rm -rf "$work"
mkdir -p "$work/root"
cd "$work"
download() { apt-get download netfilter-persistent iptables-persistent; }
{ download || { apt-get update && download; }; } >log 2>&1 ||
  { tail -n 20 log >&2; echo "apt-get failed; the whole output is in $work/log" >&2; exit 1; }
for package in *.deb; do
  dpkg-deb --extract "$package" root
done
mv root "$folder"
rm -rf "$work"
