name: test

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-latest
    # `make test` installs its Debian packages when it runs as root.
    container:
      image: rust:1-bookworm
      # The tests kill process trees, and an init process must reap the orphans.
      options: --init
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - run: rustup component add clippy rustfmt
      - run: .ci/run
