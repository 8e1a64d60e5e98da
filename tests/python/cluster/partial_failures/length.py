"""What runs only with MAINSTAY_CLUSTER_LONG=1, and how long faults last."""

import os

import pytest

LONG = os.environ.get("MAINSTAY_CLUSTER_LONG") == "1"
FAULT_S = 20.0 if LONG else 6.0

long = pytest.mark.skipif(not LONG, reason="runs in `cargo xtask test --long`")
