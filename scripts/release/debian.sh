#!/bin/bash
# Splits the installation in WORK/all into four Debian packages, and writes them to OUTPUT.
# Usage: debian.sh CPU WORK OUTPUT
# Environment: VERSION, HOMEPAGE, MAINTAINER and SOURCE_DATE_EPOCH
set -euo pipefail
cd "$(dirname "$0")/../.."
work=$2
output=$3
libdir=usr/lib/$1-linux-gnu
declare -A architectures=([x86_64]=amd64 [aarch64]=arm64)
architecture=${architectures[$1]}
version=${VERSION:?}-1
soname=$(readlink "$work/all/$libdir/libtenure.so")
abi=${soname#libtenure.so.}
runtime=libtenure$abi
system_libraries='libc6 (>= 2.17), libgcc-s1'

# Usage: move_into PACKAGE PATH...
move_into() {
  local path
  for path in "${@:2}"; do
    mkdir -p "$work/$1/$(dirname "$path")"
    mv "$work/all/$path" "$work/$1/$path"
  done
}

# Usage: add_documents PACKAGE
add_documents() {
  local folder=$work/$1/usr/share/doc/$1
  install -D -m 644 -t "$folder" LICENSE-THIRD-PARTY
  gzip -9n <CHANGELOG.md >"$folder/changelog.gz"
  gzip -9n >"$folder/changelog.Debian.gz" <<EOF
tenure ($version) unstable; urgency=medium

  * Release $VERSION. See changelog.gz.

 -- $MAINTAINER  $(date -uR -d "@$SOURCE_DATE_EPOCH")
EOF
  cat - LICENSE-MIT >"$folder/copyright" <<EOF
Tenure is licensed under the MIT license (below) or, at your option, the Apache
License 2.0 (/usr/share/common-licenses/Apache-2.0). LICENSE-THIRD-PARTY in this
directory lists the third-party software that Tenure contains.

EOF
}

# Usage: build PACKAGE SECTION MULTI-ARCH DEPENDS SUMMARY CONTENTS
build() {
  local tree=$work/$1
  add_documents "$1"
  mkdir -p "$tree/DEBIAN"
  (cd "$tree" && find -- * -type f ! -path 'DEBIAN/*' -print0 | sort -z |
    xargs -0 md5sum >DEBIAN/md5sums)
  cat >"$tree/DEBIAN/control" <<EOF
Package: $1
Source: tenure
Version: $version
Architecture: $architecture
Maintainer: $MAINTAINER
Installed-Size: $(du -sk --apparent-size "$tree/usr" | cut -f1)
Depends: $4
Section: $2
Priority: optional
Multi-Arch: $3
Homepage: $HOMEPAGE
Description: leases, fencing tokens and distributed locks ($5)
 Tenure is a coordination library that runs inside a database process. It
 checks every write against a lease, which prevents split brain after a
 failover. Its state is replicated with Raft.
 .
 This package contains $6.
EOF
  dpkg-deb --root-owner-group -Zxz --build "$tree" "$output" >/dev/null
}

move_into "$runtime" "$libdir/$soname" "$libdir/libtenure.so.$VERSION"
chmod 644 "$work/$runtime/$libdir/libtenure.so.$VERSION"
mkdir "$work/$runtime/DEBIAN"
echo "libtenure $abi $runtime (>= $VERSION)" >"$work/$runtime/DEBIAN/shlibs"
echo "activate-noawait ldconfig" >"$work/$runtime/DEBIAN/triggers"
build "$runtime" libs same "$system_libraries" "shared library" "the shared library"

# The examples have the units too, but minimal images drop everything in /usr/share/doc.
units=lib/systemd/system
install -D -m 644 -t "$work/tenure/$units" deploy/tenure@.service
for file in deploy/redis/*/*; do
  install -D -m 644 "$file" "$work/tenure-redis/$units/${file#deploy/redis/}"
done

move_into tenure-redis "$libdir/tenure" usr/share/doc/tenure-redis
build tenure-redis database same "libc6 (>= 2.17), $runtime (= $version)" "Redis module" \
  "a failover module for Redis and Valkey"

move_into libtenure-dev usr/include usr/share/tenure "$libdir"
build libtenure-dev libdevel same "$runtime (= $version)" "development" \
  "the C and C++ headers and the static library"

move_into tenure usr/bin usr/share
share=$work/tenure/usr/share
gzip -9n "$share"/man/man1/*
# Debian's zsh does not search site-functions under /usr/share.
mv "$share"/zsh/{site-functions,vendor-completions}
build tenure database foreign "$system_libraries" "command" \
  "the tenure command and the SQL server, tenure-sql"
