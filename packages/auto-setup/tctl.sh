#!/bin/sh
# The command `tctl` of the image.

# Temporal's command asks over the network, and so must a health check that stands for an application's calls.
unset MAINSTAY_DATA_DIR

exec mainstay stand-in tctl "$@"
