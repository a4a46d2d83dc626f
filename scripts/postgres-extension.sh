#!/bin/bash
# Builds the PostgreSQL extension against the library that dev-prefix.sh has installed.
# Usage: postgres-extension.sh BUILD [VERSION...]
#
# The extension for the system's PostgreSQL is target/postgres/BUILD/pg_tenure.so. That for a
# VERSION, which tools.sh must have installed, is in target/postgres-VERSION/BUILD.
set -euo pipefail
cd "$(dirname "$0")/.."
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
export PKG_CONFIG_PATH=$target/prefix/$1/lib/pkgconfig

# Usage: build DIRECTORY [VARIABLE=VALUE...]
build() {
  mkdir -p "$1"
  make -s -C "$1" -f "$PWD/integrations/postgres/Makefile" COPT=-Werror "${@:2}"
}

if [ -e "$(pg_config --includedir-server 2>/dev/null)/postgres.h" ]; then
  build "$target/postgres/$1"
else
  echo "SKIPPED the PostgreSQL extension: the server headers are not installed"
fi
for version in "${@:2}"; do
  # conda-forge's PGXS names a compiler that is not installed, and flags that ours may lack.
  build "$target/postgres-$version/$1" CC=cc \
    CFLAGS="-O2 -fPIC -fwrapv -fno-strict-aliasing -Wall -Werror" \
    PG_CONFIG="$target/tools/postgres-$version/bin/pg_config"
done
