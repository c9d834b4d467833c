#!/bin/bash
# Compiles CPython and the C libraries that zlayer links, inside a chroot of Debian 11 (glibc 2.31), for one processor.
# Usage, in the chroot: runtime.sh amd64|arm64   → /out/ARCH/python, /out/ARCH/deps. The sources are in /src.
# arm64 is cross-compiled and needs the amd64 result. Finished steps are not repeated, unless their commands change.
set -euo pipefail

arch=$1 out=/out/$1 deps=/out/$1/deps work=/build/$1
build=$(dpkg-architecture -q DEB_BUILD_GNU_TYPE)
case $arch in
  amd64) host=x86_64-linux-gnu openssl=linux-x86_64 ;;
  arm64) host=aarch64-linux-gnu openssl=linux-aarch64 ;;
  *) echo "usage: runtime.sh amd64|arm64" >&2; exit 2 ;;
esac
cross=()
[ "$host" = "$build" ] || cross=(--host="$host" --build="$build")
mkdir -p "$deps/lib" "$work"

export CC=$host-gcc CXX=$host-g++ AR=$host-ar RANLIB=$host-ranlib CFLAGS="-O2 -fPIC"
export PKG_CONFIG_PATH=$deps/lib/pkgconfig PKG_CONFIG_LIBDIR=$deps/lib/pkgconfig

# step NAME: runs build_NAME, unless it and all earlier steps are unchanged since its last run. Its output goes to a log,
# of which the end is shown when it fails.
key=
step() {
  local name=$1 log=$work/$1.log
  key=$(printf '%s' "$key" "$CFLAGS" "$(declare -f unpack "build_$name")" | sha256sum)
  [ "$(cat "$deps/.$name" 2>/dev/null)" != "$key" ] || return 0
  ("build_$name") >"$log" 2>&1 & # `set -e` would not apply within a condition
  if ! wait $!; then
    tail -n 30 "$log" >&2
    echo "runtime.sh: $name failed for $arch; the whole output is in $log" >&2
    exit 1
  fi
  echo "$key" >"$deps/.$name"
  printf '    %s for %s\n' "$name" "$arch"
}

unpack() { # NAME: the source package of that name, into a folder of its own
  rm -rf "${work:?}/$1"
  mkdir -p "$work/$1"
  tar xf "$(ls /src/"$1"_*.orig.tar.*[zZ2] | head -n 1)" -C "$work/$1" --strip-components=1
  cd "$work/$1"
}

build_zlib() {
  unpack zlib
  CHOST=$host ./configure --static --prefix="$deps"
  make -j2 install
}

build_bzip2() {
  unpack bzip2
  make -j2 CC="$CC" AR="$AR" RANLIB="$RANLIB" CFLAGS="$CFLAGS -D_FILE_OFFSET_BITS=64" libbz2.a
  mkdir -p "$deps/include"
  cp libbz2.a "$deps/lib/"
  cp bzlib.h "$deps/include/"
}

build_lzma() {
  unpack xz-utils
  ./configure "${cross[@]}" --prefix="$deps" --libdir="$deps/lib" --disable-shared --disable-xz --disable-xzdec \
    --disable-lzmadec --disable-lzmainfo --disable-scripts --disable-doc --disable-nls
  make -j2 install
}

build_ffi() { # Debian 11's own: a newer one needs a newer autoconf
  mkdir -p "$work/ffi"
  cd "$work/ffi"
  apt-get download "libffi-dev:$arch"
  dpkg-deb -x libffi-dev_*.deb .
  cp "usr/lib/$host/libffi_pic.a" "$deps/lib/libffi.a" || cp "usr/lib/$host/libffi.a" "$deps/lib/libffi.a"
  cp "usr/include/$host"/ffi*.h "$deps/include/"
}

build_sqlite() { # one large file, which the build's own tclsh puts together
  unpack sqlite3
  env -u CC -u AR -u RANLIB ./configure --disable-readline --disable-tcl
  make sqlite3.c sqlite3.h
  $CC $CFLAGS -DSQLITE_THREADSAFE=1 -DSQLITE_ENABLE_COLUMN_METADATA -c sqlite3.c -o sqlite3.o
  "$AR" rcs "$deps/lib/libsqlite3.a" sqlite3.o
  cp sqlite3.h "$deps/include/"
}

build_zstd() {
  unpack libzstd
  make -j2 -C lib libzstd.a
  make -C lib PREFIX="$deps" install-static install-includes install-pc
}

build_nghttp2() {
  unpack nghttp2
  [ -x configure ] || autoreconf -fi
  ./configure "${cross[@]}" --prefix="$deps" --libdir="$deps/lib" --enable-lib-only --disable-shared
  make -j2 install
}

build_ngtcp2() {
  unpack ngtcp2
  [ -x configure ] || autoreconf -fi
  ./configure "${cross[@]}" --prefix="$deps" --libdir="$deps/lib" --enable-lib-only --disable-shared --without-openssl
  make -j2 -C lib install
}

build_nghttp3() {
  unpack nghttp3
  [ -x configure ] || autoreconf -fi
  ./configure "${cross[@]}" --prefix="$deps" --libdir="$deps/lib" --enable-lib-only --disable-shared
  make -j2 -C lib install
}

build_isal() {
  unpack libisal
  autoreconf -fi
  ./configure "${cross[@]}" --prefix="$deps" --libdir="$deps/lib" --disable-shared \
    ac_cv_func_malloc_0_nonnull=yes ac_cv_func_realloc_0_nonnull=yes
  make -j2 libisal.la
  make install-libLTLIBRARIES install-includeHEADERS install-nobase_includeHEADERS || make install-libLTLIBRARIES install-data
}

build_brotli() { # only the encoder; its own build needs cmake
  unpack brotli
  local part
  for part in common enc; do
    (cd "c/$part" && $CC $CFLAGS -I../include -c ./*.c && "$AR" rcs "$deps/lib/libbrotli$part.a" ./*.o)
  done
  cp -r c/include/brotli "$deps/include/"
}

build_openssl() {
  unpack openssl
  env -u AR -u RANLIB -u CXX ./Configure "$openssl" no-shared no-tests no-docs no-legacy no-engine enable-ktls \
    --prefix="$deps" --libdir=lib --openssldir=/etc/ssl
  make -j2 build_libs
  make install_dev
  # Configure scripts link `-lcrypto` without what it needs in turn. A linker script in its place names that, too.
  mv "$deps/lib/libcrypto.a" "$deps/lib/libcrypto-only.a"
  printf 'INPUT(%s -ldl -lpthread)\n' "$deps/lib/libcrypto-only.a" >"$deps/lib/libcrypto.a"
}

build_python() {
  unpack python3.13
  rm -rf "$out/python"
  local more=()
  if [ ${#cross[@]} -gt 0 ]; then
    more=("${cross[@]}" --with-build-python=/out/amd64/python/bin/python3.13 ac_cv_file__dev_ptmx=yes ac_cv_file__dev_ptc=no
      ac_cv_buggy_getaddrinfo=no) # configure assumes the worst when it cannot run its test
  else # Python code takes 13 % less CPU time. The profile needs a run of the program, which excludes arm64
    local tests="collections dataclasses enum functools generators inspect re str struct typing"
    more=(--enable-optimizations
      PROFILE_TASK="-m test --pgo test_asyncio.test_futures test_asyncio.test_taskgroups test_${tests// / test_} || true")
  fi
  CFLAGS="-O2 -fno-semantic-interposition" CPPFLAGS="-I$deps/include" LDFLAGS="-L$deps/lib" \
    LIBFFI_CFLAGS="-I$deps/include" LIBFFI_LIBS="-L$deps/lib -lffi" \
    LIBSQLITE3_CFLAGS="-I$deps/include" LIBSQLITE3_LIBS="-L$deps/lib -lsqlite3 -lm -ldl -lpthread" \
    BZIP2_CFLAGS="-I$deps/include" BZIP2_LIBS="-L$deps/lib -lbz2" \
    LIBLZMA_CFLAGS="-I$deps/include" LIBLZMA_LIBS="-L$deps/lib -llzma" \
    ./configure "${more[@]}" --prefix="$out/python" --with-openssl="$deps" --disable-test-modules --without-ensurepip \
    --without-static-libpython --with-computed-gotos
  make -j2
  make install
  local modules="$out/python/lib/python3.13/lib-dynload" name
  for name in _ssl _hashlib _sqlite3 _ctypes zlib _bz2 _lzma; do # configure leaves out in silence what it cannot link
    ls "$modules/$name".*.so >/dev/null || { echo "Python was built without $name"; exit 1; }
  done
}

build_tls() { # one file for `_ssl` and `_hashlib`: each contains libcrypto
  cd "$work/python3.13"
  local file
  file=$(ls "$out"/python/lib/python3.13/lib-dynload/_ssl.*.so)
  $CC -shared -o "$file" Modules/_ssl.o Modules/_hashopenssl.o -L"$deps/lib" -lssl -lcrypto
  ln -sf "$(basename "$file")" "${file/_ssl./_hashlib.}"
}

for name in zlib bzip2 lzma ffi sqlite zstd nghttp2 isal openssl python tls brotli ngtcp2 nghttp3; do
  step "$name"
done
