#!/bin/sh
# Installs the library, and the programs with their man pages and shell completions.
#
# Usage: install.sh PREFIX [ARTIFACTS]
#
# ARTIFACTS is the output directory of `cargo build --release`, which contains
# libtenure.so, libtenure.a and the programs. The default is target/release.
# The installation is relocatable, except that tenure.pc contains PREFIX.
#
# Environment:
#   LIBDIR   library directory inside PREFIX, such as lib/x86_64-linux-gnu (default: lib)
#   STRIP    program that removes debug information (default: strip); if empty, nothing is stripped
#   STATIC   0 omits libtenure.a, which is slow to prepare; archive.sh lists further variables
#   PROGRAMS the programs to install, out of tenure and tenure-sql (default: tenure)
#   EMULATOR program that runs a cross-compiled command, which generates its own man pages
#   DESTDIR  staging directory for packagers, prepended to every installed path
set -eu

root=$(cd "$(dirname "$0")/../.." && pwd)
prefix=${1:?usage: install.sh PREFIX [ARTIFACTS]}
artifacts=${2:-${CARGO_TARGET_DIR:-$root/target}/release}
strip=${STRIP-strip}
fail() { echo "install.sh: $1" >&2; exit 2; }
case $prefix in /*) ;; *) fail "PREFIX must be an absolute path: $prefix" ;; esac
prefix=${prefix%/}
libdir=${LIBDIR:-lib}
libdir=${libdir#"$prefix"/}
libdir=${libdir%/}
case /$libdir/ in
  //* | */../* | */./*) fail "LIBDIR must be a directory inside PREFIX: $libdir" ;;
esac

version=$(sed -n '/^\[workspace.package\]/,/^\[/s/^version = "\(.*\)"/\1/p' "$root/Cargo.toml")
# Read the SONAME from the library, so that the symlink always matches it.
soname=$(readelf -d "$artifacts/libtenure.so" | sed -n 's/.*(SONAME).*\[\(.*\)\]/\1/p')
[ -n "$version" ] && [ -n "$soname" ] ||
  fail "cannot read the version from Cargo.toml or the SONAME from libtenure.so"

to=${DESTDIR:-}$prefix
lib=$to/$libdir
# Usage: install_binary MODE FROM TO STRIP-OPTIONS
# Strips a temporary copy and renames it, so that no program loads a partially written file.
install_binary() {
  install -m "$1" "$2" "$3.new"
  [ -z "$strip" ] || $strip "$4" "$3.new"
  mv -f "$3.new" "$3"
}
install -d "$lib/pkgconfig" "$lib/cmake/tenure" "$to/include/tenure/rocksdb"
install_binary 755 "$artifacts/libtenure.so" "$lib/libtenure.so.$version" --strip-unneeded
if [ "${STATIC:-1}" != 0 ]; then
  "$root/bindings/cpp/archive.sh" "$artifacts/libtenure.a" "$lib/libtenure.a"
  [ -z "$strip" ] || $strip --strip-debug --enable-deterministic-archives "$lib/libtenure.a"
  chmod 644 "$lib/libtenure.a"
fi
install -D -m 644 "$root/bindings/cpp/tsan.supp" "$to/share/tenure/tsan.supp"
ln -sf "libtenure.so.$version" "$lib/$soname"
ln -sf "$soname" "$lib/libtenure.so"
# -p: unchanged headers keep their timestamps, so that programs are not recompiled.
install -p -m 644 "$root"/include/*.h "$root"/include/*.hpp "$to/include"
install -p -m 644 "$root"/include/tenure/*.* "$to/include/tenure"
install -p -m 644 "$root"/include/tenure/rocksdb/* "$to/include/tenure/rocksdb"
up=$(echo "$libdir" | sed 's|[^/][^/]*|..|g')
expand_template() {
  sed -e "s|@PREFIX@|$prefix|g" -e "s|@LIBDIR@|$libdir|g" -e "s|@UP@|$up|g" \
    -e "s|@VERSION@|$version|g" -e "s|@SONAME@|$soname|g" \
    "$root/bindings/cpp/$1" >"$2"
  chmod 644 "$2"
}
expand_template tenure.pc.in "$lib/pkgconfig/tenure.pc"
expand_template tenureConfig.cmake.in "$lib/cmake/tenure/tenureConfig.cmake"
expand_template tenureConfigVersion.cmake.in "$lib/cmake/tenure/tenureConfigVersion.cmake"

# Usage: install_completions PROGRAM SHELL FILE
install_completions() {
  install -d "$(dirname "$3")"
  ${EMULATOR:-} "$to/bin/$1" completions "$2" >"$3"
  chmod 644 "$3"
}
for program in ${PROGRAMS-tenure}; do
  if [ ! -e "$artifacts/$program" ]; then
    echo "install.sh: skipping the $program command: $artifacts/$program is not built"
    continue
  fi
  install -d "$to/bin" "$to/share/man/man1"
  install_binary 755 "$artifacts/$program" "$to/bin/$program" --strip-all
  ${EMULATOR:-} "$to/bin/$program" man "$to/share/man/man1"
  chmod 644 "$to/share/man/man1/$program"*.1
  install_completions "$program" bash "$to/share/bash-completion/completions/$program"
  install_completions "$program" zsh "$to/share/zsh/site-functions/_$program"
  install_completions "$program" fish "$to/share/fish/vendor_completions.d/$program.fish"
done

[ -z "${DESTDIR:-}" ] || exit 0
PATH=$PATH:/usr/sbin:/sbin
# -N -X lists the loader's search directories without changing anything.
if ldconfig -v -N -X 2>/dev/null | grep -q "^$prefix/$libdir:"; then
  ldconfig 2>/dev/null || echo "install.sh: run ldconfig as root, so that programs can find $soname"
else
  echo "install.sh: the loader does not search $prefix/$libdir;" \
    "link with -Wl,-rpath,$prefix/$libdir, or set LD_LIBRARY_PATH"
fi
