#!/bin/bash
# Builds the source packages and the binaries for some CPUs, and puts them into dist/.
# Usage: dist.sh VENV PROFILE CPU..., where PROFILE is dist, or dev to test the packaging.
#
# A later run keeps the finished steps, unless the source or the profile has changed. Cargo keeps the
# finished crates.
set -euo pipefail
cd "$(dirname "$0")/../.."
venv=$1
profile=$2
cpus=("${@:3}")
source scripts/release/toolchain.sh
work=$target/packaging
finished=$work/finished
# The running step writes its artifacts to $out, and its temporary files to $scratch.
out=$work/out
scratch=$work/scratch
umask 022
# The cargo profile of each of the two builds.
declare -A profiles=([full]=$profile [minimal]=${profile/#dist/dist-minimal})

manifest_value() { sed -n "s/^$1 = \"\(.*\)\"/\1/p" Cargo.toml; }
version=$(manifest_value version)
repository=$(manifest_value repository)
source_url=$repository/blob/v$version
# Archives record the time of the commit instead of the time of the build.
SOURCE_DATE_EPOCH=$(git log -1 --format=%ct)
export SOURCE_DATE_EPOCH
# Unoptimized binaries are large, and the default level would take minutes to compress them.
[ "$profile" != dev ] || export DPKG_DEB_COMPRESSOR_LEVEL=0

# Usage: step FUNCTION [CPU]
step() {
  local name=${2:+$2-}${1#build_}
  if [ -d "$finished/$name" ]; then
    echo "dist: $name is up to date"
    return
  fi
  echo "dist: [$((SECONDS / 60)) min] $name"
  rm -rf "$out" "$scratch"
  mkdir "$out" "$scratch"
  "$@"
  mv "$out" "$finished/$name"
}

fingerprint() {
  echo "$profile"
  git rev-parse HEAD
  git diff --binary HEAD | sha256sum
  git ls-files -z --others --exclude-standard | xargs -0r sha256sum
}

build_source() {
  cp LICENSE-THIRD-PARTY "$out"
  scripts/release/sdist.sh "$venv/bin/maturin" "$out"
  scripts/release/source.sh "$out/tenure-$version-source.tar.gz" LICENSE-THIRD-PARTY
}

# Runs cargo or maturin for the build `full` or `minimal`. Usage: compile BUILD COMMAND...
compile() {
  # The C dependencies track this variable, so every commit would recompile them and the core.
  env -u SOURCE_DATE_EPOCH scripts/progress.sh "${@:2}" --locked \
    --profile "${profiles[$1]}" --target-dir "$work/$1"
}

# Builds for all CPUs at once, because a single thread compiles and links the core.
# Usage: compile_for_all BUILD CARGO-OPTION...
compile_for_all() {
  local targets=("${cpus[@]/%/-unknown-linux-gnu}")
  echo "dist: [$((SECONDS / 60)) min] compiling the $1 build"
  compile "$1" cargo build "${@:2}" "${targets[@]/#/--target=}"
}

# Usage: build_wheel CPU
build_wheel() {
  compile full "$venv/bin/maturin" build --target "$1-unknown-linux-gnu" \
    --compatibility manylinux2014 --auditwheel check --strip -o "$out"
}

# Saves the symbols of a binary under the name by which debuggers look for them.
# Usage: save_symbols CPU BINARY
save_symbols() {
  local id
  id=$(readelf --notes "$2" | sed -n 's/ *Build ID: //p')
  mkdir -p "$out/.build-id/${id:0:2}"
  "$1-conda-linux-gnu-objcopy" --only-keep-debug "$2" "$out/.build-id/${id:0:2}/${id:2}.debug"
}

# Installs the library and the programs of a build under DESTDIR/usr.
# Usage: install_binaries CPU DESTDIR LIBDIR BUILD [PROGRAM ...]
install_binaries() {
  local emulator='' binary
  [ "$1" = x86_64 ] || emulator="qemu-$1 -L $compilers/$1-conda-linux-gnu/sysroot \
    -E LD_LIBRARY_PATH=$(dirname "$("$1-conda-linux-gnu-gcc" -print-libgcc-file-name)")"
  local binutils=$1-conda-linux-gnu
  local binaries=$work/$4/$1-unknown-linux-gnu/${profiles[$4]/#dev/debug}
  for binary in libtenure.so "${@:5}"; do save_symbols "$1" "$binaries/$binary"; done
  DESTDIR=$2 LIBDIR=$3 EMULATOR=$emulator \
    STRIP=$binutils-strip LD=$binutils-ld OBJCOPY=$binutils-objcopy AR=$binutils-ar \
    PROGRAMS=${*:5} bindings/cpp/install.sh /usr "$binaries"
}

# Installs the libraries, the programs and the examples under DESTDIR/usr.
# Usage: stage CPU DESTDIR LIBDIR
stage() {
  local examples=$2/usr/share/doc/tenure/examples
  install_binaries "$@" full tenure-sql tenure
  install -D -m 644 -t "$examples" deploy/{alerts.yml,grafana.json,tenure@.service}
  cp -R deploy/redis "$examples"
  sed -i -e "s|&runbook_url \"|&$source_url/|" -e '/^# Before you install/,/^#$/d' \
    "$examples/alerts.yml"
}

# Adds the Redis module to the installation in PREFIX. It looks for the library in RPATH.
# Usage: add_redis_module CPU PREFIX LIBDIR RPATH
add_redis_module() {
  local build=$scratch/redis
  make -s -C integrations/redis BUILD="$build" CC="$1-conda-linux-gnu-gcc" CFLAGS="-O2 $CFLAGS" \
    LIBDIR="$2/$3" TENURE_FLAGS="-I$2/include -L$2/$3 -ltenure" RPATH="$4"
  save_symbols "$1" "$build/tenure_redis.so"
  "$1-conda-linux-gnu-strip" "$build/tenure_redis.so"
  # Redis rejects a module that is not executable.
  install -D -m 755 -t "$2/$3/tenure" "$build/tenure_redis.so"
  install -D -m 644 -t "$2/share/doc/tenure-redis" "$build/LICENSE-redismodule"
}

# Usage: archive_name CPU [KIND]
archive_name() { echo "tenure-$version-$1-linux-gnu${2:+-$2}"; }

# Packs $scratch/usr. Usage: pack CPU [KIND]
pack() {
  local name
  name=$(archive_name "$@")
  mv "$scratch/usr" "$scratch/$name"
  tar -czf "$out/$name.tar.gz" -C "$scratch" --sort=name --owner=0 --group=0 --numeric-owner \
    --mtime="@$SOURCE_DATE_EPOCH" "$name"
}

# Packs the installation in $scratch/usr. Usage: pack_installation CPU NOTICES [KIND]
pack_installation() {
  SOURCE_URL=$source_url SYMBOLS=$(archive_name "$1" symbols) VERSION=$version \
    scripts/release/tarball.sh "$scratch/usr" "$2"
  pack "$1" "${@:3}"
}

# Usage: build_tarball CPU
build_tarball() {
  local examples=$scratch/usr/share/doc/tenure/examples
  stage "$1" "$scratch" lib
  add_redis_module "$1" "$scratch/usr" lib "\$\$ORIGIN/.."
  install -D -m 644 -t "$examples/replica" examples/replica/*.py
  install -D -m 644 -t "$examples/log_store" examples/c/log_store/*.*
  install -D -m 644 -t "$examples/replicated_store" examples/cpp/replicated_store/*.*
  pack_installation "$1" LICENSE-THIRD-PARTY
}

# Usage: build_minimal CPU
build_minimal() {
  install_binaries "$1" "$scratch" lib minimal
  "$venv/bin/python" scripts/release/notices.py --minimal >"$scratch/notices"
  pack_installation "$1" "$scratch/notices" minimal
}

# Packs the symbols that the earlier steps have saved. Usage: build_symbols CPU
build_symbols() {
  install -D -m 644 -t "$scratch/usr" LICENSE-*
  cp -R "$finished/$1"-*/.build-id "$scratch/usr"
  pack "$1" symbols
}

# Usage: build_debian CPU
build_debian() {
  stage "$1" "$scratch/all" "lib/$1-linux-gnu"
  add_redis_module "$1" "$scratch/all/usr" "lib/$1-linux-gnu" ''
  VERSION=$version HOMEPAGE=$repository MAINTAINER=$(manifest_value maintainer) \
    scripts/release/debian.sh "$1" "$scratch" "$out"
}

if [ "$(uname -sm)" != "Linux x86_64" ]; then
  echo "dist: cannot build a release on $(uname -sm): the compilers need Linux on x86-64" >&2
  exit 1
fi
for cpu in "${cpus[@]}"; do
  if [ "$cpu" != x86_64 ] && [ "$cpu" != aarch64 ]; then
    echo "dist: cannot build for '$cpu': it is not a supported CPU; use x86_64 or aarch64" >&2
    exit 64
  fi
done

rm -rf dist
if ! fingerprint | cmp -s - "$finished/fingerprint"; then
  rm -rf "$finished"
  mkdir -p "$finished"
  fingerprint >"$finished/fingerprint"
fi
"$venv/bin/python" scripts/release/notices.py >LICENSE-THIRD-PARTY
step build_source
compile_for_all full -p tenure-c -p tenure-cli -p tenure-sql
compile_for_all minimal -p tenure-c --no-default-features
for cpu in "${cpus[@]}"; do
  step build_tarball "$cpu"
  step build_debian "$cpu"
  step build_wheel "$cpu"
  step build_minimal "$cpu"
  step build_symbols "$cpu"
done
mkdir dist
cp "$finished"/*/* dist
(cd dist && sha256sum -- * >"$work/SHA256SUMS" && mv "$work/SHA256SUMS" .)

echo "dist: built with the profile '$profile':"
du -h --apparent-size dist/*
for field in repository maintainer; do
  if [[ $(manifest_value $field) = *example.com* ]]; then
    echo "dist: do not publish these artifacts: '$field' in Cargo.toml is a placeholder"
  fi
done
