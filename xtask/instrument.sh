#!/bin/sh
# Cargo's wrapper of rustc for `cargo xtask sim regions`. Unlike RUSTFLAGS, it leaves the builds of libraries alone.
case "${CARGO_CRATE_NAME:-}" in
  mainstay_api) exec "$@" ;;
  mainstay*) exec "$@" -C instrument-coverage ;;
  *) exec "$@" ;;
esac
