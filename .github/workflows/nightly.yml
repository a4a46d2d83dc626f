# Runs every part of `make test-all` as a job of its own. Each job draws a new seed.
name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

jobs:
  part:
    name: ${{ matrix.part }}
    strategy:
      fail-fast: false
      matrix:
        part:
          - test
          - lint
          - variants
          - slow
          - slow-rust
          - faults
          - etcd
          - sql
          - browser
          - valgrind
          - asan
          - tsan
          - upgrade
          - sim
          - maintenance
          - mutants
          - models
          - fuzz
          - bench
          - redis
          - postgres
          - kubernetes
          - portable
          - docs
          - dist
          - soak
          - elections
          - hostile
          - orchestrator
        include:
          - { part: sim, variables: MINUTES=480 }
          - { part: faults, variables: MINUTES=20 }
          - { part: elections, variables: MINUTES=60 }
          - { part: mutants, variables: MUTANTS=all }
          - { part: fuzz, variables: FUZZ_SECONDS=60 }
    runs-on: ubuntu-latest
    container:
      image: rust:1.95-bookworm
      # The fault tests create network namespaces and mount loop devices.
      options: --init --privileged
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v4
      # The checkout belongs to the runner's user, and some parts ask Git for its files.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy rustfmt
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-deny,cargo-nextest
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: make test-all PARTS=${{ matrix.part }} ${{ matrix.variables }}
