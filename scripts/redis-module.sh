#!/bin/bash
# Builds the Redis module against the library that dev-prefix.sh has installed.
# Usage: redis-module.sh BUILD. The module is target/redis/BUILD/tenure_redis.so.
set -euo pipefail
cd "$(dirname "$0")/.."
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
PKG_CONFIG_PATH=$target/prefix/$1/lib/pkgconfig make -s -C integrations/redis \
  BUILD="$target/redis/$1" CC="${CC:-cc} -Werror"
