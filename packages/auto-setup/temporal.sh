#!/bin/sh
# The command `temporal` of the image.

# Temporal's command asks over the network, and so must a health check that stands for an application's calls.
unset MAINSTAY_DATA_DIR

if [ "${1:-} ${2:-}" = "server start-dev" ]; then
    echo "mainstay-auto-setup: a development server serves plaintext without authentication, and keeps its data only with --db-filename" >&2
    exec mainstay "$@"
fi
exec mainstay stand-in temporal "$@"
