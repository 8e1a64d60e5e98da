#!/usr/bin/env bash
# Prints the changelog's section for a tag, such as v0.2.0. Fails unless that is the version of this checkout.
set -euo pipefail
cd "$(dirname "$0")/.."
version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml)
if [ "${1:-}" != "v$version" ]; then
  echo "the tag must be v$version, got ${1:-none}" >&2
  exit 1
fi
notes=$(awk -v version="$version" '/^## / { inside = $2 == version; next } inside' CHANGELOG.md)
if [ -z "$notes" ]; then
  echo "CHANGELOG.md must have a section for $version" >&2
  exit 1
fi
printf '%s\n' "$notes"
