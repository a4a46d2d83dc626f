# shellcheck shell=bash
# Sourced by dist.sh. Makes cargo build binaries that run on glibc 2.17, have a build ID and contain
# no paths of the build machine. `tools.sh compilers` installs the compilers.
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
compilers=$target/tools/compilers
export PATH=$compilers/bin:$PATH

# Both CPUs are configured at once. Build scripts and procedural macros use the x86-64 settings, so
# a change between the two builds would recompile them.
for cpu in x86_64 aarch64; do
  export "CARGO_TARGET_${cpu^^}_UNKNOWN_LINUX_GNU_LINKER=$cpu-conda-linux-gnu-gcc"
  export "CC_${cpu}_unknown_linux_gnu=$cpu-conda-linux-gnu-gcc"
  export "AR_${cpu}_unknown_linux_gnu=$cpu-conda-linux-gnu-ar"
done

# Panic messages and C assertions contain source paths. The last matching prefix applies.
export RUSTFLAGS='' CFLAGS=''
for mapping in "$PWD=/tenure" "$target=/target" "${CARGO_HOME:-$HOME/.cargo}=/cargo"; do
  RUSTFLAGS+=" --remap-path-prefix=$mapping"
  CFLAGS+=" -ffile-prefix-map=$mapping"
done

# A debugger finds the symbols of a stripped binary by this ID. These compilers omit it by default.
export LDFLAGS=-Wl,--build-id
RUSTFLAGS+=" -Clink-arg=$LDFLAGS"

export CARGO_INCREMENTAL=0
