name: nightly seeds

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  swarm:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: ./.github/actions/rust
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      # The run's id is part of the seeds, so that a commit that stays for days gets new ones each night.
      - run: >-
          cargo xtask sim --release run --minutes 120 --jobs "$(nproc)" --seed-from "$GITHUB_SHA $GITHUB_RUN_ID"
          --marks --junit "$RUNNER_TEMP/junit.xml"
      - if: always()
        uses: actions/upload-artifact@v6
        with:
          name: swarm-junit
          path: ${{ runner.temp }}/junit.xml

  fixed-cases:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: ./.github/actions/rust
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - run: MAINSTAY_CLUSTER_LONG=1 cargo xtask test simulator

  mutants:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: ./.github/actions/rust
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - run: cargo xtask sim --release production-mutants --sample "$RUNNER_TEMP/sample.toml" --draw "$GITHUB_RUN_ID"
      - if: always()
        uses: actions/upload-artifact@v6
        with:
          name: mutant-sample
          path: ${{ runner.temp }}/sample.toml
