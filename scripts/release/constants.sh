#!/bin/bash
# Prints the name and the value of each constant of the stable C headers: numbers, then strings.
# Usage: constants.sh INCLUDE_DIRECTORY
#
# The debug information from which abi.sh builds its baseline has no macros, and no enum that is
# passed as an integer.
set -euo pipefail
include=$(realpath "$1")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"

echo '#include <tenure.h>' >print.c
names=$(
  cc -I"$include" -E -dM print.c | sed -n 's/^#define \(TENURE_[A-Z0-9_]*\) [-(0-9UI].*/\1/p'
  cc -I"$include" -E print.c | sed -n 's/^ *\(TENURE_[A-Z0-9_]*\) = .*/\1/p'
)
{
  echo '#include <stdio.h>'
  echo 'int main(void) {'
  grep -v '^TENURE_VERSION_' <<<"$names" | LC_ALL=C sort |
    sed 's/.*/printf("& %.0Lf\\n", (long double)&);/'
  echo '}'
} >>print.c
cc -I"$include" print.c -o print
./print
cc -I"$include" -E -dM print.c | sed -n 's/^#define \(TENURE_[A-Z_]* ".*\)/\1/p' |
  grep -v '^TENURE_VERSION' | LC_ALL=C sort
