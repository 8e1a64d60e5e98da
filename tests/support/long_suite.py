"""What runs only with MAINSTAY_CLUSTER_LONG=1."""

import os

import pytest

LONG = os.environ.get("MAINSTAY_CLUSTER_LONG") == "1"

long = pytest.mark.skipif(not LONG, reason="runs in `cargo xtask test --long`")
