name: gate

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: gate-${{ github.ref }}
  cancel-in-progress: true

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
        with:
          # The rolling upgrade builds the last release from its commit.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/rust
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          cache: false
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - uses: actions/cache@v5
        with:
          path: |
            ~/.cache/mainstay/rocksdb
            ~/.cache/mainstay/released
          key: gate-${{ runner.arch }}-${{ hashFiles('Cargo.lock', 'xtask/src/rocksdb.rs', 'xtask/src/released.rs') }}
      # As root, since it installs system packages and makes network namespaces.
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/run
      # The cache is saved by the runner's own user.
      - if: always()
        run: sudo chown -R "$USER" ~/.cache/mainstay
