name: release

on:
  push:
    tags: ["v*"]
  # Builds and tests the packages, and publishes nothing.
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - name: The tag names the version, and the changelog has it
        if: github.ref_type == 'tag'
        run: packages/release-notes.sh "$GITHUB_REF_NAME"
      - uses: ./.github/actions/rust
      - run: cargo install --locked cargo-deny --version 0.19.0
      - run: cargo deny --locked check licenses sources

  build-linux:
    needs: check
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    # Debian 12 with Python and git. A program that is linked on the runner itself needs a newer glibc than the packages may,
    # and so does the Python of setup-python.
    container: python:3.15-bookworm
    env:
      CARGO_HOME: /usr/local/cargo
      RUSTUP_HOME: /usr/local/rustup
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      # The checkout belongs to the runner's user, and the packages take their date from its commit.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: apt-get update && apt-get install -y g++ libclang-dev
      - name: Install rustup
        run: |
          curl --proto '=https' --tlsv1.2 -sSf https://sh.rustup.rs | sh -s -- -y --no-modify-path --default-toolchain none
          echo "$CARGO_HOME/bin" >>"$GITHUB_PATH"
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          cache: false
      - uses: ./.github/actions/rust
      - run: cargo xtask dist --output dist
      - uses: actions/upload-artifact@v6
        with:
          name: ${{ matrix.runner }}
          path: dist

  build-macos:
    needs: check
    runs-on: macos-15
    timeout-minutes: 240
    env:
      MACOSX_DEPLOYMENT_TARGET: "13.0"
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - uses: ./.github/actions/rust
      - run: cargo xtask dist --output dist
      - uses: actions/upload-artifact@v6
        with:
          name: macos-15
          path: dist

  # Outside the container, which has neither systemd nor Docker.
  smoke:
    needs: [build-linux, build-macos]
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm, macos-15]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v7
        with:
          name: ${{ matrix.runner }}
          path: dist
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - run: tests/venv python tests/platforms/smoke.py dist
      - if: runner.os == 'Linux'
        name: The programs load with the oldest glibc that the packages are for
        run: |
          mkdir unpacked
          tar -xzf dist/*.tar.gz --strip-components=1 -C unpacked
          docker run --rm --env LD_BIND_NOW=1 --volume "$PWD/unpacked/bin:/programs:ro" ubuntu:22.04 \
            sh -ec '/programs/mainstay --version; /programs/mainstay-sim --version'
      - if: runner.os == 'Linux'
        name: The deb starts its service
        run: |
          sudo apt-get install -y ./dist/*.deb
          tests/venv python tests/demo/demo.py --address 127.0.0.1:7233
          sudo apt-get purge -y mainstay
      - if: runner.os == 'Linux'
        name: The images start
        run: |
          docker load --input dist/*-image.tar
          docker run --rm mainstay --version
          docker load --input dist/*-auto-setup.tar
          docker run --detach --name auto-setup --env DB=postgres12 mainstay-auto-setup
          timeout 60 sh -c 'until docker exec auto-setup tctl cluster health; do sleep 1; done'
          docker exec auto-setup sh -ec 'temporal operator search-attribute list | grep -w CustomKeywordField'
          docker rm --force --volumes auto-setup

  publish:
    needs: smoke
    if: github.ref_type == 'tag'
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v7
        with:
          path: built
      - run: packages/collect.sh files built/*
      - name: A draft, for a maintainer to publish
        env:
          IS_PRE_RELEASE: ${{ contains(github.ref_name, '-') }}
        run: |
          packages/release-notes.sh "$GITHUB_REF_NAME" >notes.md
          gh release create "$GITHUB_REF_NAME" files/* --draft --prerelease="$IS_PRE_RELEASE" --verify-tag --notes-file notes.md
      # GitHub renames some files, and the manual's `--ignore-missing` would then pass over them.
      - name: Every file comes back under its name, with its checksum
        run: |
          gh release download "$GITHUB_REF_NAME" --dir downloaded
          cd downloaded && sha256sum --check --strict SHA256SUMS
