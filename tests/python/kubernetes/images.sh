#!/bin/bash
# Builds the images of deploy/images from a local base and the development build, and imports them
# into the cluster of cluster.sh.
set -euo pipefail
cd "$(dirname "$0")/../../.."
target=$(dirname "$TEST_CLUSTER")
context=$(mktemp -d -p "$TEST_CLUSTER/data")
export BUILDAH_ISOLATION=chroot TMPDIR=$TEST_CLUSTER/data

# The images get the names that the guide uses.
import() {
  buildah push -q "localhost/$1" "docker-archive:$context/$1.tar:registry.example.com/$1:0.4.0"
  for node in node{1,2,3}; do
    node.sh run "$node" ctr -n k8s.io images import "$context/$1.tar" >/dev/null
  done
  rm "$context/$1.tar"
}

# Usage: add_layer NAME BASE SOURCE DESTINATION CONFIG_OPTION...
add_layer() {
  local container
  container=$(buildah from "$2")
  buildah copy -q "$container" "$3" "$4"
  buildah config "${@:5}" "$container"
  buildah commit -q --rm "$container" "localhost/$1" >/dev/null
}

# Usage: build NAME CONTAINER_FILE BASE
build() {
  buildah build -q -t "localhost/$1" -f "$PWD/deploy/images/$2" \
    --build-arg "BASE=localhost/$3" "$context" >/dev/null
  import "$1"
}

echo 'int pause(void); int main(void) { return pause(); }' | cc -static -xc - -o "$context/pause"
add_layer pause scratch "$context/pause" /pause --entrypoint '["/pause"]'
import pause
add_layer debian scratch "$target/tools/base-image" / --env PATH=/usr/local/bin:/usr/bin
add_layer debian-valkey localhost/debian "$target/tools/valkey" /opt/valkey \
  --env PATH=/opt/valkey/bin:/usr/bin

# The parts of a release tarball that the images use.
STATIC=0 PROGRAMS=tenure bindings/cpp/install.sh "$context" "$target/debug" >/dev/null
install -D -t "$context/share/doc/tenure" LICENSE-*
PKG_CONFIG_PATH=$context/lib/pkgconfig make -s -C integrations/redis \
  BUILD="$context/lib/tenure" RPATH="\$\$ORIGIN/.."
install -D -t "$context/share/doc/tenure-redis" "$context/lib/tenure/LICENSE-redismodule"

build tenure Containerfile debian
build tenure-redis Containerfile.redis debian
build tenure-valkey Containerfile.redis debian-valkey
