# Builds pg_tenure.so with PGXS against an installed libtenure, which pkg-config must be able to
# find. To build in another directory, run `make -f PATH/TO/Makefile` there.
MODULE_big = pg_tenure
OBJS = manager.o pg_tenure.o record.o status.o worker.o
EXTENSION = pg_tenure
DATA = pg_tenure--1.0.sql
SCRIPTS = pg_tenure_pre_promote

TENURE_LIBDIR := $(shell pkg-config --variable=libdir tenure)
ifeq ($(TENURE_LIBDIR),)
$(error cannot find libtenure: install it, and add PREFIX/lib/pkgconfig to PKG_CONFIG_PATH)
endif
PG_CPPFLAGS = $(shell pkg-config --cflags tenure)
PG_CFLAGS = -Wno-declaration-after-statement
SHLIB_LINK = $(shell pkg-config --libs tenure) -Wl,-rpath,$(TENURE_LIBDIR)
# Bitcode for JIT inlining would need clang, and the extension has no function worth inlining.
override with_llvm = no

# conda-forge's PGXS does not set this itself.
VPATH := $(dir $(firstword $(MAKEFILE_LIST)))
PG_CONFIG ?= pg_config
PGXS := $(shell $(PG_CONFIG) --pgxs)
include $(PGXS)

$(OBJS): pg_tenure.h $(TENURE_LIBDIR)/libtenure.so
