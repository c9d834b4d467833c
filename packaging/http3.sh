#!/bin/bash
# Unpacks ngtcp2 and nghttp3, the libraries of HTTP/3, into build/http3, where csrc/Makefile finds them. Debian 12 has
# them only in its backports. apt reads those with lists of its own, so this machine gets no further source and no
# package. The binding to GnuTLS is only for the load generator of the benchmarks. Further runs only check.
set -euo pipefail
cd "$(dirname "$0")/.."
folder=$PWD/build/http3 work=$PWD/build/http3.new
[ ! -f "$folder/lib/libngtcp2_crypto_gnutls.a" ] || exit 0

printf '==> unpacking the libraries of HTTP/3 into build/http3\n'
rm -rf "$folder" "$work"
mkdir -p "$work/lists/partial" "$work/root"
cd "$work"
own=() packages=(libngtcp2-dev libnghttp3-dev libngtcp2-crypto-gnutls-dev)
offered=$(apt-cache show --no-all-versions libngtcp2-dev 2>/dev/null | sed -n 's/^Version: //p') || true
if ! dpkg --compare-versions "${offered:-0}" ge 1.11; then
  mirror=$(apt-get indextargets --format '$(LABEL)|$(REPO_URI)' | sed -n 's/^Debian|//p' | head -n 1)
  if [ -z "$mirror" ]; then
    echo "This system offers no ngtcp2 1.11 or later, so the proxy is built without HTTP/3, and its tests fail." >&2
    exit 0
  fi
  echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror bookworm-backports main" >sources.list
  own=(-o "Dir::Etc::SourceList=$work/sources.list" -o Dir::Etc::SourceParts=/dev/null -o "Dir::State::Lists=$work/lists"
    -o Dir::State::Status=/dev/null -o Dir::Cache::PkgCache= -o Dir::Cache::SrcPkgCache=)
fi
{ { [ ${#own[@]} = 0 ] || apt-get "${own[@]}" update; } && apt-get "${own[@]}" download "${packages[@]}"; } >log 2>&1 ||
  { tail -n 20 log >&2; echo "apt-get failed; the whole output is in $work/log" >&2; exit 1; }
for package in *.deb; do
  dpkg-deb --extract "$package" root
done
mkdir -p ready/lib
mv root/usr/include ready/
mv root/usr/lib/*/libngtcp2*.a root/usr/lib/*/libnghttp3.a ready/lib/
mv ready "$folder"
rm -rf "$work"
