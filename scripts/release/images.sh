#!/bin/bash
# Adds the x86-64 images and the Helm chart to dist/, which must have the tarball.
# It needs podman and helm.
set -euo pipefail
cd "$(dirname "$0")/../.."
version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
context=$(mktemp -d)
trap 'rm -rf "$context"' EXIT
tar -xzf "dist/tenure-$version-x86_64-linux-gnu.tar.gz" -C "$context" --strip-components=1

# Usage: build NAME CONTAINER_FILE [OPTION ...]
build() {
  podman build -t "$1:$version" -f "deploy/images/$2" "${@:3}" "$context"
  podman save "$1:$version" | gzip >"dist/$1-$version-x86_64-image.tar.gz"
}

build tenure Containerfile
build tenure-redis Containerfile.redis
build tenure-valkey Containerfile.redis --build-arg BASE=docker.io/valkey/valkey:9
helm package deploy/helm --destination dist
cd dist
sha256sum -- *-image.tar.gz "tenure-$version.tgz" >>SHA256SUMS
