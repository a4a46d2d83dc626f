#!/bin/bash
# Builds every release artifact into dist/, replacing its contents.
# Usage: dist.sh VENV PROFILE, where PROFILE is a cargo profile: dist, or dev to test the packaging.
set -euo pipefail
cd "$(dirname "$0")/../.."
venv=$1
profile=$2
source scripts/release/toolchain.sh
work=$target/packaging
umask 022

manifest_value() { sed -n "s/^$1 = \"\(.*\)\"/\1/p" Cargo.toml; }
version=$(manifest_value version)
repository=$(manifest_value repository)
source_url=$repository/blob/v$version
# Archives record the time of the commit instead of the time of the build.
SOURCE_DATE_EPOCH=$(git log -1 --format=%ct)
export SOURCE_DATE_EPOCH
# Unoptimized binaries are large, and the default level would take minutes to compress them.
[ "$profile" != dev ] || export DPKG_DEB_COMPRESSOR_LEVEL=0

step() { echo "dist: [$((SECONDS / 60)) min] $*"; }

build_source_packages() {
  step "third-party notices, crate and sdist"
  "$venv/bin/python" scripts/release/notices.py >LICENSE-THIRD-PARTY
  cp LICENSE-THIRD-PARTY dist/
  # Git ignores the notices, so cargo regards them as an uncommitted change. `make release-check`
  # compiles the crate.
  cargo package -q --locked -p tenure --allow-dirty --no-verify --target-dir "$work"
  cp "$work/package/tenure-$version.crate" dist/
  "$venv/bin/maturin" sdist -o dist
}

# Builds the wheel, and leaves the libraries and the programs in $work/CPU/binaries.
# Usage: compile CPU
compile() {
  local triple=$1-unknown-linux-gnu
  local options=(--locked --profile "$profile" --target "$triple" --target-dir "$work/programs")
  local output=$triple/${profile/#dev/debug}

  step "$1: C library and programs"
  scripts/progress.sh cargo build "${options[@]}" -p tenure-c -p tenure-cli -p tenure-sql
  step "$1: wheel"
  scripts/progress.sh "$venv/bin/maturin" build "${options[@]}" \
    --compatibility manylinux2014 --auditwheel check -o dist

  mkdir -p "$work/$1/binaries"
  ln "$work/programs/$output"/{tenure,tenure-sql,libtenure.so,libtenure.a} "$work/$1/binaries"
}

# Installs the libraries, the programs and the example configuration files under DESTDIR/usr.
# Usage: stage CPU DESTDIR LIBDIR
stage() {
  local emulator='' examples=$2/usr/share/doc/tenure/examples
  [ "$1" = x86_64 ] || emulator="qemu-$1 -L $compilers/$1-conda-linux-gnu/sysroot \
    -E LD_LIBRARY_PATH=$(dirname "$("$1-conda-linux-gnu-gcc" -print-libgcc-file-name)")"
  local binutils=$1-conda-linux-gnu
  DESTDIR=$2 LIBDIR=$3 EMULATOR=$emulator \
    STRIP=$binutils-strip LD=$binutils-ld OBJCOPY=$binutils-objcopy AR=$binutils-ar \
    PROGRAMS="tenure-sql tenure" bindings/cpp/install.sh /usr "$work/$1/binaries"
  install -D -m 644 -t "$examples" deploy/{alerts.yml,grafana.json,tenure@.service}
  cp -r deploy/redis "$examples"
  sed -i -e "s|&runbook_url \"|&$source_url/|" -e '/^# Before you install/,/^#$/d' \
    "$examples/alerts.yml"
}

# Adds the Redis module to the installation in PREFIX. It looks for the library in RPATH.
# Usage: add_redis_module CPU PREFIX LIBDIR RPATH
add_redis_module() {
  local build=$work/$1/redis
  rm -rf "$build"
  make -s -C integrations/redis BUILD="$build" CC="$1-conda-linux-gnu-gcc" CFLAGS="-O2 $CFLAGS" \
    LDFLAGS=-s LIBDIR="$2/$3" TENURE_FLAGS="-I$2/include -L$2/$3 -ltenure" RPATH="$4"
  # Redis rejects a module that is not executable.
  install -D -m 755 -t "$2/$3/tenure" "$build/tenure_redis.so"
  install -D -m 644 -t "$2/share/doc/tenure-redis" "$build/LICENSE-redismodule"
}

# Usage: build_tarball CPU
build_tarball() {
  local name=tenure-$version-$1-linux-gnu
  local tree=$work/$1/tarball/$name
  step "$1: tarball"
  stage "$1" "$work/$1/tarball" lib
  mv "$work/$1/tarball/usr" "$tree"
  add_redis_module "$1" "$tree" lib '$$ORIGIN/..'
  SOURCE_URL=$source_url scripts/release/tarball.sh "$tree" "dist/$name.tar.gz"
}

# Usage: build_debian_packages CPU
build_debian_packages() {
  step "$1: Debian packages"
  stage "$1" "$work/$1/debian/all" "lib/$1-linux-gnu"
  add_redis_module "$1" "$work/$1/debian/all/usr" "lib/$1-linux-gnu" ''
  VERSION=$version HOMEPAGE=$repository MAINTAINER=$(manifest_value maintainer) \
    scripts/release/debian.sh "$1" "$work/$1/debian"
}

if [ "$(uname -sm)" != "Linux x86_64" ]; then
  echo "dist: cannot build a release on $(uname -sm): the compilers need Linux on x86-64" >&2
  exit 1
fi
rm -rf dist
mkdir dist
build_source_packages
for cpu in x86_64 aarch64; do
  rm -rf "${work:?}/$cpu"
  compile $cpu
  build_tarball $cpu
  build_debian_packages $cpu
  rm -rf "${work:?}/$cpu"
done
(cd dist && sha256sum -- * >"$work/SHA256SUMS" && mv "$work/SHA256SUMS" .)

step "built with the profile '$profile':"
du -h --apparent-size dist/*
for field in repository maintainer; do
  if [[ $(manifest_value $field) = *example.com* ]]; then
    echo "dist: do not publish these artifacts: '$field' in Cargo.toml is a placeholder"
  fi
done
