# The nightly search: every part of `make test-all`, with new seeds. No release waits for it. Parts
# that share a build share a job.
name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  parts:
    name: ${{ matrix.build }}
    strategy:
      fail-fast: false
      matrix:
        # Each line of `runs` has the variables of one `make test-all`.
        include:
          - build: dev
            runs: |
              PARTS="test lint variants slow etcd sql browser valgrind upgrade models bench docs"
              PARTS="redis postgres rocksdb kubernetes maintenance engines soak hostile orchestrator"
              PARTS=pythons
              PARTS=faults MINUTES=20
              PARTS=elections MINUTES=60
          - build: sim
            runs: |
              PARTS=slow-rust
              PARTS=sim MINUTES=480
          # These have builds of their own, and most of them also need the development build.
          - build: others
            runs: |
              PARTS="cost asan tsan portable dist fuzz mutants" FUZZ_SECONDS=60 MUTANTS=all
    runs-on: ubuntu-latest
    container:
      image: rust:1.95-bookworm
      # The fault tests create network namespaces and mount loop devices.
      options: --init --privileged
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@11d5960a326750d5838078e36cf38b85af677262 # v4.4.0
        with:
          # The upgrade test builds the first release.
          fetch-depth: 0
      # The checkout belongs to the runner's user, and some parts ask Git for its files.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy rustfmt
      - uses: taiki-e/install-action@ba47c86ac325773530516bb756137ac718732518 # v2.86.5
        with:
          tool: cargo-deny,cargo-nextest
      - uses: mamba-org/setup-micromamba@add3a49764cedee8ee24e82dfde87f5bc2914462 # v2.0.7
        with:
          init-shell: none
      - name: make test-all
        shell: bash
        env:
          RUNS: ${{ matrix.runs }}
        run: printf %s "$RUNS" | xargs -L 1 make test-all
