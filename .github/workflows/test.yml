name: test

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        # The lints have their own build.
        target: [lint, 'test-all PARTS="test variants" SEED=1']
    runs-on: ubuntu-latest
    # `make test` installs its Debian packages when it runs as root.
    container:
      image: rust:1.95-bookworm
      # The tests kill process trees, and an init process must reap the orphans.
      options: --init
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      # The checkout belongs to the runner's user, and the lints ask Git for its files.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy rustfmt
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-deny,cargo-nextest
      - run: make ${{ matrix.target }}
