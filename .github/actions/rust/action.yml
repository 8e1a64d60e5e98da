name: rust
description: Installs the one version of Rust that all workflows use, since a newer one has new lints and makes other packages.

runs:
  using: composite
  steps:
    - shell: bash
      env:
        VERSION: 1.100.1
      run: |
        rustup toolchain install "$VERSION" --no-self-update --profile minimal --component clippy,rustfmt,llvm-tools
        rustup default "$VERSION"
