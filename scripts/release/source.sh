#!/bin/bash
# Packs the source tree with its crates, so that the library can be built without a network.
# Usage: source.sh ARCHIVE.tar.gz [FILE...], where each FILE is added to the top directory.
set -euo pipefail
archive=$(realpath -m "${1:?usage: source.sh ARCHIVE.tar.gz [FILE...]}")
name=$(basename "$archive" .tar.gz)
cd "$(dirname "$0")/../.."
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
tree=$work/$name

mkdir "$tree"
git ls-files -z --cached --others --exclude-standard |
  tar -c --null --files-from=- --ignore-failed-read "${@:2}" | tar -x -C "$tree"
cargo vendor --quiet --locked --respect-source-config "$tree/vendor" >/dev/null
cat >>"$tree/.cargo/config.toml" <<'END'

[source]
crates-io.replace-with = "vendored"
vendored.directory = "vendor"
END
tar -czf "$archive" -C "$work" --sort=name --owner=0 --group=0 --numeric-owner \
  --mtime="@$(git log -1 --format=%ct)" "$name"
