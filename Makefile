# Start with `make demo` and `make test`. Both install what they need.
.DEFAULT_GOAL := help
.NOTPARALLEL:
SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
MAKEFLAGS += --no-print-directory
export CARGO_TARGET_DIR ?= $(CURDIR)/target
export CARGO_TERM_COLOR ?= never
# The tests start hundreds of interpreters. Without bytecode files, each would compile the package.
unexport PYTHONDONTWRITEBYTECODE

PREFIX ?= /usr/local
LIBDIR ?= lib
SUITE ?= gate,lock
# Most real-process tests wait more than they compute, so two workers share each core.
JOBS ?= $(shell echo $$((2 * $$(nproc))))

VENV := $(CURDIR)/.venv
PY := $(VENV)/bin/python
SETUP := scripts/setup.sh $(VENV)
CARGO := scripts/progress.sh cargo
PYTEST := $(PY) -m pytest -n $(JOBS) --dist worksteal
DEMO := PYTHONPATH="$(CURDIR)/tests/python/rigs" $(PY)
PYTHON_SOURCES := python tests/python examples integrations bench scripts
SIM_TESTS := cargo test -q --profile sim --features mutants

.PHONY: help
help: ## list the targets
	@awk -F ':.*## ' '/^##@ /{print "\n" substr($$0, 5)} \
	  /^[a-z-]+:.*## /{printf "  %-18s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

##@ Demos

.PHONY: demo demo-orchestrator demo-postgres demo-redis demo-shards demo-sql
demo: server ## split brain in a real database, without the gate and with it
	@$(DEMO) examples/demo/demo.py

demo-orchestrator: server ## one schedule on three nodes with clock skew and a killed runner
	@$(DEMO) examples/demo/orchestrator.py

demo-postgres: postgres-extension ## two PostgreSQL primaries, of which one commits; SERVICE=etcd
	@$(SETUP) $(filter etcd,$(SERVICE))
	@PATH="$(VENV)/bin:$$PATH" integrations/postgres/demo.sh $(SERVICE)

demo-redis: redis-module ## the same faults in real Redis, under Sentinel and under the module
	@$(DEMO) examples/demo/redis_failover.py

demo-shards: server ## shard migrations and failovers under load
	@$(DEMO) examples/demo/shards.py

demo-sql: python ## a cluster under load, queried with psql
	@$(SETUP) postgresql
	@$(DEMO) examples/demo/operator_sql.py

##@ Test tiers

.PHONY: check test test-python test-all
check: verify python ## format, lints, unit, virtual-time and in-process Python tests
	@scripts/rust-tests.sh check
	@$(PYTEST) --suite unit
	@echo "make check: passed"

# The build and the Python tests often leave a core idle. The lints and the build of the Rust tests
# use that time. Cargo locks its target directory, so only one side may run cargo: hence `-o`.
test: ## `check`, plus C, C++, the simulator and real processes
	@$(SETUP) native etcd
	@scripts/alongside.sh verify-sources $(MAKE) python
	@scripts/alongside.sh "clippy rust-test-programs" $(MAKE) -o python test-python
	@scripts/rust-tests.sh test
	@cargo test -q --doc
	@echo "make test: passed"

test-python: server redis-module
	@$(PYTEST) --suite unit,integration

# test-dist is last because its libraries are built in the background during the other parts.
PARTS ?= test test-slow test-faults test-etcd test-sql test-browser test-valgrind test-asan \
  test-tsan test-upgrade test-sim test-mutants test-fuzz test-bench test-redis test-postgres \
  test-portable test-docs test-dist

test-all: ## `test`, plus every part below; PARTS="test-etcd test-sql" selects some
	@$(SETUP)
	@scripts/test-all.sh $(PARTS)

##@ Parts of test-all

.PHONY: test-slow test-faults test-etcd test-sql test-browser test-valgrind test-asan test-tsan
.PHONY: test-postgres test-redis test-dist test-upgrade test-sim test-mutants test-fuzz test-bench
.PHONY: test-portable test-docs
test-slow: server ## long simulations, and long-running variants of the real-process tests
	@$(SETUP) clang celery kubernetes ninja promtool web
	@scripts/rust-tests.sh slow
	@scripts/rust-tests.sh promtool
	@$(PYTEST) --suite slow

test-faults: server ## partitions, power loss and failing disks (as root); SEEDS=1
	@$(SETUP) faults
	@FAULT_SEEDS=$$(seq -s, $(or $(SEEDS),1)) $(PYTEST) -n 2 --suite faults
	@$(PY) tests/python/kvgate/faults.py --seeds $(or $(SEEDS),1) --faults $(or $(FAULTS),10)

test-etcd: python ## the etcd backend against a real etcd
	@$(SETUP) etcd
	@scripts/rust-tests.sh etcd
	@$(PYTEST) --suite etcd

test-postgres: postgres-extension ## the PostgreSQL extension against real servers and Patroni
	@$(SETUP) etcd curl
	@scripts/tools.sh postgres patroni
	@scripts/postgres-extension.sh debug 16 17 18
	@$(PYTEST) --suite postgres

test-redis: redis-module ## the Redis module against real servers
	@scripts/tools.sh redis
	@$(SETUP) celery
	@scripts/tools.sh node
	@$(PYTEST) --suite redis

test-sql: python ## PostgreSQL views, JDBC, asyncpg, pg8000, SQLAlchemy and pgbouncer
	@$(SETUP) postgresql drivers
	@scripts/rust-tests.sh postgresql
	@$(PYTEST) --suite sql

test-browser: python ## the status page in Chromium
	@$(SETUP) browser
	@$(PYTEST) -n 2 --suite browser

test-docs: python docs ## the documentation site in Chromium
	@$(SETUP) browser
	@$(PY) -m pytest --suite docs

test-valgrind: lib ## the C programs under valgrind
	@$(SETUP) valgrind
	@$(PYTEST) --suite valgrind

test-asan: python ## C, C++ and Python under AddressSanitizer
	@$(SETUP) native
	@scripts/asan.sh $(CARGO_TARGET_DIR)/asan $(VENV)

test-tsan: ## C and C++ under ThreadSanitizer (needs rustup)
	@$(SETUP) native
	@tests/c/tsan.sh $(CARGO_TARGET_DIR)/tsan

test-dist: python ## the published library: lints, symbols, link flags and instruction counts
	@$(SETUP) native etcd valgrind
	@$(CARGO) clippy --features capi -- -D warnings
	@$(CARGO) clippy -p tenure --no-default-features --features capi -- -D warnings
	@scripts/dist-library.sh
	@scripts/dist-library.sh minimal
	@$(PYTEST) --suite dist

test-upgrade: python ## rolling upgrade and downgrade under load; OLD=REVISION (this one)
	@if [ -n "$(OLD)" ]; then package=$$(scripts/keep-release.sh $(OLD)); fi; \
	  TENURE_OLD_PACKAGE=$${package:-} $(PY) -m pytest --suite upgrade

test-sim: ## a short run of `sim`
	@$(MAKE) sim SEEDS=20

test-mutants: python ## a sample of `mutants`: one from each test group
	@$(PY) scripts/mutants.py --sample

test-fuzz: ## a short run of `fuzz`: five seconds per target, unoptimized
	@$(SETUP) native
	@FUZZ_OPT_LEVEL=0 scripts/fuzz.sh 5

test-bench: server ## build every benchmark
	@$(PY) bench/run.py --build-only --profile dev --suite all

test-portable: ## cross-check for macOS, and test the macOS fallback on Linux
	@$(SETUP) native
	@scripts/portable.sh $(VENV)

##@ Long runs

.PHONY: sim mutants fuzz soak test-elections test-hostile test-orchestrator bench
sim: ## deterministic simulation with fault injection; SEEDS=200
	@$(SETUP)
	@$(CARGO) test --no-run --profile sim --features mutants
	@TENURE_SEEDS=0..$(or $(SEEDS),200) $(SIM_TESTS) -- sim::runs \
	  sim::deployment::tests::random
	@TENURE_SEEDS=0..$$((6 * $(or $(SEEDS),200))) $(SIM_TESTS) -- sim::shards sim::catalog

mutants: python ## check that the tests catch every mutant; MUTANTS="name ..." selects some
	@$(PY) scripts/mutants.py $(MUTANTS)

fuzz: ## fuzz every decoder and the C API; SECONDS=60 each, TARGETS="name ..." selects some
	@$(SETUP) native
	@scripts/fuzz.sh $(or $(SECONDS),60) $(TARGETS)

soak: python ## check for leaks and lost leases; MINUTES=10, SESSIONS=10000
	@$(PY) tests/python/support/soak.py --minutes $(or $(MINUTES),10) \
	  --sessions $(or $(SESSIONS),10000)

test-elections: python ## a replica group under faults; MINUTES=10 each, MODES, SEED, FAILSAFE=1
	@$(PY) tests/python/elections/nemesis.py --minutes $(or $(MINUTES),10) \
	  --modes $(or $(MODES),sync async) $(if $(SEED),--seed $(SEED)) $(if $(FAILSAFE),--failsafe)

test-hostile: python ## a malicious client alongside a normal one; SECONDS=60, CONNECTIONS=1000
	@$(PY) tests/python/security/hostile.py --seconds $(or $(SECONDS),60) \
	  --connections $(or $(CONNECTIONS),1000)

test-orchestrator: python ## the scheduler under faults; SEEDS=10000, KILLS=50
	@TENURE_SEEDS=$(or $(SEEDS),10000) $(SIM_TESTS) orchestrator::fault_injection
	@TENURE_KILLS=$(or $(KILLS),50) $(PY) -m pytest -q -s --timeout 0 \
	  tests/python/orchestrator/test_orchestrator_kills.py

bench: ## print one JSON line per result; SUITE=gate,lock (see docs/reference/performance.md)
	@$(SETUP) native >&2
	@$(PY) bench/run.py --profile $(or $(PROFILE),dist) --suite $(SUITE)

##@ Development

.PHONY: python lib server postgres-extension redis-module rust-test-programs
.PHONY: verify verify-sources clippy fix screenshots
python: ## development build; puts the package and the tenure command into .venv
	@$(SETUP)
	@scripts/build.sh $(VENV)

lib: python ## `python`, and the C library installed under target/prefix/debug
	@$(SETUP) native
	@scripts/dev-prefix.sh debug

server: lib ## `lib`, and the example server kvgate
	@scripts/server.sh debug

postgres-extension: lib ## `lib`, and the PostgreSQL extension
	@$(SETUP) postgresql-dev
	@scripts/postgres-extension.sh debug

redis-module: lib ## `lib`, and the Redis module
	@scripts/redis-module.sh debug

rust-test-programs: ## build the Rust tests without running them
	@$(CARGO) test --no-run --tests

verify: verify-sources clippy ## read-only checks: format, lints, types and licenses

verify-sources:
	@$(SETUP)
	@scripts/verify.sh $(VENV) $(PYTHON_SOURCES)

# --workspace adds the benchmark crate, so that an API change cannot break it unnoticed.
clippy:
	@$(CARGO) clippy --workspace --all-targets -- -D warnings

fix: ## format the sources and regenerate the generated files
	@$(SETUP)
	@cargo fmt --all
	@$(VENV)/bin/ruff check -q --fix-only $(PYTHON_SOURCES)
	@$(VENV)/bin/ruff format -q $(PYTHON_SOURCES)
	@UPDATE_GENERATED=1 cargo test -q --tests -- generated:: \
	  statements::tests::docs_list_every_table_and_column

.PHONY: docs timeline
docs: ## build the documentation site into build/docs, and check its links
	@$(SETUP) docs
	@$(PY) scripts/docs/build.py build/docs $(VENV)/iframe-worker.js

timeline: server ## redraw the README's timelines from runs of the demo
	@$(DEMO) examples/demo/timeline.py docs/images/failover-timeline.svg
	@$(DEMO) examples/demo/outage_timeline.py docs/images/outage-timeline.svg

screenshots: python ## regenerate the status page screenshots in docs/
	@$(SETUP) browser
	@PYTHONPATH=tests/python/rigs $(PY) tests/python/support/screenshots.py docs/images/status-page

##@ Installation (PROFILE=dist builds slowly, with link-time optimization)

.PHONY: install install-minimal wheel
install: ## install the library, headers, CMake and pkg-config files and command; PREFIX, LIBDIR
ifeq ($(PROFILE),dist)
	@$(CARGO) build --profile dist -p tenure-cli
	@scripts/dist-library.sh
	@LIBDIR=$(LIBDIR) bindings/cpp/install.sh $(PREFIX) $(CARGO_TARGET_DIR)/dist
else
	@$(CARGO) build --release -p tenure -p tenure-cli --features tenure/capi
	@LIBDIR=$(LIBDIR) bindings/cpp/install.sh $(PREFIX) $(CARGO_TARGET_DIR)/release
endif

install-minimal: ## install a library with only the gate, the epoch fence and in-process locks
	@scripts/dist-library.sh minimal
	@LIBDIR=$(LIBDIR) PROGRAMS= bindings/cpp/install.sh $(PREFIX) $(CARGO_TARGET_DIR)/dist-minimal

wheel: ## build the Python wheel into dist/
	@$(SETUP)
	@$(VENV)/bin/maturin build --profile $(or $(PROFILE),release) --strip -o dist

##@ Release (needs micromamba; PROFILE=dev is quicker, and tests only the packaging)

.PHONY: dist release-tools release-check
dist: ## build the wheels, tarballs, Debian packages, sdist and crate into dist/
	@$(SETUP) dist
	@scripts/tools.sh compilers
	@scripts/release/dist.sh $(VENV) $(or $(PROFILE),dist)

release-tools: ## install the tools that test the artifacts (as root)
	@$(SETUP) release
	@scripts/tools.sh checkers pythons debian

# The test helpers import tenure. They get it from the wheel, so no development build is needed.
release-check: HELPERS := $(CARGO_TARGET_DIR)/packaging/helpers
release-check: release-tools dist ## `dist`, then test each artifact as installed (as root)
	@rm -rf $(HELPERS)
	@$(PY) -m zipfile -e dist/*_x86_64.whl $(HELPERS)
	@PYTHONPATH=$(HELPERS) $(PY) -m pytest -v -p no:tenure --suite release tests/python/release
	@echo "make release-check: passed"
