#!/bin/bash
# Compares the ABI of the stable C headers with tests/abi/baseline.xml. Additions are allowed.
# With --record, replaces the baseline instead.
# Usage: abi.sh INCLUDE_DIRECTORY [--record]
#
# The library is written in Rust, so its debug information does not describe the C types. The
# comparison therefore uses a C file that defines a pointer to every function and every struct.
set -euo pipefail
include=$(realpath "$1")
baseline=$(realpath "$(dirname "$0")/../../tests/abi")/baseline.xml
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
else
  abidiff --no-added-syms "$baseline" abi.so
fi
