# Builds pg_tenure.so with PGXS against an installed libtenure, which pkg-config must be able to
# find. To build in another directory, run `make -f PATH/TO/Makefile` there.
MODULE_big = pg_tenure
OBJS = pg_tenure.o record.o worker.o

TENURE_LIBDIR := $(shell pkg-config --variable=libdir tenure)
ifeq ($(TENURE_LIBDIR),)
$(error cannot find libtenure: install it, and add PREFIX/lib/pkgconfig to PKG_CONFIG_PATH)
endif
PG_CPPFLAGS = $(shell pkg-config --cflags tenure)
PG_CFLAGS = -Wno-declaration-after-statement
SHLIB_LINK = $(shell pkg-config --libs tenure) -Wl,-rpath,$(TENURE_LIBDIR)
# Bitcode for JIT inlining would need clang, and the extension has no SQL functions to inline.
override with_llvm = no

PG_CONFIG ?= pg_config
PGXS := $(shell $(PG_CONFIG) --pgxs)
include $(PGXS)

$(OBJS): pg_tenure.h $(TENURE_LIBDIR)/libtenure.so
