#!/bin/bash
# Compiles ngtcp2 and nghttp3, the libraries of HTTP/3, into build/http3, where csrc/Makefile finds them. Further runs
# only check. Usage: http3.sh [FOLDER]   (with FOLDER, it only downloads the source archives into that folder)
set -euo pipefail
cd "$(dirname "$0")/.."

# Name, version and SHA-256 of each release archive. csrc/proxy/quic/probe.c and docs/security.md state the versions.
LIBRARIES="\
ngtcp2 1.24.0 7fa5ec2be0f0cbed8bc4ec89c0787dfa9d8ce678f1ed9477c52f30eb1a591207
nghttp3 1.15.0 6da0cd06b428d32a54c58137838505d9dc0371a900bb8070a46b29e1ceaf2e0f"

# Debian's mirrors have the authors' archives, but delete superseded ones. Other systems have no such mirror.
download() { # FOLDER
  local mirror name version sum file uri
  mirror=$(apt-get indextargets --format '$(LABEL)|$(REPO_URI)' | sed -n 's/^Debian|//p' | sed -n 1p)
  while read -r name version sum; do
    file=${name}_$version.orig.tar.xz
    for uri in ${mirror:+"${mirror%/}/pool/main/n/$name/$file"} \
      "https://github.com/ngtcp2/$name/releases/download/v$version/$name-$version.tar.xz"; do
      /usr/lib/apt/apt-helper -qq -o APT::Sandbox::User=root download-file "$uri" "$1/$file" "SHA256:$sum" && continue 2
    done
    echo "error: $name $version cannot be downloaded; let this machine reach a mirror of Debian, or github.com" >&2
    return 1
  done <<<"$LIBRARIES"
}

# `set -e` does not apply within a condition. Nothing needs pkg-config, which a server may lack.
compile() { # NAME OPTION...
  mkdir "$work/$1" && cd "$work/$1" && tar xf ../"$1"_*.orig.tar.xz --strip-components=1 --no-same-owner &&
    ./configure --prefix="$work/ready" --libdir="$work/ready/lib" --enable-lib-only --disable-shared PKG_CONFIG=true \
      --disable-dependency-tracking CFLAGS="-O2 -fPIC -fstack-protector-strong -D_FORTIFY_SOURCE=2" "${@:2}" &&
    make -j2 install
}

if [ $# = 1 ]; then
  download "$1"
  exit
fi

# The binding to GnuTLS is only for the load generator of the benchmarks.
binding=()
[ ! -f /usr/include/gnutls/gnutls.h ] || binding=(--with-gnutls GNUTLS_LIBS=-lgnutls)
folder=$PWD/build/http3 work=$PWD/build/http3.new wanted="$LIBRARIES ${binding[*]}"
[ "$(cat "$folder/versions" 2>/dev/null)" != "$wanted" ] || exit 0

printf '==> compiling the libraries of HTTP/3 into build/http3\n'
rm -rf "$work"
mkdir -p "$work"
download "$work"
(compile nghttp3 && compile ngtcp2 --without-openssl "${binding[@]}") >"$work/log" 2>&1 ||
  { tail -n 20 "$work/log" >&2; echo "error: the compiler failed; the whole output is in $work/log" >&2; exit 1; }
printf '%s' "$wanted" >"$work/ready/versions"
rm -rf "$folder"
mv "$work/ready" "$folder"
rm -rf "$work"
