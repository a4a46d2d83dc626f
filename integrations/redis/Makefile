# Builds tenure_redis.so against an installed libtenure, which pkg-config must be able to find.
BUILD ?= build
CFLAGS ?= -O2 -g -Wall -Wextra -Wno-unused-parameter
CARGO_HOME ?= $(HOME)/.cargo
# Debian does not package redismodule.h, so it is taken from this crate.
CRATE_VERSION := 2.0.8
HEADER_SHA256 := 9e0b4623a2a44e6fc75d6fa696afa48178bcaf31ad0267ff79c60c28b2feed84

CRATE := redis-module-$(CRATE_VERSION)
ARCHIVES := "$(CARGO_HOME)"/registry/cache/*/$(CRATE).crate
LIBDIR := $(shell pkg-config --variable=libdir tenure)
ifeq ($(LIBDIR),)
$(error cannot find libtenure: install it, and add PREFIX/lib/pkgconfig to PKG_CONFIG_PATH)
endif

.DELETE_ON_ERROR:

$(BUILD)/tenure_redis.so: tenure_redis.c $(BUILD)/redismodule.h $(LIBDIR)/libtenure.so
	$(CC) -std=gnu11 $(CFLAGS) -shared -fPIC -pthread -isystem $(BUILD) $< -o $@ \
	  $(shell pkg-config --cflags --libs tenure) -Wl,-rpath,$(LIBDIR) $(LDFLAGS)

# `cargo info` downloads a crate without its dependencies. It runs outside any workspace.
$(BUILD)/redismodule.h:
	mkdir -p $(BUILD)
	ls $(ARCHIVES) >/dev/null 2>&1 || (cd / && cargo info -q redis-module@$(CRATE_VERSION) >/dev/null)
	set -- $(ARCHIVES) && tar -xzOf "$$1" $(CRATE)/src/include/redismodule.h >$@
	echo "$(HEADER_SHA256)  $@" | sha256sum --check --quiet
