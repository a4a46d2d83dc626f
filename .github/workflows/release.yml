# Builds and tests the artifacts of a tag, and attaches them to a draft release. Publishing the
# draft, and uploading to PyPI, are manual steps; see CONTRIBUTING.md.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/nightly.yml

  build:
    runs-on: ubuntu-latest
    # `make release-check` needs Debian and root.
    container:
      image: rust:1.95-bookworm
      options: --init
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v4
      # The checkout belongs to the runner's user, and the build reads the time of the commit.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Check that the tag matches the version
        run: grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: make release-check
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
    needs: [test, images]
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
