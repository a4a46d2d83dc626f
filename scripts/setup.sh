#!/bin/bash
# Installs missing Debian packages (as root) and the Python tools (into VENV).
# Usage: setup.sh VENV [GROUP ...]
#
# The group `tools` is requirements-dev.txt. A package for the build or for the groups `kvgate`,
# `native`, `dist` and `release` that cannot be installed is an error. Missing packages of the other
# groups only cause tests to be skipped.
set -euo pipefail
cd "$(dirname "$0")/.."
venv=$1
shift

problems=()
rust=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
found=$(cargo --version 2>/dev/null | cut -d' ' -f2) || true
if ! printf '%s\n' "$rust" "$found" | sort -C -V; then
  problems+=("cannot find Rust $rust or later${found:+ (found $found)}; see https://rustup.rs")
fi
if command -v python3 >/dev/null && python3 -c 'import sys; sys.exit(sys.version_info >= (3, 10))'
then
  problems+=("cannot use $(python3 --version); install Python 3.10 or later")
fi

missing=()
pip_packages=()
need_command() { PATH=$PATH:/usr/sbin:/sbin command -v "$1" >/dev/null || missing+=("$2"); }
need_file() { compgen -G "$1" >/dev/null || missing+=("$2"); }
can_install() { [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; }

need_command c++ g++
[ -x "$venv/bin/python" ] || python3 -c 'import venv, ensurepip' 2>/dev/null ||
  missing+=(python3-venv)
if [[ " $* " =~ " "(kvgate|native|release)" " ]]; then
  need_command cmake cmake
  need_file /usr/include/rocksdb/db.h librocksdb-dev
fi
if [[ " $* " = *" native "* ]]; then
  need_command pkg-config pkg-config
  need_command redis-cli redis-tools
  need_command redis-server redis-server # It is also the Sentinel program.
  need_command openssl openssl
fi
if [[ " $* " = *" dist "* ]]; then
  need_command dpkg-deb dpkg
  need_command qemu-aarch64 qemu-user # The Arm command generates its own man pages.
fi
if [[ " $* " = *" release "* ]]; then
  need_command abidiff abigail-tools
  need_command debootstrap debootstrap
  need_command gdb gdb
  need_command lintian lintian
  need_command ninja ninja-build
  need_command pkg-config pkg-config
  need_command redis-server redis-server
  need_command valgrind valgrind
fi
if [ ${#missing[@]} -gt 0 ] && ! can_install; then
  problems+=("cannot install the Debian packages ${missing[*]}; install them, or run as root")
fi
if [ ${#problems[@]} -gt 0 ]; then
  printf 'setup: %s\n' "${problems[@]}" >&2
  exit 1
fi

for group in "$@"; do
  case $group in
    tools | native | dist | release) ;;
    kvgate) pip_packages+=(--constraint requirements-dev.txt redis typing_extensions) ;;
    celery) pip_packages+=(celery==5.7.0) ;;
    web) pip_packages+=(django==5.2.20 fastapi==0.168.5 uvicorn==0.58.0 uvicorn-worker==0.4.0) ;;
    clang) need_command clang clang ;;
    curl) need_command curl curl ;;
    etcd)
      need_command etcd etcd-server
      need_command etcdctl etcd-client
      ;;
    portable)
      need_command ip iproute2
      need_command qemu-aarch64 qemu-user
      need_file /lib/ld-musl-x86_64.so.1 musl
      ;;
    ninja) need_command ninja ninja-build ;;
    promtool) need_command promtool prometheus ;;
    valgrind) need_command valgrind valgrind ;;
    systemd)
      need_command ip iproute2
      need_command redis-sentinel redis-sentinel
      need_command systemd-nspawn systemd-container
      ;;
    kubernetes)
      need_command buildah buildah
      need_command conntrack conntrack
      need_command containerd containerd
      need_command debootstrap debootstrap
      need_command ip iproute2
      need_command iptables iptables
      need_command runc runc
      need_command sysctl procps
      need_file /usr/lib/cni/bridge containernetworking-plugins
      ;;
    faults)
      need_command curl curl
      need_command ip iproute2
      need_command nft nftables
      need_command strace strace
      need_command mkfs.ext4 e2fsprogs
      need_command mkfs.btrfs btrfs-progs
      ;;
    browser)
      need_command chromium chromium
      need_command chromedriver chromium-driver
      need_command npm npm
      need_file /usr/share/fonts/truetype/dejavu/DejaVuSans.ttf fonts-dejavu-core
      pip_packages+=(selenium==4.51.0)
      ;;
    docs)
      need_command doxygen doxygen
      need_command npm npm
      pip_packages+=(mkdocstrings==1.0.8 mkdocstrings-python==2.0.12 zensical==0.1.6)
      ;;
    postgresql)
      need_command psql postgresql-client
      need_file '/usr/lib/postgresql/*/lib/plpython3.so' postgresql-plpython3
      ;;
    pgbouncer) need_file /usr/sbin/pgbouncer pgbouncer ;;
    postgresql-dev)
      need_file '/usr/lib/postgresql/*/bin/postgres' postgresql
      need_file '/usr/include/postgresql/*/server/postgres.h' postgresql-server-dev
      need_file /usr/include/gssapi/gssapi.h libkrb5-dev
      ;;
    drivers)
      need_command psql postgresql-client
      need_command pgbouncer pgbouncer
      need_command javac default-jdk-headless
      need_file /usr/share/java/postgresql.jar libpostgresql-jdbc-java
      pip_packages+=(asyncpg==0.32.0 pg8000==1.31.8 sqlalchemy==2.1.10)
      ;;
    openssl) need_file /usr/include/openssl/ssl.h libssl-dev ;;
    peers) # bench/cluster/peers.sh unpacks the servers.
      need_command ip iproute2
      need_command java default-jre-headless
      need_command openssl openssl
      ;;
    *)
      echo "setup: unknown group '$group'" >&2
      exit 64
      ;;
  esac
done

apt_install() {
  apt-get -qq update >/dev/null
  # The names of two packages include the distribution's PostgreSQL version.
  version=$(apt-cache depends postgresql | sed -n 's/.*Depends: postgresql-\([0-9]\+\)$/\1/p')
  set -- "${@/postgresql-server-dev/postgresql-server-dev-$version}"
  scripts/apt-install.sh "${@/postgresql-plpython3/postgresql-plpython3-$version}"
}

if [ ${#missing[@]} -gt 0 ]; then
  if can_install; then
    echo "setup: installing ${missing[*]}"
    apt_install "${missing[@]}"
  else
    echo "SKIPPED the checks that need ${missing[*]}: cannot install Debian packages without root"
  fi
fi

pip_install() { "$venv/bin/python" -m pip install -q --disable-pip-version-check "$@"; }

[ -x "$venv/bin/python" ] || python3 -m venv "$venv"
if [[ " $* " = *" tools "* ]] && ! cmp -s requirements-dev.txt "$venv/.requirements"; then
  echo "setup: installing the Python tools into $(basename "$venv")"
  pip_install -r requirements-dev.txt
  cp requirements-dev.txt "$venv/.requirements"
fi
[ ${#pip_packages[@]} = 0 ] || pip_install "${pip_packages[@]}"

# Copies one file of an npm package into the venv. Usage: npm_file PACKAGE FILE NAME
npm_file() (
  if [ -e "$venv/$3" ] || ! command -v npm >/dev/null; then return; fi
  folder=$(mktemp -d)
  trap 'rm -rf "$folder"' EXIT
  (cd "$folder" && npm pack --silent "$1" >/dev/null && tar -xzf ./*.tgz)
  mv "$folder/package/$2" "$venv/$3"
)

# axe-core checks the accessibility of the status page.
if [[ " $* " = *" browser "* ]]; then npm_file axe-core@4.14.1 axe.min.js axe-core.js; fi
# iframe-worker lets the documentation site search without a web server.
if [[ " $* " = *" docs "* ]]; then npm_file iframe-worker@1.0.4 shim/index.js iframe-worker.js; fi
