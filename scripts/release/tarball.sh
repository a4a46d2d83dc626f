#!/bin/bash
# Adds the files of a release tarball to an installation, and packs it.
# Usage: tarball.sh TREE ARCHIVE, where TREE is a prefix that bindings/cpp/install.sh has filled.
#
# Environment:
#   SOURCE_URL         URL of the source tree, for the links in the README
#   SOURCE_DATE_EPOCH  modification time of the archived files
set -euo pipefail
tree=$(realpath "$1")
archive=$(realpath "$2")
documents=$tree/share/doc/tenure
cd "$(dirname "$0")/../.."

# The user may unpack the tarball anywhere.
sed -i "s|^prefix=.*|prefix=\${pcfiledir}/../..|" "$tree/lib/pkgconfig/tenure.pc"
install -m 644 bindings/cpp/tarball.cmake "$tree/CMakeLists.txt"
install -D -m 644 -t "$documents" LICENSE-* CHANGELOG.md
sed "s|](\.\./\.\./|]($SOURCE_URL/|g" bindings/cpp/README.md >"$documents/README.md"
install -D -m 644 -t "$documents/examples/replica" examples/replica/*.py
tar -czf "$archive" -C "$(dirname "$tree")" --sort=name --owner=0 --group=0 --numeric-owner \
  --mtime="@$SOURCE_DATE_EPOCH" "$(basename "$tree")"
