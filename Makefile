# Start with `make demo` and `make test`. Both install what they need.
.DEFAULT_GOAL := help
.NOTPARALLEL:
SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
MAKEFLAGS += --no-print-directory
export CARGO_TARGET_DIR ?= $(CURDIR)/target
export CARGO_TERM_COLOR ?= never
# The backend in pyproject.toml is a wrapper of maturin, so maturin's warning about it is wrong.
export MATURIN_NO_MISSING_BUILD_BACKEND_WARNING := 1
# The tests start hundreds of interpreters. Without bytecode files, each would compile the package.
unexport PYTHONDONTWRITEBYTECODE

PREFIX ?= /usr/local
LIBDIR ?= lib
SUITE ?= gate,lock,cluster
DEMO ?= failover
ALL_CPUS := x86_64 aarch64
CPUS ?= $(ALL_CPUS)
PARTS ?= test lint variants slow slow-rust faults etcd sql browser valgrind asan tsan upgrade sim \
  cost maintenance engines mutants models fuzz bench redis postgres rocksdb kubernetes portable \
  pythons docs dist
LONG_PARTS := soak elections hostile orchestrator
# Most real-process tests wait more than they compute, so two workers share each core.
export JOBS ?= $(shell echo $$((2 * $$(nproc))))

VENV := $(CURDIR)/.venv
PY := $(VENV)/bin/python
SETUP := scripts/setup.sh $(VENV) tools
PYTEST := $(PY) -m pytest -n $(JOBS) --dist worksteal $(TESTS)
WITH_RIGS := PYTHONPATH="$(CURDIR)/tests/python/rigs" $(PY)
SQL_PROGRAM := $(if $(filter 1,$(SQL)),tenure-sql)
PYTHON_SOURCES := python bindings/python tests/python tests/models examples integrations bench \
  scripts

.PHONY: help
help:
	@awk -F ':.*## ' '/^[a-z-]+:.*## /{printf "%-14s %s\n", $$1, $$2}' $(MAKEFILE_LIST)
	@printf '\nParts: $(PARTS). Only if named: $(LONG_PARTS).\n' | fmt -w 100

.PHONY: demo test check test-all lint fix bench
demo: ## a failover of RocksDB servers; or DEMO=redis, postgres, shards, orchestrator, sql
	@scripts/demo.sh $(DEMO)

test: ## test every feature, in virtual time and with real processes
	@$(SETUP) native etcd
	@echo "test: [1/3] building"
	@$(MAKE) server redis-module
	@echo "test: [2/3] Rust"
	@scripts/rust-tests.sh test
	@cargo test -q --doc
	@echo "test: [3/3] Python, C and C++"
	@$(PYTEST) --suite unit,integration
	@echo "make test: passed"

check: python ## only the unit tests of Rust and Python
	@scripts/rust-tests.sh check
	@$(PYTEST) --suite unit
	@echo "make check: passed"

test-all: ## every part below, which takes hours; PARTS="etcd sql" selects some
	@scripts/test-all.sh $(PARTS)

lint: ## check format, lints, types and licenses
	@$(SETUP)
	@scripts/lint.sh $(VENV) $(PYTHON_SOURCES)
	@echo "make lint: passed"

fix: ## format the sources and regenerate the generated files
	@$(SETUP)
	@cargo fmt --all
	@git ls-files -z '*.[ch]' '*.[ch]pp' | xargs -0 $(VENV)/bin/clang-format -i
	@$(VENV)/bin/ruff check -q --fix-only $(PYTHON_SOURCES)
	@$(VENV)/bin/ruff format -q $(PYTHON_SOURCES)
	@UPDATE_GENERATED=1 cargo test -q --tests -- generated:: \
	  statements::tests::docs_list_every_table_and_column
	@$(PY) scripts/evidence.py

bench: ## print one JSON line per result; SUITE=gate,lock,cluster (see bench/README.md)
	@$(SETUP) native >&2
	@$(PY) bench/run.py --profile $(or $(PROFILE),dist) --suite $(SUITE)

.PHONY: python lib native-setup server redis-module
python: ## development build; puts the package and the programs into .venv
	@$(SETUP)
	@scripts/build.sh $(VENV)

lib: python ## `python`, and the C library installed under target/prefix/debug
	@scripts/dev-prefix.sh debug

native-setup:
	@$(SETUP) native

server: native-setup lib ## `lib`, and the example server kvgate
	@scripts/server.sh debug

redis-module: native-setup lib ## `lib`, and the Redis module
	@scripts/redis-module.sh debug

.PHONY: docs timeline screenshots
docs: python ## build the documentation site into build/docs, and check its links
	@$(SETUP) docs
	@$(PY) scripts/docs/build.py build/docs $(VENV)/iframe-worker.js

timeline: server ## redraw the README's timelines from runs of the demo
	@$(WITH_RIGS) examples/demo/timeline.py docs/images/failover-timeline.svg
	@$(WITH_RIGS) examples/demo/outage_timeline.py docs/images/outage-timeline.svg

screenshots: python ## regenerate the status page screenshots in docs/
	@$(SETUP) browser
	@$(WITH_RIGS) tests/python/support/screenshots.py docs/images/status-page

.PHONY: install wheel dist release-check release
install: ## install the C library and the command; PREFIX, LIBDIR, PROFILE, SQL=1, MINIMAL=1
ifeq ($(MINIMAL),1)
	@scripts/dist-library.sh minimal
	@LIBDIR=$(LIBDIR) PROGRAMS= bindings/cpp/install.sh $(PREFIX) $(CARGO_TARGET_DIR)/dist-minimal
else
	@scripts/progress.sh cargo build --profile $(or $(PROFILE),release) -p tenure-c -p tenure-cli \
	  $(SQL_PROGRAM:%=-p %)
	@LIBDIR=$(LIBDIR) PROGRAMS="tenure $(SQL_PROGRAM)" bindings/cpp/install.sh $(PREFIX) \
	  $(CARGO_TARGET_DIR)/$(or $(PROFILE:dev=debug),release)
endif

wheel: ## build the Python wheel into dist/
	@$(SETUP)
	@$(VENV)/bin/maturin build --profile $(or $(PROFILE),release) --strip -o dist

dist: ## build the release into dist/, or resume; CPUS=x86_64 selects one (needs micromamba)
	@$(SETUP) dist
	@scripts/tools.sh compilers
	@scripts/release/dist.sh $(VENV) $(or $(PROFILE),dist) $(CPUS)

# The test helpers import tenure. They get it from the wheel, so no development build is needed.
release-check: HELPERS := $(CARGO_TARGET_DIR)/packaging/helpers
release-check: ## `dist`, then test each artifact as installed (as root)
	@$(SETUP) release
	@scripts/tools.sh checkers pythons debian
	@$(MAKE) dist CPUS="$(ALL_CPUS)"
	@rm -rf $(HELPERS)
	@$(PY) -m zipfile -e dist/*_x86_64.whl $(HELPERS)
	@PYTHONPATH=$(HELPERS) $(PY) -m pytest -v -p no:tenure --suite release \
	  $(or $(TESTS),tests/python/release)
	@echo "make release-check: passed"

release: ## build and check a release of this revision, or resume (as root, with micromamba)
	@$(SETUP)
	@scripts/release/run.sh
