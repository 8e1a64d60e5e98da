"""How long faults last."""

from support.long_suite import LONG

FAULT_S = 20.0 if LONG else 6.0
