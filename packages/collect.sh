#!/usr/bin/env bash
# Puts the packages of several platforms into one new folder, with one list of checksums: collect.sh FOLDER BUILT...
set -euo pipefail
if [ $# -lt 2 ]; then
  echo "usage: $0 FOLDER BUILT..." >&2
  exit 2
fi
folder=$1
shift

mkdir "$folder"
for built in "$@"; do
  (cd "$built" && sha256sum --check --strict --quiet SHA256SUMS)
  # Every platform makes the npm package that selects among them. The copies may be compressed differently, and the last one stays.
  while read -r _ name; do
    cp "$built/$name" "$folder/"
  done <"$built/SHA256SUMS"
done

cd "$folder"
sums=$(sha256sum -- *)
printf '%s\n' "$sums" >SHA256SUMS
