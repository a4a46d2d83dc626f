#!/bin/sh
# Rewrites cargo's static library so that it defines only the global symbols tenure_*.
#
# Usage: archive.sh INPUT OUTPUT
# Environment: LD, OBJCOPY and AR name the GNU binutils of the target.
#
# Cargo's archive also exports Rust's standard library, which collides with other Rust libraries,
# and functions such as sqrt, which replace those of the host. A symbol can be made local only
# within one object file, so the members are first linked into one.
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

readelf --archive-index "$1" | sed -n 's/^\t\(tenure_.*\)/\1/p' >"$work/api"
sed 's/^/--undefined=/' "$work/api" >"$work/roots"
# Without --force-group-allocation, the host's linker would still merge sections by symbol name.
${LD:-ld} --relocatable --force-group-allocation "@$work/roots" "$1" -o "$work/tenure.o"
# Rust's standard library embeds LLVM bitcode, which the linker plugin of an older LLVM rejects.
${OBJCOPY:-objcopy} --keep-global-symbols="$work/api" -R .llvmbc -R .llvmcmd "$work/tenure.o"
${AR:-ar} crsD "$work/libtenure.a" "$work/tenure.o"
mv -f "$work/libtenure.a" "$2"
