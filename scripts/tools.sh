#!/bin/bash
# Installs pinned compilers, checkers and servers into target/tools.
# Usage: tools.sh GROUP...
#
#   compilers   compilers/: Rust at the minimum supported version, and GCC for x86-64 and aarch64
#               with the headers and libraries of glibc 2.17
#   musl        adds Rust's standard library for musl to compilers/
#   zig         zig/: Zig and cargo-zigbuild, which compile C and C++ for macOS and musl
#   redis       redis/ and valkey/: current releases of both servers
#   rocksdb     rocksdb/: the newest supported RocksDB
#   checkers    checkers/ and actionlint/: the programs that check wheels and workflows
#   pythons     python-VERSION-CPU/: the oldest and the newest supported CPython, and a
#               free-threaded one, which is not supported
#   postgres    postgres-VERSION/: the supported versions of PostgreSQL that Debian 12 lacks
#   patroni     patroni/: Patroni, with a Python that can be copied to where its user can read it
#   node        node/: the Redis clients for Node.js, and a newer Node.js than Debian 12 has
#   debian      debian/: a minimal Debian root with a C++ compiler and no Python (needs root)
#   kubernetes  kubernetes/: its servers, kubectl and Helm; base-image/: a Debian root with Redis
#               (needs root)
#
# The Linux artifacts are linked with GCC instead of Zig. Zig would link its own unwinder into the
# library, and the library must use the host's to catch C++ exceptions from callbacks.
set -euo pipefail
cd "$(dirname "$0")/.."
tools=$(realpath -m "${CARGO_TARGET_DIR:-target}/tools")
rust=$(sed -n 's/^rust-version = "\(.*\)"/\1.0/p' Cargo.toml)

# Usage: is_current NAME CONTENT...
is_current() { [ "$(cat "$tools/$1/.content" 2>/dev/null)" = "${*:2}" ]; }

# Usage: conda_environment NAME ARGUMENT...
conda_environment() {
  ! is_current "$@" || return 0
  if ! command -v micromamba >/dev/null; then
    echo "tools.sh: cannot install $1: micromamba is not on PATH; install micromamba" >&2
    exit 1
  fi
  echo "setup: installing $1 from conda-forge"
  rm -rf "${tools:?}/$1"
  micromamba create -q -y -p "$tools/$1" --override-channels -c conda-forge "${@:2}"
  echo "${*:2}" >"$tools/$1/.content"
}

# Usage: pip_environment NAME PACKAGE...
pip_environment() {
  ! is_current "$@" || return 0
  echo "setup: installing ${*:2}"
  python3 -m venv --clear "$tools/$1"
  "$tools/$1/bin/pip" install -q --disable-pip-version-check "${@:2}"
  echo "${*:2}" >"$tools/$1/.content"
}

# Usage: debian_root NAME OPTION... SUITE
debian_root() {
  ! is_current "$@" || return 0
  echo "setup: installing a Debian root"
  rm -rf --one-file-system "${tools:?}/$1"
  PATH=$PATH:/usr/sbin debootstrap --variant=minbase "${@:2}" "$tools/$1" | sed -n '/^[EW]:/p'
  rm "$tools/$1"/var/cache/apt/archives/*.deb
  echo "${*:2}" >"$tools/$1/.content"
}

# conda-forge has no standard library for musl, so build it from the source.
musl_library() (
  triple=x86_64-unknown-linux-musl
  library=$tools/compilers/lib/rustlib/$triple/lib
  [ ! -d "$library" ] || exit 0
  echo "setup: building Rust's standard library for musl"
  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  cargo=(env "PATH=$tools/compilers/bin:$PATH" cargo)
  "${cargo[@]}" new -q --lib --vcs none "$work/empty"
  cd "$work/empty"
  RUSTC_BOOTSTRAP=1 RUSTFLAGS=-Ctarget-feature=-crt-static \
    "${cargo[@]}" build -q -Zbuild-std --target $triple --target-dir "$work/out"
  mkdir "$work/lib"
  cp "$work/out/$triple/debug/deps"/*.rlib "$work/lib"
  mkdir -p "$(dirname "$library")"
  mv "$work/lib" "$library"
)

for group in "$@"; do
  case $group in
    compilers)
      conda_environment compilers rust{,-src}="$rust" \
        rust-std-aarch64-{unknown-linux-gnu,apple-darwin}="$rust" \
        gxx_impl_linux-{64,aarch64}=14 sysroot_linux-{64,aarch64}=2.17
      # These compilers would record their own directory as the run path of everything they link.
      sed -i 's/%{!static:-rpath [^}]*}//' "$tools"/compilers/lib/gcc/*/*/specs
      ;;
    musl) musl_library ;;
    redis)
      conda_environment redis redis-server=8.8
      conda_environment valkey valkey-server=9.1
      ;;
    rocksdb) conda_environment rocksdb rocksdb=11 zlib ;;
    zig) pip_environment zig cargo-zigbuild==0.24.1 ziglang==0.17.1 ;;
    checkers)
      pip_environment checkers abi3audit==0.0.26 auditwheel==6.8.2 twine==7.0.0
      conda_environment actionlint actionlint=1.7
      ;;
    pythons)
      conda_environment python-3.10-x86_64 python=3.10
      conda_environment python-3.15-x86_64 python=3.15
      conda_environment python-3.14t-x86_64 python-freethreading=3.14
      CONDA_OVERRIDE_GLIBC=2.17 conda_environment python-3.14-aarch64 \
        --platform linux-aarch64 --no-pyc python=3.14
      ;;
    postgres)
      for version in 16 17 18; do conda_environment postgres-$version postgresql=$version; done
      # This build expects a header that glibc 2.26 merged into locale.h.
      echo '#include <locale.h>' >"$tools/postgres-18/include/server/xlocale.h"
      ;;
    patroni)
      conda_environment patroni python=3.12 pip
      "$tools/patroni/bin/python" -m pip install -q --disable-pip-version-check \
        --root-user-action=ignore 'patroni[etcd3]==4.1.5' 'psycopg[binary]==3.3.10'
      ;;
    node)
      conda_environment node nodejs=22
      packages=(ioredis@6.2.0 redis@6.4.0)
      ! is_current node/clients "${packages[@]}" || continue
      PATH=$tools/node/bin:$PATH npm install --silent --ignore-scripts \
        --prefix "$tools/node/clients" "${packages[@]}"
      echo "${packages[*]}" >"$tools/node/clients/.content"
      ;;
    debian) debian_root debian --include=g++,pkgconf bookworm ;;
    kubernetes)
      conda_environment kubernetes kubernetes=1.34 kubernetes-helm=4.2 coredns=1.8 etcd
      # The development build needs the glibc of this machine.
      debian_root base-image --include=curl,jq,redis-server \
        "$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)"
      ;;
    *)
      echo "tools.sh: unknown group '$group'" >&2
      exit 64
      ;;
  esac
done
