#!/bin/bash
# Compares the ABI of the stable C headers with tests/abi/baseline.xml and constants.txt.
# Additions are allowed. With --record, replaces those files instead.
# Usage: abi.sh INCLUDE_DIRECTORY [--record]
#
# The library is written in Rust, so its debug information does not describe the C types. The
# comparison therefore uses a C file that defines a pointer to every function and every struct.
set -euo pipefail
include=$(realpath "$1")
recorded=$(realpath "$(dirname "$0")/../../tests/abi")
baseline=$recorded/baseline.xml
constants=$("$(dirname "$0")/constants.sh" "$include")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"

echo '#include <tenure.h>' >headers.c
# -aux-info lists every prototype, one per line.
gcc -I"$include" -fsyntax-only -aux-info prototypes headers.c
{
  cat headers.c
  sed -n 's/.*\*\/ extern [^(]*\b\(tenure_[a-z0-9_]*\) (.*/__typeof__(\1) *abi_\1;/p' prototypes
  gcc -I"$include" -E headers.c | sed -n 's/^} \(tenure_[a-z0-9_]*\);/\1 *abi_type_\1;/p'
} | awk '!seen[$0]++' >abi.c
gcc -I"$include" -g -shared -fPIC abi.c -o abi.so

if [ "${2:-}" = --record ]; then
  abidw --no-corpus-path --no-comp-dir-path --no-show-locs --no-elf-needed --type-id-style hash \
    --out-file "$baseline" abi.so
  echo "$constants" >"$recorded/constants.txt"
else
  abidiff --no-added-syms "$baseline" abi.so
  if grep -vxFf <(echo "$constants") "$recorded/constants.txt"; then
    echo "these constants have been changed or removed" >&2
    exit 1
  fi
fi
