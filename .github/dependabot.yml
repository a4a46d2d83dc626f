version: 2
updates:
  - package-ecosystem: cargo
    directories: [/, /tests/fuzz]
    schedule:
      interval: weekly
    groups:
      # These need the long tests; see docs/internals/dependencies.md.
      openraft:
        patterns: ["openraft*"]
      compatible:
        update-types: [minor, patch]
        exclude-patterns: [redb]
    ignore:
      # Version 3 deliberately fails to compile.
      - dependency-name: bincode
  - package-ecosystem: pip
    directory: /
    schedule:
      interval: monthly
    groups:
      tools:
        patterns: ["*"]
  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: monthly
