# Builds and tests the artifacts of a tag, and attaches them to a draft release. Publishing the
# draft, and uploading to PyPI, are manual steps; see CONTRIBUTING.md. Started by hand, it is a
# rehearsal, which does everything but create the draft.
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  build:
    # A standard runner promises only 14 GB of disk. CONTRIBUTING.md says what this job needs.
    runs-on: ${{ vars.RELEASE_RUNNER || 'ubuntu-latest' }}
    # `make release` needs Debian and root.
    container:
      image: rust:1.95-bookworm
      # The fault tests create network namespaces and mount loop devices.
      options: --init --privileged
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@11d5960a326750d5838078e36cf38b85af677262 # v4.4.0
        with:
          # The upgrade test builds the first release.
          fetch-depth: 0
      # The checkout belongs to the runner's user, and the build reads the time of the commit.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Check that the tag matches the version
        if: github.event_name == 'push'
        run: grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - name: Check that the URL and the maintainer are no placeholders
        if: github.event_name == 'push'
        run: |
          if grep -E '^(repository|maintainer) = .*example\.com' Cargo.toml; then
            echo "cannot publish a release with these placeholders; replace them in Cargo.toml" >&2
            exit 1
          fi
      - run: rustup component add clippy rustfmt
      - uses: taiki-e/install-action@ba47c86ac325773530516bb756137ac718732518 # v2.86.5
        with:
          tool: cargo-deny,cargo-nextest
      - uses: mamba-org/setup-micromamba@add3a49764cedee8ee24e82dfde87f5bc2914462 # v2.0.7
        with:
          init-shell: none
      - run: make release
      - uses: actions/upload-artifact@ea165f8d65b6e75b540449e92b4886f43607fa02 # v4.6.2
        with:
          name: dist
          path: dist/

  images:
    needs: build
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@11d5960a326750d5838078e36cf38b85af677262 # v4.4.0
      - uses: actions/download-artifact@d3f86a106a0bac45b974a628896c90dbdf5c8093 # v4.3.0
        with:
          name: dist
          path: dist/
      - run: scripts/release/images.sh
      - uses: actions/upload-artifact@ea165f8d65b6e75b540449e92b4886f43607fa02 # v4.6.2
        with:
          name: dist
          path: dist/
          overwrite: true

  draft:
    needs: images
    if: github.event_name == 'push'
    runs-on: ubuntu-latest
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@d3f86a106a0bac45b974a628896c90dbdf5c8093 # v4.3.0
        with:
          name: dist
          path: dist/
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "" dist/*
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
