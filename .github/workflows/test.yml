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
      - uses: actions/checkout@11d5960a326750d5838078e36cf38b85af677262 # v4.4.0
      # The checkout belongs to the runner's user, and the lints ask Git for its files.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy rustfmt
      - uses: taiki-e/install-action@ba47c86ac325773530516bb756137ac718732518 # v2.86.5
        with:
          tool: cargo-deny,cargo-nextest
      - run: make ${{ matrix.target }}

  # Releases are built with the oldest supported Rust, which rejects some code that 1.95 accepts.
  oldest-rust:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@11d5960a326750d5838078e36cf38b85af677262 # v4.4.0
      - run: |
          rust=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
          rustup toolchain install "$rust" --profile minimal
          cargo "+$rust" check --locked
