#!/bin/bash
# Fetches the source archives of runtime.sh into /src, by Debian 13's source packages. Runs in the chroot.
# Those of HTTP/3 come from packaging/http3.sh.
# A mirror may list a version that it no longer has, so each listed version is tried, the newest first.
set -euo pipefail
cd /src
for package in zlib bzip2 xz-utils sqlite3 libzstd nghttp2 libisal brotli openssl python3.13; do
  ls "${package}"_*.orig.tar.* >/dev/null 2>&1 && continue
  for version in $(apt-cache madison "$package" | awk '/Sources/ && / trixie\// {print $3}' | sort -rVu); do
    line=$(apt-get source --print-uris "$package=$version" 2>/dev/null | grep -E "\.orig\.tar\.[a-z0-9]+' " | head -n 1)
    read -r uri name _ sum <<<"$line"
    uri=${uri//\'/}
    /usr/lib/apt/apt-helper download-file "$uri" "$name.part" "$sum" >/dev/null 2>&1 || continue
    mv "$name.part" "$name"
    break
  done
  ls "${package}"_*.orig.tar.* >/dev/null 2>&1 || { echo "no mirror has the source of $package" >&2; exit 1; }
done
