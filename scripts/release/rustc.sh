#!/bin/sh
# The RUSTC_WRAPPER of the profile `dist-shared`. It applies link-time optimization to the C library
# alone, which Cargo cannot do. Usage: rustc.sh RUSTC ARGUMENT...
case "${CARGO_PKG_NAME:-} $*" in
  "tenure-c "*"--crate-type cdylib"*) exec "$@" -C embed-bitcode=yes -C lto=fat ;;
  *) exec "$@" -C embed-bitcode=yes ;;
esac
