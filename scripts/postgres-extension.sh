#!/bin/bash
# Builds the PostgreSQL extension against the library that dev-prefix.sh has installed.
# Usage: postgres-extension.sh BUILD. The extension is target/postgres/BUILD/pg_tenure.so.
set -euo pipefail
cd "$(dirname "$0")/.."
if [ ! -e "$(pg_config --includedir-server 2>/dev/null)/postgres.h" ]; then
  echo "SKIPPED the PostgreSQL extension: the server headers are not installed"
  exit 0
fi
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
mkdir -p "$target/postgres/$1"
PKG_CONFIG_PATH=$target/prefix/$1/lib/pkgconfig make -s -C "$target/postgres/$1" \
  -f "$PWD/integrations/postgres/Makefile" COPT=-Werror
