#!/bin/bash
# Unpacks the newest etcd and ZooKeeper that Debian has, those of `unstable`, into DIRECTORY.
# Usage: peers.sh DIRECTORY
#
# conda-forge has an older etcd and no ZooKeeper. Nothing is installed, and apt keeps its state in a
# temporary directory, so this needs no root. Delete DIRECTORY to get newer versions.
set -euo pipefail
directory=$(realpath -m "$1")
[ ! -e "$directory" ] || exit 0
packages=(
  etcd-{client,server} libzookeeper-java libcommons-{cli,io}-java libdropwizard-metrics-java
  libjackson2-{annotations,core,databind}-java libnetty{,-buffer,-common}-java libslf4j-java
  libsnappy-java
)

echo "setup: unpacking etcd and ZooKeeper from Debian unstable"
mkdir -p "$(dirname "$directory")"
work=$(mktemp -d "$directory.XXXXXX")
trap 'rm -rf "$work"' EXIT
cd "$work"
mkdir -p lists/partial cache
keyring=/usr/share/keyrings/debian-archive-keyring.gpg
echo "deb [signed-by=$keyring] http://deb.debian.org/debian unstable main" >sources.list
apt=(
  apt-get -qq -o "APT::Sandbox::User=$(id -un)" -o Dir::State::status=/dev/null
  -o "Dir::Etc::SourceList=$work/sources.list" -o Dir::Etc::SourceParts=-
  -o "Dir::State::Lists=$work/lists" -o "Dir::Cache=$work/cache"
)
"${apt[@]}" update
"${apt[@]}" download "${packages[@]}"
for package in ./*.deb; do dpkg-deb --extract "$package" root; done
mv root "$directory"
