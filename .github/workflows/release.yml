name: release

on:
  push:
    tags: ["v*"]
  # Builds and tests the packages, and publishes nothing.
  workflow_dispatch:

permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: The tag names the version, and the changelog has it
        if: github.ref_type == 'tag'
        run: packages/release-notes.sh "$GITHUB_REF_NAME"
      - run: cargo install --locked cargo-deny --version 0.19.0
      - run: cargo deny --locked check licenses sources

  packages:
    needs: check
    strategy:
      fail-fast: false
      matrix:
        # Ubuntu 22.04 has the oldest glibc that the packages support.
        runner: [ubuntu-22.04, ubuntu-22.04-arm, macos-15]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 240
    env:
      MACOSX_DEPLOYMENT_TARGET: "13.0"
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-python@v5
        with:
          python-version: "3.11"
      - uses: actions/setup-node@v4
        with:
          node-version: 20
      - if: runner.os == 'Linux'
        uses: actions/setup-go@v5
        with:
          go-version: "1.26"
          cache: false
      - if: runner.os == 'Linux'
        run: sudo apt-get update && sudo apt-get install -y g++ libclang-dev
      - run: rustup toolchain install 1.95.0 --profile minimal --component llvm-tools && rustup default 1.95.0
      - run: cargo xtask dist --output "$RUNNER_TEMP/dist"
      - run: tests/venv python tests/platforms/smoke.py "$RUNNER_TEMP/dist"
      - if: runner.os == 'Linux'
        name: The deb starts its service
        run: |
          sudo apt-get install -y "$RUNNER_TEMP"/dist/*.deb
          tests/venv python tests/demo/demo.py --address 127.0.0.1:7233
          sudo apt-get purge -y mainstay
      - if: runner.os == 'Linux'
        name: The images start
        run: |
          docker load --input "$RUNNER_TEMP"/dist/*-image.tar
          docker run --rm mainstay --version
          docker load --input "$RUNNER_TEMP"/dist/*-auto-setup.tar
          docker run --detach --name auto-setup --env DB=postgres12 mainstay-auto-setup
          timeout 60 sh -c 'until docker exec auto-setup tctl cluster health; do sleep 1; done'
          docker exec auto-setup sh -ec 'temporal operator search-attribute list | grep -w CustomKeywordField'
          docker rm --force --volumes auto-setup
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.runner }}
          path: ${{ runner.temp }}/dist

  publish:
    needs: packages
    if: github.ref_type == 'tag'
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          path: built
      - name: One list of checksums for all files
        run: |
          mkdir files
          find built -type f ! -name SHA256SUMS -exec mv {} files \;
          cat built/*/SHA256SUMS >files/SHA256SUMS
          cd files && sha256sum --check SHA256SUMS
      - name: A draft, for a maintainer to publish
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          packages/release-notes.sh "$GITHUB_REF_NAME" >notes.md
          gh release create "$GITHUB_REF_NAME" files/* --draft --verify-tag --notes-file notes.md
