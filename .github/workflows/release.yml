# Builds and tests the artifacts of a tag, and attaches them to a draft release. Publishing the
# draft, and uploading to PyPI, are manual steps; see CONTRIBUTING.md.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-latest
    # `make release` needs Debian and root.
    container:
      image: rust:1.95-bookworm
      # The fault tests create network namespaces and mount loop devices.
      options: --init --privileged
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@v4
      # The checkout belongs to the runner's user, and the build reads the time of the commit.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Check that the tag matches the version
        run: grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: rustup component add clippy rustfmt
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-deny,cargo-nextest
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: make release
      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: dist/

  images:
    needs: build
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          name: dist
          path: dist/
      - run: scripts/release/images.sh "${GITHUB_REF_NAME#v}"
      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: dist/
          overwrite: true

  draft:
    needs: images
    runs-on: ubuntu-latest
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: dist
          path: dist/
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "" dist/*
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
