#!/usr/bin/env bash
# Cargo's wrapper of rustc for `cargo xtask sim regions`. Unlike RUSTFLAGS, it leaves the builds of libraries alone.
# dash would drop the variables whose names have a hyphen, as those do that name a binary for tests.
case "${CARGO_CRATE_NAME:-}" in
  mainstay_api) exec "$@" ;;
  mainstay*) exec "$@" -C instrument-coverage ;;
  *) exec "$@" ;;
esac
