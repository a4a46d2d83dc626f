#!/bin/bash
# Adds the files that every release tarball has to an installation.
# Usage: tarball.sh TREE [NOTICES], where TREE is a prefix that bindings/cpp/install.sh has filled.
# The file NOTICES lists the third-party code in TREE. The default is LICENSE-THIRD-PARTY.
#
# Environment:
#   SOURCE_URL  URL of the source tree, for the links in the README and the changelog
#   SYMBOLS     name of the archive with the symbols, without its suffix
#   VERSION     version of the release
set -euo pipefail
tree=$(realpath "$1")
notices=${2:+$(realpath "$2")}
documents=$tree/share/doc/tenure
cd "$(dirname "$0")/../.."

# The user may unpack the tarball anywhere.
sed -i "s|^prefix=.*|prefix=\${pcfiledir}/../..|" "$tree/lib/pkgconfig/tenure.pc"
install -m 644 bindings/cpp/tarball.cmake "$tree/CMakeLists.txt"
install -D -m 644 -t "$documents" LICENSE-*
[ -z "$notices" ] || install -m 644 "$notices" "$documents/LICENSE-THIRD-PARTY"
sed "s|](|]($SOURCE_URL/|g" CHANGELOG.md >"$documents/CHANGELOG.md"
install -D -m 644 -t "$documents/examples" examples/c/gated_write.c examples/cpp/heartbeats.cpp
sed -e "s|@SOURCE_URL@|$SOURCE_URL|" -e "s|@SYMBOLS@|$SYMBOLS|" -e "s|@VERSION@|$VERSION|" \
  bindings/cpp/tarball.md >"$tree/README.md"
