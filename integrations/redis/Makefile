# Builds tenure_redis.so against an installed libtenure, which pkg-config must be able to find.
BUILD ?= build
CFLAGS ?= -O2 -g -Wall -Wextra -Wno-unused-parameter
# Not part of CFLAGS, which a packager replaces. A packager's own level of fortification is kept.
HARDENING := -fstack-protector-strong -Wl,-z,relro,-z,now \
  $(if $(findstring _FORTIFY_SOURCE,$(CFLAGS)),,-U_FORTIFY_SOURCE -D_FORTIFY_SOURCE=2)
CARGO_HOME ?= $(HOME)/.cargo
# Debian does not package redismodule.h, so it is taken from this crate. This is its last version
# from before Redis left the BSD license.
CRATE_VERSION := 2.0.7
HEADER_SHA256 := ea04fbcaba1462afbfc168480c70118c0a94a896b7b94682dbb6df31399b1c70

CRATE := redis-module-$(CRATE_VERSION)
ARCHIVES := "$(CARGO_HOME)"/registry/cache/*/$(CRATE).crate
LIBDIR = $(shell pkg-config --variable=libdir tenure)
ifeq ($(LIBDIR),)
$(error cannot find libtenure: install it, and add PREFIX/lib/pkgconfig to PKG_CONFIG_PATH)
endif
TENURE_FLAGS = $(shell pkg-config --cflags --libs tenure)
# Where the module looks for libtenure. Empty for the system's directories.
RPATH ?= $(LIBDIR)
SOURCES := $(wildcard *.c)

.DELETE_ON_ERROR:

$(BUILD)/tenure_redis.so: $(SOURCES) module.h $(BUILD)/redismodule.h $(LIBDIR)/libtenure.so
	$(CC) -std=gnu11 $(HARDENING) $(CFLAGS) -shared -fPIC -fvisibility=hidden -pthread \
	  -isystem $(BUILD) $(SOURCES) -o $@ $(TENURE_FLAGS) $(RPATH:%=-Wl,-rpath,'%') $(LDFLAGS)

# `cargo info` downloads a crate without its dependencies. It runs outside any workspace.
$(BUILD)/redismodule.h: Makefile
	mkdir -p $(BUILD)
	ls $(ARCHIVES) >/dev/null 2>&1 || (cd / && cargo info -q redis-module@$(CRATE_VERSION) >/dev/null)
	set -- $(ARCHIVES) && tar -xzOf "$$1" $(CRATE)/src/include/redismodule.h >$@
	set -- $(ARCHIVES) && tar -xzOf "$$1" $(CRATE)/LICENSE >$(BUILD)/LICENSE-redismodule
	echo "$(HEADER_SHA256)  $@" | sha256sum --check --quiet
